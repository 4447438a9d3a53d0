//! The output of a job that is not stored yet.

use super::output::Cut;
use crate::error::{Error, Result};
use std::fmt::Write;

const BATCH_CHUNKS_MAX: u64 = 4096;

#[derive(Default)]
pub struct Writer {
    pub next: Batch,
    /// How many chunks have been accepted, and how many of them are stored.
    pub accepted: u64,
    pub stored: u64,
    pub is_sending: bool,
    pub cut: Option<Cut>,
    /// Why no more can be written, and whether the handler has seen that.
    pub error: Option<Error>,
    pub is_reported: bool,
}

#[derive(Default)]
pub struct Batch {
    pub payload: Vec<u8>,
    /// The length of each chunk, followed by a comma.
    pub lengths: String,
    pub count: u64,
}

impl Writer {
    /// Adds an empty chunk if the handler has written none. Returns whether it has, and the caller must send.
    pub fn add_empty_start(&mut self) -> bool {
        let is_added = self.accepted == 0 && self.next.add(&[], 0);
        self.accepted += u64::from(is_added);
        self.is_sending |= is_added;
        is_added
    }

    pub fn check(&mut self) -> Result<()> {
        self.is_reported = self.error.is_some();
        self.error.clone().map_or(Ok(()), Err)
    }
}

impl Batch {
    pub fn add(&mut self, chunk: &[u8], bytes_max: usize) -> bool {
        let bytes = self.payload.len() + self.lengths.len() + chunk.len();
        if self.count == BATCH_CHUNKS_MAX || (self.count > 0 && bytes > bytes_max) {
            return false;
        }
        self.payload.extend_from_slice(chunk);
        write!(self.lengths, "{},", chunk.len()).expect("a string accepts any text");
        self.count += 1;
        true
    }
}
