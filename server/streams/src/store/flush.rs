//! What one write adds to a log: a frame of a header and entries, padded to whole blocks.

use super::disk::BLOCK_BYTES;
use super::frame::{self, HEAD_BYTES};
use serde::{Deserialize, Serialize};

/// Of a frame's head with a header, and of an entry without its commands, at most.
pub const OVERHEAD_BYTES: usize = 64;

/// A flush among all that were ever written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// Counted without gaps. Numbers behind the end that a start found come again, in a later term.
    pub number: u64,
    /// Starts of the volume so far.
    pub term: u64,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Header {
    pub mark: Mark,
    pub previous_term: u64,
    /// All up to this number had been synced when it was written.
    pub durable: u64,
}

/// Commands of one stream. Without any, it only bears witness to the entry before.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Entry<'a> {
    pub stream: u64,
    /// Counts the stream's entries from 1.
    pub index: u64,
    /// The stream's last sequence before it.
    pub anchor: u64,
    #[serde(with = "serde_bytes")]
    pub commands: &'a [u8],
}

/// To which entries are appended.
pub fn begin(header: Header) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BLOCK_BYTES);
    bytes.resize(HEAD_BYTES, 0);
    frame::append(&header, &mut bytes);
    bytes
}

pub fn seal(bytes: &mut Vec<u8>, seed: u64) {
    let (head, content) = bytes.split_at_mut(HEAD_BYTES);
    head.copy_from_slice(&frame::head(seed, content));
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
}

/// The header and the entries of the flush that the bytes begin with, and its length, if it is whole.
pub fn read(seed: u64, bytes: &[u8]) -> Option<(Header, &[u8], usize)> {
    let content = frame::read(seed, bytes)?;
    let (header, entries) = postcard::take_from_bytes(content).ok()?;
    Some((header, entries, (HEAD_BYTES + content.len()).next_multiple_of(BLOCK_BYTES)))
        .filter(|flush| flush.2 <= bytes.len())
}

pub fn entries(mut bytes: &[u8]) -> impl Iterator<Item = Entry<'_>> {
    std::iter::from_fn(move || {
        let entry;
        (entry, bytes) = postcard::take_from_bytes(bytes).ok()?;
        Some(entry)
    })
}
