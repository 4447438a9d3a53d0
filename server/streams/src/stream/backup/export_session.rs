//! The state of a backup in ringbolt's format, which a client pulls batch by batch.

use crate::context::reply::Reply;
use crate::machine::export::Exporter;

#[derive(Debug)]
pub struct ExportSession {
    pub exporter: Exporter,
    /// The encoded records of the batch being built.
    pub batch: Vec<u8>,
    /// The client's address, while it waits for the batch.
    pub reply: Option<Reply>,
    /// When the last batch was sent, in monotonic nanoseconds.
    pub answered_at: u64,
    /// The number of the last command proposed when the export began. The export waits until that command is
    /// applied, and then sets this to 0.
    pub includes: Option<u64>,
}
