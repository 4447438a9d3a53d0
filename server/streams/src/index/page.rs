//! The index page of one chunk: a row per message, with each column as narrow as its values allow.
//!
//! Rows have the same layout in memory and on disk, so loading a page does not decode them.

use super::names::Names;
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The checksum and header length that precede each body.
pub const BODY_HEAD_BYTES: usize = 8;

pub const HAS_HEADERS: u8 = 1;
/// The message marks the removal of a subject's messages, and its own removal creates no marker.
pub const IS_MARKER: u8 = 2;
/// `max_age` does not apply to the message.
pub const IS_AGELESS: u8 = 4;
/// The message is a schedule, which a publisher on another subject may cancel.
pub const IS_SCHEDULE: u8 = 8;

/// The subject number of a row whose subject is in [`Page::names`].
pub const NAMED: u32 = u32::MAX;

// The columns of a row.
/// The number of sequences skipped since the first row.
const GAP: usize = 0;
/// Nanoseconds since the first row.
const TIME: usize = 1;
const SUBJECT: usize = 2;
/// The offset at which the body ends.
const END: usize = 3;
const FLAGS: usize = 4;
const TTL: usize = 5;
const COLUMNS: usize = 6;
/// Every column starts at a lower byte offset in its row.
const OFFSET_LIMIT: usize = 32;
/// A row is accessed through a window of this many bytes, with one bounds check. The same number of padding
/// bytes follows the last row.
const WINDOW: usize = OFFSET_LIMIT + 8;
/// Each column is at least wide enough for its value here, because nearly every page needs these widths.
const TYPICAL: [u64; COLUMNS] = [0, 1 << 24, 0, 1 << 8, 0, 0];

/// A message without its body.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Entry {
    pub sequence: u64,
    /// When the message was stored, in Unix nanoseconds.
    pub time: u64,
    /// The subject's number, valid until the message is removed, or [`NAMED`].
    pub subject: u32,
    pub flags: u8,
    /// The length of headers and payload.
    pub bytes: usize,
    /// Zero if the message has no TTL.
    pub ttl_seconds: u64,
}

impl Entry {
    pub fn is_named(self) -> bool {
        self.subject == NAMED
    }

    /// The time at which the message's TTL ends, and its sequence. `None` if it has no TTL.
    pub fn deadline(self) -> Option<(u64, u64)> {
        let end = self.time.saturating_add(self.ttl_seconds.saturating_mul(crate::base::time::SECOND));
        (self.ttl_seconds > 0).then_some((end, self.sequence))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    first_sequence: u64,
    first_time: u64,
    rows: usize,
    /// Where each column starts in a row, followed by the length of a row.
    offsets: [u8; COLUMNS + 1],
    /// The largest value that fits in each column.
    masks: [u64; COLUMNS],
    #[serde(with = "serde_bytes")]
    data: Vec<u8>,
    /// If the bodies are compressed or encrypted: where each block ends, before and after encoding.
    #[serde(skip)]
    pub block_ends: Box<[[u32; 2]]>,
    #[serde(skip)]
    pub names: Option<Box<Names>>,
}

impl Page {
    /// An empty page with the column widths and capacity that `previous` needed.
    pub fn after(previous: &Page) -> Page {
        let mut page = Page { data: Vec::with_capacity(previous.data.len()), ..Page::default() };
        page.widen(previous.row(previous.rows - 1));
        page
    }

    /// The number of rows, including those of removed messages.
    pub fn rows(&self) -> usize {
        self.rows
    }

    pub fn heap_bytes(&self) -> usize {
        self.data.capacity()
            + size_of_val(&*self.block_ends)
            + self.names.as_ref().map_or(0, |names| names.bytes())
    }

    /// The encoded blocks that hold a span of the bodies, each as its range before and after encoding.
    pub fn blocks_of(&self, span: Range<usize>) -> impl Iterator<Item = [Range<usize>; 2]> {
        let bounds = [&[0; 2]].into_iter().chain(&self.block_ends).zip(&self.block_ends);
        bounds
            .map(|(start, end)| [0, 1].map(|side| start[side] as usize..end[side] as usize))
            .filter(move |[plain, _]| plain.start < span.end && span.start < plain.end)
    }

    fn row_bytes(&self) -> usize {
        self.offsets[COLUMNS].into()
    }

    #[inline(always)]
    fn value(&self, row: usize, column: usize) -> u64 {
        let window: &[u8; WINDOW] =
            self.data[row * self.row_bytes()..].first_chunk().expect("rows are padded");
        let bytes = window[usize::from(self.offsets[column]) % OFFSET_LIMIT..].first_chunk();
        u64::from_le_bytes(*bytes.expect("a column is within its window")) & self.masks[column]
    }

    fn row(&self, row: usize) -> [u64; COLUMNS] {
        std::array::from_fn(|column| self.value(row, column))
    }

    pub fn sequence(&self, row: usize) -> u64 {
        self.first_sequence + row as u64 + self.value(row, GAP)
    }

    pub fn time(&self, row: usize) -> u64 {
        self.first_time.wrapping_add(self.value(row, TIME))
    }

    pub fn subject(&self, row: usize) -> u32 {
        self.value(row, SUBJECT) as u32
    }

