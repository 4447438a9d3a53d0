//! A chunk: consecutive messages of one stream that share an index page and are written together.
//!
//! Each message has a row in the page. A row is live until its message is removed.

use super::block_bytes::BlockBytes;
use super::page::{BODY_HEAD_BYTES, Entry, Page};
use super::sequences::{bit, first_bit, last_bit};
use super::subject_filter::SubjectFilter;
use crate::base::shared_buffer;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::hash::Hasher;
use std::ops::Range;
use std::sync::Arc;
use twox_hash::XxHash3_64;

pub const ROWS_MAX: usize = 4096;

/// The index in [`Chunk::weight`] of memory that is held as long as the chunk exists.
pub const RESIDENT: usize = 0;
/// The index of memory that can be evicted only after a checkpoint has written it.
pub const UNWRITTEN: usize = 1;
/// The index of memory that is also on disk, and can be evicted.
pub const CACHED: usize = 2;

/// The location of a chunk's bodies on disk: a segment number and a byte offset in that segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BodiesPlace {
    pub segment: u64,
    pub offset: u64,
    pub encoding: Encoding,
}

/// Some of a chunk's bodies on disk.
#[derive(Debug)]
pub struct BodiesSpan<'a> {
    pub place: BodiesPlace,
    pub page: &'a Page,
    /// The byte range within the decoded bodies of the chunk.
    pub span: Range<usize>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Encoding {
    Plain,
    /// Compressed or encrypted blocks of this total length. See [`Page::block_ends`].
    Blocks {
        bytes: u32,
    },
}

/// The location of a page on disk. A page is stored twice: at `offset` in a segment, and at `index_offset` in
/// that segment's index file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PagePlace {
    pub segment: u64,
    pub offset: u64,
    pub index_offset: u64,
    pub bytes: u32,
}

/// The part of a chunk that stays in memory and that checkpoints save.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The sequence after that of the last row.
    pub end: u64,
    /// The number of rows, including removed ones.
    pub rows: u32,
    /// The length of all bodies with their heads, including removed ones.
    pub bytes: u32,
    /// The number of rows that were not removed.
    pub live_rows: u32,
    /// The part of `bytes` that belongs to live rows.
    pub live_bytes: u32,
    /// The sequence and time of the first live message.
    pub first: (u64, u64),
    /// No live message has an earlier deadline.
    pub deadline: Option<(u64, u64)>,
    /// A bit per removed row, without trailing zero words.
    removed: Vec<u64>,
    /// `None` until a checkpoint has written the bodies.
    pub bodies_at: Option<BodiesPlace>,
    /// `None` until a checkpoint has written the page, and while a damaged copy has to be rewritten.
    pub page_at: Option<PagePlace>,
}

/// The state of a cached page or block in the clock algorithm.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Recency {
    #[default]
    Idle,
    Used,
    /// The page or block was loaded for a reader that has not run since.
    Awaited,
}

/// The unit in which bodies are read and cached. A body belongs to the block whose number is the body's
/// offset divided by the block size.
#[derive(Debug)]
pub struct Block {
    /// The byte offset of the block's first body among the chunk's bodies.
    pub offset: usize,
    pub bytes: BlockBytes,
    pub recency: Cell<Recency>,
}

/// The part of a chunk that can be evicted once it is on disk.
#[derive(Debug, Default)]
pub struct Resident {
    pub page: Page,
    pub recency: Cell<Recency>,
    /// By block number. `None` if the block is empty or not in memory.
    pub blocks: Vec<Option<Block>>,
    /// The allocated bytes of all blocks.
    block_bytes: usize,
    /// Some bodies were read from disk, so each read verifies its checksum.
    pub is_from_disk: bool,
    /// Rows with a TTL, the latest deadline first. Empty until a message expires.
    by_deadline: Vec<u16>,
}

