//! The encoding of a flush, which is one write to the log: a frame with a header and records, padded to whole
//! blocks.

use super::encryption::Encryptor;
use crate::base::disk::BLOCK_BYTES;
use crate::base::frame::{self, HEAD_BYTES};
use crate::base::varint;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// An upper bound both for a frame head plus a flush header, and for an entry without its commands plus the
/// encryption trailer.
pub const OVERHEAD_BYTES: usize = 96;

/// Identifies a flush among all that the volume has ever written.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Mark {
    /// Consecutive. Numbers beyond the end of the log that recovery found are used again, in a later epoch.
    pub number: u64,
    /// How often the volume had been started.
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
    /// The epoch of the preceding flush. Recovery uses it to reject flushes that an earlier start discarded.
    pub previous_epoch: u64,
    /// All flushes up to this number had been synced when this flush was written.
    pub durable: u64,
}

/// Raft's persistent state.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HardState {
    pub term: u64,
    pub vote: u64,
    pub commit: u64,
}

/// One record of a flush. The number of its stream precedes it. The order of variants is part of the format.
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

/// A flush that is being built.
#[derive(Debug)]
pub struct Draft {
    pub bytes: Vec<u8>,
    /// The shared buffers that were copied to `bytes`, with their offsets there, in order.
    pub shared: Vec<(usize, Bytes)>,
}

/// What is kept of a sealed flush, to repeat it if its write fails. It refers to the shared buffers instead
/// of copying them again.
#[derive(Debug)]
pub struct Kept {
    pub length: usize,
    /// The flush without the shared buffers.
    rest: Vec<u8>,
    shared: Vec<(usize, Bytes)>,
}

impl Kept {
    pub fn new(flush: &[u8], shared: Vec<(usize, Bytes)>) -> Kept {
        let shared_bytes: usize = shared.iter().map(|(_, buffer)| buffer.len()).sum();
        let mut rest = Vec::with_capacity(flush.len() - shared_bytes);
        let mut position = 0;
        for (offset, buffer) in &shared {
            rest.extend_from_slice(&flush[position..*offset]);
            position = offset + buffer.len();
        }
        rest.extend_from_slice(&flush[position..]);
        Kept { length: flush.len(), rest, shared }
    }

    pub fn to_vec(&self) -> Vec<u8> {
        let mut flush = Vec::with_capacity(self.length);
        let mut rest = &self.rest[..];
        for (offset, buffer) in &self.shared {
            let (before, after) = rest.split_at(offset - flush.len());
            flush.extend_from_slice(before);
            flush.extend_from_slice(buffer);
            rest = after;
        }
        flush.extend_from_slice(rest);
        flush
    }
}

/// Appends a stream's [`Record::Entry`] up to its commands, which have this `length`.
pub fn begin_entry(stream: u64, term: u64, index: u64, length: usize, out: &mut Vec<u8>) {
    frame::append(&(stream, Record::Entry { term, index, commands: &[] }), out);
    varint::replace_zero(length as u64, out);
}

/// Returns a buffer to which records are appended.
pub fn begin(header: Header) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(BLOCK_BYTES);
    bytes.resize(HEAD_BYTES, 0);
    frame::append(&header, &mut bytes);
    bytes
}

/// Lets a buffer grow to `length`. Its capacity stays a multiple of the block size, because the allocator
/// aligns such buffers, and the ring then writes them without a copy.
pub fn reserve(bytes: &mut Vec<u8>, length: usize) {
    if bytes.capacity() < length {
        let capacity = length.max(4 * bytes.capacity()).next_multiple_of(BLOCK_BYTES);
        bytes.reserve_exact(capacity - bytes.len());
    }
}

/// Encrypts, checksums and pads a flush. The header is authenticated but not encrypted, because its epoch
/// determines whether the records are encrypted.
pub fn seal(bytes: &mut Vec<u8>, seed: u64, encryptor: Option<&Encryptor>) {
    if let Some(encryptor) = encryptor {
        let header: Header = postcard::from_bytes(&bytes[HEAD_BYTES..]).expect("a flush has a header");
        let header = frame::encode(&header);
        encryptor.encrypt(bytes, HEAD_BYTES + header.len(), seed, &header);
    }
    frame::seal(bytes, seed);
    bytes.resize(bytes.len().next_multiple_of(BLOCK_BYTES), 0);
}

/// Parses the flush at the start of `bytes`. Returns its header, its encoded records and its padded length,
/// or `None` if it is damaged or incomplete.
pub fn read(seed: u64, bytes: &[u8]) -> Option<(Header, &[u8], usize)> {
    let content = frame::read(seed, bytes)?;
    let (header, records) = postcard::take_from_bytes(content).ok()?;
    let length = (HEAD_BYTES + content.len()).next_multiple_of(BLOCK_BYTES);
    (length <= bytes.len()).then_some((header, records, length))
}

/// Decodes the records of a flush, each with its stream's number. Returns `None` if any does not decode.
pub fn records(mut bytes: &[u8]) -> Option<Vec<(u64, Record<'_>)>> {
    let mut records = Vec::new();
    while !bytes.is_empty() {
        let (record, rest) = postcard::take_from_bytes(bytes).ok()?;
        records.push(record);
        bytes = rest;
    }
    Some(records)
}
