//! Consecutive messages of one stream that share an index page and are written together.

use super::page::{BODY_HEAD_BYTES, Entry, Page};
use super::sequences::{bit, first_bit, last_bit};
use super::subject_filter::SubjectFilter;
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::sync::Arc;
use twox_hash::XxHash3_64;

pub const ROWS_MAX: usize = 4096;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct BodiesPlace {
    pub segment: u64,
    pub offset: u64,
    pub encoding: Encoding,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Encoding {
    Plain,
    /// Compressed or encrypted blocks of this total length. See [`Page::block_ends`].
    Blocks {
        bytes: u32,
    },
}

/// A page is stored twice: in a segment and in that segment's index file.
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
    /// Totals over all rows, and over those that were not removed.
    pub rows: u32,
    pub bytes: u32,
    pub live_rows: u32,
    pub live_bytes: u32,
    /// The sequence and time of the first live message.
    pub first: (u64, u64),
    /// No live message has an earlier deadline.
    pub deadline: Option<(u64, u64)>,
    /// A bit per removed row, without trailing zero words.
    removed: Vec<u64>,
    pub bodies_at: Option<BodiesPlace>,
    pub page_at: Option<PagePlace>,
}

/// The state of a cached page or block in the clock algorithm.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Recency {
    #[default]
    Idle,
    Used,
    /// It was loaded for a reader that has not run since.
    Awaited,
}

/// The bodies whose offset, divided by the block size, is this block's number.
#[derive(Debug)]
pub struct Block {
    pub offset: usize,
    /// Shared with the checkpoint that writes them.
    pub bytes: Arc<Vec<u8>>,
    pub recency: Cell<Recency>,
}

/// The part of a chunk that can be evicted once it is on disk.
#[derive(Debug, Default)]
pub struct Resident {
    pub page: Page,
    pub recency: Cell<Recency>,
    pub blocks: Vec<Option<Block>>,
    block_bytes: usize,
    /// Some bodies were read from disk, so each read verifies its checksum.
    pub is_from_disk: bool,
    /// Rows with a TTL, the latest deadline first. Empty until a message expires.
    by_deadline: Vec<u16>,
}

#[derive(Debug, Default)]
pub struct Chunk {
    pub summary: Summary,
    pub resident: Option<Box<Resident>>,
    /// Only a chunk on disk has one, so no rows are added to it.
    pub subjects: Option<Box<SubjectFilter>>,
    /// Changes whenever the page or the bodies do.
    pub version: u64,
    /// No message may be appended.
    pub is_sealed: bool,
    pub is_unsaved: bool,
}

impl Summary {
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

    pub fn is_sparse(&self) -> bool {
        self.live_rows * 3 <= self.rows || self.live_bytes * 3 <= self.bytes
    }

    fn live_word(&self, word: u64) -> u64 {
        !self.removed.get(word as usize).unwrap_or(&0)
    }

    pub fn is_live(&self, row: usize) -> bool {
        row < self.rows as usize && self.live_word(row as u64 / 64) & bit(row as u64) != 0
    }

    /// The first live row from `row` on.
    pub fn live_from(&self, row: usize) -> Option<usize> {
        let found = (row as u64 / 64..).find_map(|word| first_bit(word, self.live_word(word), row as u64))?;
        (found < self.rows.into()).then_some(found as usize)
    }

    pub fn live_before(&self, row: usize) -> Option<usize> {
        let to = row.checked_sub(1)? as u64;
        (0..=to / 64).rev().find_map(|word| last_bit(word, self.live_word(word), to)).map(|row| row as usize)
    }

    pub fn live(&self) -> impl Iterator<Item = usize> {
        std::iter::successors(self.live_from(0), |row| self.live_from(row + 1))
    }

    /// The bytes that the chunk uses in each segment. Rounding up to sixteenths keeps changes rare.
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

    pub fn page_bytes(&self) -> usize {
        size_of::<Resident>() + self.page.heap_bytes() + self.blocks.capacity() * size_of::<Block>()
    }

    pub fn block(&self, number: usize) -> Option<&Block> {
        self.blocks.get(number)?.as_ref()
    }

    pub fn set_block(&mut self, number: usize, block: Option<Block>) {
        let capacity = |block: &Option<Block>| block.as_ref().map_or(0, |block| block.bytes.capacity());
        self.blocks.resize_with(self.blocks.len().max(number + 1), || None);
        self.block_bytes = self.block_bytes + capacity(&block) - capacity(&self.blocks[number]);
        self.blocks[number] = block;
    }

    /// A body with its checksum and header length, if it is in memory.
    pub fn body(&self, row: usize, block_size: usize) -> Option<&[u8]> {
        let span = self.page.span(row);
        let block = self.block(span.start / block_size)?;
        Some(&block.bytes[span.start - block.offset..span.end - block.offset])
    }

    fn shrink_last_block(&mut self) {
        if let Some(Some(Block { bytes, .. })) = self.blocks.last_mut()
            && bytes.capacity() > bytes.len() / 8 * 9
        {
            self.block_bytes -= bytes.capacity() - bytes.len();
            *bytes = Arc::new(bytes.to_vec());
        }
    }
}