#[derive(Debug, Default)]
pub struct Chunk {
    pub summary: Summary,
    /// `None` while the page is evicted.
    pub resident: Option<Box<Resident>>,
    /// Only a chunk on disk has a filter, so no rows are added after the filter is built.
    pub subjects: Option<Box<SubjectFilter>>,
    /// Changes whenever the page or the bodies do.
    pub version: u64,
    /// No message may be appended.
    pub is_sealed: bool,
    /// The summary has changed since a checkpoint saved it.
    pub is_unsaved: bool,
}

/// The parts of a chunk that an appended message changes.
pub struct OpenBlock<'a> {
    pub summary: &'a mut Summary,
    pub page: &'a mut Page,
    pub bodies: &'a mut Vec<u8>,
    /// A body that starts at this offset among the chunk's bodies belongs to the next block.
    pub end: usize,
}

/// What decides the capacity of a new block. A block that has too little or too much is copied later.
#[derive(Clone, Copy, Debug)]
pub struct BlockSizes {
    pub block_size: usize,
    pub chunk_bytes_max: usize,
    /// The stream has just filled a chunk.
    pub is_busy: bool,
}

impl BlockSizes {
    /// The capacity of the block at `offset` in its chunk, if all its bodies have this `length`.
    fn capacity(self, offset: usize, length: usize) -> usize {
        // The first block grows with its contents, because most streams have little traffic.
        if offset == 0 && !self.is_busy {
            return length;
        }
        let room = (self.chunk_bytes_max + BODY_HEAD_BYTES).saturating_sub(offset);
        length * self.block_size.div_ceil(length).min(room / length).max(1)
    }
}

impl Summary {
    /// Counts an appended message, except for its deadline.
    #[inline]
    pub fn add_row(&mut self, entry: Entry) {
        debug_assert!((self.rows as usize) < ROWS_MAX && self.end <= entry.sequence);
        if self.live_rows == 0 {
            self.first = (entry.sequence, entry.time);
        }
        let bytes = (BODY_HEAD_BYTES + entry.bytes) as u32;
        self.end = entry.sequence + 1;
        self.rows += 1;
        self.live_rows += 1;
        self.bytes += bytes;
        self.live_bytes += bytes;
    }

    /// The sequence of the first live message.
    pub fn first_sequence(&self) -> u64 {
        self.first.0
    }

    /// The time of the first live message.
    pub fn first_time(&self) -> u64 {
        self.first.1
    }

    /// Whether both the bodies and the page are on disk.
    pub fn is_written(&self) -> bool {
        self.bodies_at.is_some() && self.page_at.is_some()
    }

    /// The length of the bodies in their segment.
    pub fn stored_bytes(&self) -> u32 {
        match self.bodies_at {
            Some(BodiesPlace { encoding: Encoding::Blocks { bytes }, .. }) => bytes,
            _ => self.bytes,
        }
    }

    /// Whether at most a third of the rows or of the bytes are live.
    pub fn is_sparse(&self) -> bool {
        self.live_rows * 3 <= self.rows || self.live_bytes * 3 <= self.bytes
    }

    /// A bit per live row, for the 64 rows from `64 * word`. Bits beyond the last row are set too.
    fn live_word(&self, word: u64) -> u64 {
        !self.removed.get(word as usize).unwrap_or(&0)
    }

    pub fn is_live(&self, row: usize) -> bool {
        row < self.rows as usize && self.live_word(row as u64 / 64) & bit(row as u64) != 0
    }

    /// The first live row at or after `row`.
    pub fn live_from(&self, row: usize) -> Option<usize> {
        let found = (row as u64 / 64..).find_map(|word| first_bit(word, self.live_word(word), row as u64))?;
        (found < self.rows.into()).then_some(found as usize)
    }

    /// The last live row before `row`.
    pub fn live_before(&self, row: usize) -> Option<usize> {
        let to = row.checked_sub(1)? as u64;
        (0..=to / 64).rev().find_map(|word| last_bit(word, self.live_word(word), to)).map(|row| row as usize)
    }

    /// All live rows, in order.
    pub fn live(&self) -> impl Iterator<Item = usize> {
        std::iter::successors(self.live_from(0), |row| self.live_from(row + 1))
    }

