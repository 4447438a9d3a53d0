//! Appends many messages to the open block of a stream's last chunk, and updates the chunk's totals once.

use super::chunk::{self, OpenBlock, ROWS_MAX};
use super::messages::{Messages, record_bytes};
use super::page::{Entry, HAS_HEADERS};
use super::subjects::Subjects;
use crate::config::stream::Storage;

/// The end of a stream while [`Messages::append`] runs.
pub struct Tail<'a> {
    block: OpenBlock<'a>,
    subjects: &'a mut Subjects,
    storage: Storage,
    chunk_bytes_max: usize,
    listed_max: usize,
    /// The stream's totals, and the limits on them.
    count: u64,
    bytes: u64,
    count_max: u64,
    bytes_max: u64,
}

impl Messages {
    /// Lets `fill` append messages within the given limits on the stream. It is not called if the next
    /// message needs [`Messages::push`], which opens blocks and chunks.
    #[inline]
    pub fn append(&mut self, count_max: u64, bytes_max: u64, fill: impl FnOnce(&mut Tail<'_>)) {
        if self.has_named_rows() {
            return;
        }
        let is_open = |chunk: &chunk::Chunk| !chunk.is_sealed && !chunk.summary.is_sparse();
        let Some((key, _)) = self.chunks.last().filter(|(_, chunk)| is_open(chunk)) else { return };
        self.chunks.change(key, |chunk| {
            let totals = chunk.with_open_block(self.block_size, |block| {
                let mut tail = Tail {
                    block,
                    subjects: &mut self.subjects,
                    storage: self.storage,
                    chunk_bytes_max: self.chunk_bytes_max,
                    listed_max: self.listed_max,
                    count: self.count,
                    bytes: self.bytes,
                    count_max,
                    bytes_max,
                };
                fill(&mut tail);
                (tail.count, tail.bytes)
            });
            if let Some((count, bytes)) = totals.filter(|&(count, _)| count > self.count) {
                (self.count, self.bytes) = (count, bytes);
                self.versions += 1;
                chunk.version = self.versions;
                chunk.is_unsaved = true;
            }
        });
    }
}

impl Tail<'_> {
    /// Whether the block, the chunk and the stream's limits have room for a message.
    #[inline]
    pub fn has_room(&self, subject: &str, headers: &[u8], payload: &[u8]) -> bool {
        let summary = &self.block.summary;
        let bytes = headers.len() + payload.len();
        (summary.bytes as usize) < self.block.end
            && (summary.rows as usize) < ROWS_MAX
            && summary.bytes as usize + bytes <= self.chunk_bytes_max
            && self.count < self.count_max
            && self.bytes + record_bytes(self.storage, subject, !headers.is_empty(), bytes) <= self.bytes_max
    }

    /// Appends a message without flags or a TTL. Its sequence must be above all others.
    #[inline]
    pub fn push(&mut self, sequence: u64, time: u64, subject: &str, headers: &[u8], payload: &[u8]) -> Entry {
        let entry = Entry {
            sequence,
            time,
            subject: self.subjects.intern(subject),
            flags: if headers.is_empty() { 0 } else { HAS_HEADERS },
            bytes: headers.len() + payload.len(),
            ttl_seconds: 0,
        };
        self.subjects.change(entry.subject, |subject| subject.occurrences.push(sequence, self.listed_max));
        self.count += 1;
        self.bytes += record_bytes(self.storage, subject, !headers.is_empty(), entry.bytes);
        self.block.page.push(entry);
        self.block.summary.add_row(entry);
        chunk::write_body(entry, headers, payload, self.block.bodies);
        entry
    }
}
