//! What one write adds to a log: a frame of a header and records, padded to whole blocks.

use super::encryption::Encryptor;
use crate::base::disk::BLOCK_BYTES;
use crate::base::frame::{self, HEAD_BYTES};
use serde::{Deserialize, Serialize};

/// Of a frame's head with a header, and of an entry without its commands but with a trailer, at most.
pub const OVERHEAD_BYTES: usize = 96;

/// A flush among all that were ever written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// Counted without gaps. Numbers behind the end that a start found come again, in a later epoch.
    pub number: u64,
    /// Starts of the volume so far.
    pub epoch: u64,
}

impl Mark {
    pub fn is_after(self, other: Mark) -> bool {
        (self.epoch, self.number) > (other.epoch, other.number)
    }
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Header {
    pub mark: Mark,
    pub previous_epoch: u64,
    /// All up to this number had been synced when it was written.
    pub durable: u64,
}

/// Raft's persistent state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// What a flush says about one stream, whose number precedes the record. The order of variants is part of
/// the format.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Record<'a> {
    /// Commands that become durable together. With term 0 the stream is not replicated, and the entry is
    /// committed once written. Otherwise it replaces all entries from its index on, and waits for a commit.
    Entry {
        term: u64,
        index: u64,
        #[serde(with = "serde_bytes")]
        commands: &'a [u8],
    },
    HardState(HardState),
    /// The stream's last sequence after the entry at `index`. If that entry is damaged, a repair uses this to
    /// keep the sequences of later messages.
    Witness {
        index: u64,
        last: u64,
    },
}

/// Returns a buffer to which records are appended.
pub fn begin(header: Header) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BLOCK_BYTES);
    bytes.resize(HEAD_BYTES, 0);
    frame::append(&header, &mut bytes);
    bytes
}

/// The header is authenticated and not encrypted, because its epoch tells whether the records are.
pub fn seal(bytes: &mut Vec<u8>, seed: u64, encryptor: Option<&Encryptor>) {
    if let Some(encryptor) = encryptor {
        let header: Header = postcard::from_bytes(&bytes[HEAD_BYTES..]).expect("a flush has a header");
        let header = frame::encode(&header);
        encryptor.encrypt(bytes, HEAD_BYTES + header.len(), seed, &header);
    }
    frame::seal(bytes, seed);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
}

/// The header and the records of the flush that the bytes begin with, and its length, if it is whole.
pub fn read(seed: u64, bytes: &[u8]) -> Option<(Header, &[u8], usize)> {
    let content = frame::read(seed, bytes)?;
    let (header, entries) = postcard::take_from_bytes(content).ok()?;
    Some((header, entries, (HEAD_BYTES + content.len()).next_multiple_of(BLOCK_BYTES)))
        .filter(|flush| flush.2 <= bytes.len())
}

/// Returns `None` if some record does not decode.
pub fn records(mut bytes: &[u8]) -> Option<Vec<(u64, Record<'_>)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let record;
        (record, bytes) = postcard::take_from_bytes(bytes).ok()?;
        records.push(record);
    }
    Some(records)
}