    /// The segment and the live bytes of the bodies, then of the page. The live fraction is rounded up to
    /// sixteenths, so that the result rarely changes.
    pub fn disk_usage(&self) -> [Option<(u64, u64)>; 2] {
        let live = |bytes: u32| {
            let sixteenths = (16 * u64::from(self.live_bytes)).div_ceil(self.bytes.into());
            (u64::from(bytes) * sixteenths).div_ceil(16)
        };
        [
            self.bodies_at.map(|place| (place.segment, live(self.stored_bytes()))),
            self.page_at.map(|place| (place.segment, live(place.bytes))),
        ]
    }
}

impl Resident {
    pub fn new(page: Page) -> Box<Resident> {
        Box::new(Resident { page, ..Resident::default() })
    }

    /// The memory used, without the contents of the blocks.
    pub fn page_bytes(&self) -> usize {
        size_of::<Resident>() + self.page.heap_bytes() + self.blocks.capacity() * size_of::<Block>()
    }

    pub fn block(&self, number: usize) -> Option<&Block> {
        self.blocks.get(number)?.as_ref()
    }

    /// Installs a block or, with `None`, evicts it.
    pub fn set_block(&mut self, number: usize, block: Option<Block>) {
        let capacity = |block: &Option<Block>| block.as_ref().map_or(0, |block| block.bytes.memory_bytes());
        self.blocks.resize_with(self.blocks.len().max(number + 1), || None);
        self.block_bytes = self.block_bytes + capacity(&block) - capacity(&self.blocks[number]);
        self.blocks[number] = block;
    }

    /// A body with its checksum and header length, if it is in memory. See [`BlockBytes::body`].
    pub fn body(&self, row: usize, block_size: usize) -> Option<(&[u8], Option<&Bytes>)> {
        let span = self.page.span(row);
        let block = self.block(span.start / block_size)?;
        Some(block.bytes.body(span.start - block.offset..span.end - block.offset))
    }

    fn shrink_last_block(&mut self) {
        if let Some(Some(Block { bytes: BlockBytes { copied: bytes, .. }, .. })) = self.blocks.last_mut()
            && bytes.capacity() > bytes.len() / 8 * 9
        {
            self.block_bytes -= bytes.capacity() - bytes.len();
            *bytes = Arc::new(bytes.to_vec());
        }
    }
}

impl Chunk {
    /// The chunk's memory in bytes, indexed by [`RESIDENT`], [`UNWRITTEN`] and [`CACHED`].
    pub fn weight(&self) -> [usize; 3] {
        let kind = |is_on_disk: bool| if is_on_disk { CACHED } else { UNWRITTEN };
        let mut weight = [0; 3];
        // The map of chunks takes about 32 bytes per entry.
        weight[RESIDENT] = 32 + size_of::<Chunk>() + 8 * self.summary.removed.capacity();
        weight[RESIDENT] += self.subjects.as_ref().map_or(0, |filter| filter.bytes());
        if let Some(resident) = &self.resident {
            weight[kind(self.summary.page_at.is_some())] += resident.page_bytes();
            weight[kind(self.summary.bodies_at.is_some())] += resident.block_bytes;
        }
        weight
    }

    /// The page and the cached blocks. Panics if the page is not in memory.
    pub fn loaded(&self) -> &Resident {
        self.resident.as_ref().expect("the page is in memory")
    }

    /// Whether all bodies are in memory.
    pub fn has_all_bodies(&self) -> bool {
        let blocks = self.resident.iter().flat_map(|resident| resident.blocks.iter().flatten());
        blocks.map(|block| block.bytes.length()).sum::<usize>() == self.summary.bytes as usize
    }

    /// See [`Page::name_next_row`].
    pub fn name_next_row(&mut self, name: &str) {
        self.resident.get_or_insert_default().page.name_next_row(name);
    }

    /// Appends a message to the index only.
    pub fn push_row(&mut self, entry: Entry) {
        let resident = self.resident.get_or_insert_default();
        debug_assert!(self.subjects.is_none());
        resident.page.push(entry);
        self.summary.add_row(entry);
        if let Some(deadline) = entry.deadline() {
            let earliest = &mut self.summary.deadline;
            *earliest = Some(earliest.map_or(deadline, |earliest| earliest.min(deadline)));
            resident.by_deadline.clear();
        }
    }