impl Chunk {
    /// Memory that stays, that a checkpoint frees, and that is cached.
    pub fn weight(&self) -> [usize; 3] {
        // The chunk's map takes about 32 bytes per entry.
        let mut weight = [32 + size_of::<Chunk>() + 8 * self.summary.removed.capacity(), 0, 0];
        weight[0] += self.subjects.as_ref().map_or(0, |filter| filter.bytes());
        if let Some(resident) = &self.resident {
            weight[1 + usize::from(self.summary.page_at.is_some())] += resident.page_bytes();
            weight[1 + usize::from(self.summary.bodies_at.is_some())] += resident.block_bytes;
        }
        weight
    }

    pub fn loaded(&self) -> &Resident {
        self.resident.as_ref().expect("the page is in memory")
    }

    pub fn has_all_bodies(&self) -> bool {
        let blocks = self.resident.iter().flat_map(|resident| resident.blocks.iter().flatten());
        blocks.map(|block| block.bytes.len()).sum::<usize>() == self.summary.bytes as usize
    }

    /// Appends a message to the index only.
    pub fn push_row(&mut self, entry: Entry) {
        let (summary, resident) = (&mut self.summary, self.resident.get_or_insert_default());
        debug_assert!((summary.rows as usize) < ROWS_MAX && summary.end <= entry.sequence);
        debug_assert!(self.subjects.is_none());
        resident.page.push(entry);
        if summary.live_rows == 0 {
            summary.first = (entry.sequence, entry.time);
        }
        if let Some(deadline) = entry.deadline() {
            summary.deadline = Some(summary.deadline.map_or(deadline, |earliest| earliest.min(deadline)));
            resident.by_deadline.clear();
        }
        let bytes = (BODY_HEAD_BYTES + entry.bytes) as u32;
        summary.end = entry.sequence + 1;
        (summary.rows, summary.live_rows) = (summary.rows + 1, summary.live_rows + 1);
        (summary.bytes, summary.live_bytes) = (summary.bytes + bytes, summary.live_bytes + bytes);
    }

    /// Appends a message. `write` appends its body to the given buffer.
    pub fn push(&mut self, entry: Entry, block_size: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let (offset, length) = (self.summary.bytes as usize, BODY_HEAD_BYTES + entry.bytes);
        self.push_row(entry);
        let resident = self.resident.as_mut().expect("a row was pushed");
        if offset >= resident.blocks.len() * block_size {
            resident.shrink_last_block();
            // The first block grows with its contents, because most streams are quiet.
            let capacity = if offset == 0 { length } else { block_size.next_multiple_of(length) };
            let block =
                Block { offset, bytes: Arc::new(Vec::with_capacity(capacity)), recency: Cell::default() };
            resident.set_block(offset / block_size, Some(block));
        }
        let block = resident.blocks.last_mut().and_then(Option::as_mut).expect("the last block is open");
        resident.block_bytes -= block.bytes.capacity();
        let bytes = Arc::make_mut(&mut block.bytes);
        bytes.reserve(length);
        write(bytes);
        resident.block_bytes += bytes.capacity();
    }

    pub fn remove(&mut self, row: usize) {
        let (summary, page) = (&mut self.summary, &self.resident.as_ref().expect("it was looked up").page);
        assert!(summary.is_live(row), "a message is removed once");
        summary.removed.resize(summary.removed.len().max(row / 64 + 1), 0);
        summary.removed[row / 64] |= bit(row as u64);
        summary.live_rows -= 1;
        summary.live_bytes -= page.span(row).len() as u32;
        if summary.first.0 == page.sequence(row)
            && let Some(next) = summary.live_from(row)
        {
            summary.first = (page.sequence(next), page.time(next));
        }
    }

    /// Raises the summary's deadline to that of a live message. Returns the number of rows sorted for it.
    pub fn refresh_deadline(&mut self, deadline: impl Fn(Entry) -> Option<(u64, u64)>) -> usize {
        let Resident { page, by_deadline, .. } = &mut **self.resident.as_mut().expect("it was looked up");
        let (deadline, mut sorted) = (|&row: &u16| deadline(page.entry(row.into())), 0);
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
        if !std::mem::replace(&mut self.is_sealed, true) {
            self.shrink();
        }
    }

    pub fn shrink(&mut self) {
        if let Some(resident) = &mut self.resident {
            resident.page.shrink();
            resident.shrink_last_block();
        }
    }
}

pub fn write_body(entry: Entry, headers: &[u8], payload: &[u8], out: &mut Vec<u8>) {
    let start = out.len();
    out.extend_from_slice(&((headers.len() as u64) << 32).to_le_bytes());
    out.extend_from_slice(headers);
    out.extend_from_slice(payload);
    let (sum, rest) = out[start..].split_at_mut(4);
    sum.copy_from_slice(&checksum(entry, rest));
}

/// Returns the length of the headers, and the headers with the payload.
pub fn split_body(body: &[u8]) -> (usize, &[u8]) {
    let (head, whole) = body.split_first_chunk::<BODY_HEAD_BYTES>().expect("a body has a head");
    ((u64::from_le_bytes(*head) >> 32) as usize, whole)
}

pub fn is_intact(entry: Entry, body: &[u8]) -> bool {
    body[..4] == checksum(entry, &body[4..])
}

/// Includes the sequence and time, so that another message's body does not pass.
fn checksum(entry: Entry, bytes: &[u8]) -> [u8; 4] {
    let identity = XxHash3_64::oneshot([entry.sequence, entry.time].map(u64::to_le_bytes).as_flattened());
    ((XxHash3_64::oneshot(bytes) ^ identity) as u32).to_le_bytes()
}