    /// The subject of a named row.
    pub fn name(&self, row: usize) -> Option<&str> {
        self.names.as_ref().filter(|_| self.subject(row) == NAMED).map(|names| names.at(row))
    }

    /// Call this before a row with the subject [`NAMED`] is pushed.
    pub fn name_next_row(&mut self, name: &str) {
        self.names.get_or_insert_default().push(self.rows, name);
    }

    /// Gives a named row a subject number. [`NAMED`] has made the column wide enough for any.
    pub fn set_number(&mut self, row: usize, number: u32) {
        let start = row * self.row_bytes() + usize::from(self.offsets[SUBJECT]);
        self.data[start..start + 4].copy_from_slice(&number.to_le_bytes());
    }

    /// The total length of the bodies before `row`.
    #[inline]
    pub fn offset(&self, row: usize) -> usize {
        row.checked_sub(1).map_or(0, |previous| self.value(previous, END) as usize)
    }

    /// The position of a row's body among the chunk's bodies.
    #[inline]
    pub fn span(&self, row: usize) -> Range<usize> {
        self.offset(row)..self.offset(row + 1)
    }

    #[inline]
    pub fn entry(&self, row: usize) -> Entry {
        Entry {
            sequence: self.sequence(row),
            time: self.time(row),
            subject: self.subject(row),
            flags: self.value(row, FLAGS) as u8,
            bytes: self.span(row).len() - BODY_HEAD_BYTES,
            ttl_seconds: self.value(row, TTL),
        }
    }

    /// The first row for which `is_before` is false, by binary search.
    pub fn partition_point(&self, is_before: impl Fn(usize) -> bool) -> usize {
        let mut low = 0;
        let mut high = self.rows;
        while low < high {
            let middle = low.midpoint(high);
            if is_before(middle) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// The number of rows with a lower sequence.
    pub fn rank(&self, sequence: u64) -> usize {
        if self.masks[GAP] == 0 {
            return (sequence.saturating_sub(self.first_sequence) as usize).min(self.rows);
        }
        self.partition_point(|row| self.sequence(row) < sequence)
    }

    #[inline]
    pub fn push(&mut self, entry: Entry) {
        if self.rows == 0 {
            self.first_sequence = entry.sequence;
            self.first_time = entry.time;
        }
        let values = [
            entry.sequence - self.first_sequence - self.rows as u64,
            entry.time.wrapping_sub(self.first_time),
            entry.subject.into(),
            (self.offset(self.rows) + BODY_HEAD_BYTES + entry.bytes) as u64,
            entry.flags.into(),
            entry.ttl_seconds,
        ];
        if (0..COLUMNS).any(|column| values[column] > self.masks[column]) {
            self.widen(values);
        }
        self.append(values);
    }

    #[inline]
    fn append(&mut self, values: [u64; COLUMNS]) {
        let start = self.rows * self.row_bytes();
        self.data.extend_from_slice(&[0; WINDOW]);
        self.data.truncate(start + self.row_bytes() + WINDOW);
        let window: &mut [u8; WINDOW] = self.data[start..].first_chunk_mut().expect("rows are padded");
        for (column, value) in values.iter().enumerate() {
            window[usize::from(self.offsets[column]) % OFFSET_LIMIT..][..8]
                .copy_from_slice(&value.to_le_bytes());
        }
        self.rows += 1;
    }

    /// Rewrites all rows with columns that can hold `values`.
    #[cold]
    fn widen(&mut self, values: [u64; COLUMNS]) {
        let old = self.clone();
        for (column, value) in values.into_iter().enumerate() {
            let width =
                (u64::BITS - (value | old.masks[column] | TYPICAL[column]).leading_zeros()).div_ceil(8);
            self.offsets[column + 1] = self.offsets[column] + width as u8;
            self.masks[column] = !u64::MAX.unbounded_shl(8 * width);
        }
        self.rows = 0;
        self.data.resize(WINDOW, 0);
        for row in 0..old.rows {
            self.append(old.row(row));
        }
    }

    /// Frees unused capacity by copying the rows, because an allocator may not free part of an allocation.
    pub fn shrink(&mut self) {
        if self.data.capacity() > self.data.len() / 8 * 9 {
            self.data = self.data.clone();
        }
        self.names = self.names.clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Dice;

    #[test]
    fn entries_survive_widening_and_encoding() {
        for seed in 0..200 {
            let mut dice = Dice(seed);
            let mut page = Page::default();
            let mut entries = Vec::<Entry>::new();
            for row in 0..64 {
                let mut value = |bits: usize| dice.below(1 << bits.min(row)) as u64;
                entries.push(Entry {
                    sequence: entries.last().map_or(7, |last| last.sequence) + 1 + seed % 2 * value(40),
                    time: (1 << 40) ^ value(63),
                    subject: value(32) as u32,
                    flags: value(8) as u8,
                    bytes: value(25) as usize,
                    ttl_seconds: value(63),
                });
                page.push(entries[row]);
            }
            let page: Page = postcard::from_bytes(&crate::base::frame::encode(&page)).expect("a page");
            for (row, entry) in entries.into_iter().enumerate() {
                assert_eq!(page.entry(row), entry);
                assert_eq!([page.rank(entry.sequence), page.rank(entry.sequence + 1)], [row, row + 1]);
            }
        }
    }
}