    /// Passes the last block to `append`, unless the next body belongs to a new block.
    #[inline]
    pub fn with_open_block<R>(
        &mut self,
        block_size: usize,
        append: impl FnOnce(OpenBlock<'_>) -> R,
    ) -> Option<R> {
        let Resident { page, blocks, block_bytes, .. } = self.resident.as_deref_mut()?;
        let end = blocks.len() * block_size;
        let block = blocks.last_mut()?.as_mut().filter(|_| (self.summary.bytes as usize) < end)?;
        *block_bytes -= block.bytes.copied.capacity();
        let bodies = Arc::make_mut(&mut block.bytes.copied);
        let result = append(OpenBlock { summary: &mut self.summary, page, bodies, end });
        *block_bytes += bodies.capacity();
        Some(result)
    }

    /// Appends a message. `write` appends its body to the given buffer, or only the head if the message is
    /// `shared`.
    #[inline]
    pub fn push(
        &mut self,
        entry: Entry,
        sizes: BlockSizes,
        shared: Option<&Bytes>,
        write: impl FnOnce(&mut Vec<u8>),
    ) {
        let (offset, block_size) = (self.summary.bytes as usize, sizes.block_size);
        let length = BODY_HEAD_BYTES + entry.bytes;
        self.push_row(entry);
        let resident = self.resident.as_mut().expect("a row was pushed");
        if offset >= resident.blocks.len() * block_size {
            resident.shrink_last_block();
            let capacity = if shared.is_some() { BODY_HEAD_BYTES } else { sizes.capacity(offset, length) };
            let block =
                Block { offset, bytes: Vec::with_capacity(capacity).into(), recency: Cell::default() };
            resident.set_block(offset / block_size, Some(block));
        }
        let block = resident.blocks.last_mut().and_then(Option::as_mut).expect("the last block is open");
        resident.block_bytes -= block.bytes.copied.capacity();
        let bytes = Arc::make_mut(&mut block.bytes.copied);
        write(bytes);
        resident.block_bytes += bytes.capacity();
        if let Some(message) = shared {
            assert!(message.len() >= block_size, "a shared message ends its block");
            block.bytes.shared = Some(Box::new(message.clone()));
            resident.block_bytes += shared_buffer::counted_bytes(message.len());
        }
    }

    /// Marks a row as removed. Its body remains until the chunk is rewritten.
    pub fn remove(&mut self, row: usize) {
        let summary = &mut self.summary;
        let page = &self.resident.as_ref().expect("it was looked up").page;
        assert!(summary.is_live(row), "a message is removed once");
        summary.removed.resize(summary.removed.len().max(row / 64 + 1), 0);
        summary.removed[row / 64] |= bit(row as u64);
        summary.live_rows -= 1;
        summary.live_bytes -= page.span(row).len() as u32;
        if summary.first_sequence() == page.sequence(row)
            && let Some(next) = summary.live_from(row)
        {
            summary.first = (page.sequence(next), page.time(next));
        }
    }

    /// Raises the summary's deadline to the earliest one of a live message. Returns the number of rows that
    /// had to be sorted.
    pub fn refresh_deadline(&mut self, deadline: impl Fn(Entry) -> Option<(u64, u64)>) -> usize {
        let Resident { page, by_deadline, .. } = &mut **self.resident.as_mut().expect("it was looked up");
        let deadline = |&row: &u16| deadline(page.entry(row.into()));
        let mut sorted = 0;
        // The deadline of a live message was postponed, so the order is out of date.
        if by_deadline.last().is_some_and(|&row| self.summary.is_live(row.into())) {
            by_deadline.clear();
        }
        if by_deadline.is_empty() {
            by_deadline
                .extend(self.summary.live().map(|row| row as u16).filter(|row| deadline(row).is_some()));
            by_deadline.sort_by_cached_key(|row| std::cmp::Reverse(deadline(row)));
            sorted = self.summary.live_rows as usize;
        }
        while by_deadline.pop_if(|row| !self.summary.is_live((*row).into())).is_some() {}
        self.summary.deadline = by_deadline.last().and_then(deadline);
        sorted
    }

    pub fn seal(&mut self) {
        if !self.is_sealed {
            self.is_sealed = true;
            self.shrink();
        }
    }

    /// Frees the unused capacity of the page and of the last block.
    pub fn shrink(&mut self) {
        if let Some(resident) = &mut self.resident {
            resident.page.shrink();
            resident.shrink_last_block();
        }
    }
}

/// Appends a body: a checksum and the length of the headers, 4 bytes each, then the headers and the payload.
#[inline]
pub fn write_body(entry: Entry, headers: &[u8], payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.reserve(BODY_HEAD_BYTES + entry.bytes);
    out.extend_from_slice(&((headers.len() as u64) << 32).to_le_bytes());
    if !headers.is_empty() {
        out.extend_from_slice(headers);
    }
    out.extend_from_slice(payload);
    let (sum, rest) = out[start..].split_at_mut(4);
    sum.copy_from_slice(&checksum(entry, XxHash3_64::oneshot(rest)));
}

/// Appends what [`write_body`] puts before `whole`, which is the headers followed by the payload.
pub fn write_head(entry: Entry, header_bytes: usize, whole: &[u8], out: &mut Vec<u8>) {
    let length = (header_bytes as u32).to_le_bytes();
    let mut hasher = XxHash3_64::new();
    hasher.write(&length);
    hasher.write(whole);
    out.extend_from_slice(&checksum(entry, hasher.finish()));
    out.extend_from_slice(&length);
}

/// Returns the length of the headers, and the headers with the payload.
pub fn split_body(body: &[u8]) -> (usize, &[u8]) {
    let (head, message) = body.split_first_chunk::<BODY_HEAD_BYTES>().expect("a body has a head");
    ((u64::from_le_bytes(*head) >> 32) as usize, message)
}

/// Whether a body matches its checksum.
pub fn is_intact(entry: Entry, body: &[u8]) -> bool {
    body[..4] == checksum(entry, XxHash3_64::oneshot(&body[4..]))
}

/// The checksum includes the sequence and time, so that another message's body does not match.
#[inline]
fn checksum(entry: Entry, hash: u64) -> [u8; 4] {
    let identity = XxHash3_64::oneshot([entry.sequence, entry.time].map(u64::to_le_bytes).as_flattened());
    ((hash ^ identity) as u32).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_blocks_of_a_busy_stream_neither_grow_nor_shrink() {
        let sizes = BlockSizes { block_size: 28 << 10, chunk_bytes_max: 64 << 10, is_busy: true };
        let first_block = |chunk: &Chunk| chunk.loaded().block(0).expect("a block").bytes.copied.capacity();
        for bytes in [100, 1 << 10, 4 << 10, 16 << 10] {
            let (mut chunk, payload) = (Chunk::default(), vec![7; bytes]);
            let entry = |sequence| Entry { sequence, time: 1, subject: 0, flags: 0, bytes, ttl_seconds: 0 };
            while chunk.summary.bytes as usize + bytes <= sizes.chunk_bytes_max {
                let entry = entry(chunk.summary.end);
                chunk.push(entry, sizes, None, |out| {
                    assert!(out.capacity() - out.len() >= BODY_HEAD_BYTES + bytes, "{bytes}: it grows");
                    write_body(entry, &[], &payload, out);
                });
            }
            let before = chunk.loaded().block_bytes;
            chunk.seal();
            assert_eq!(chunk.loaded().block_bytes, before, "{bytes}: it shrinks");

            let (mut quiet, sizes) = (Chunk::default(), BlockSizes { is_busy: false, ..sizes });
            quiet.push(entry(1), sizes, None, |out| write_body(entry(1), &[], &payload, out));
            assert_eq!(first_block(&quiet), BODY_HEAD_BYTES + bytes);
        }
    }
}
