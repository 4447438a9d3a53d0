//! The ids of recent messages, by a keyed hash of 128 bits, oldest first.

use super::table::{ENTRY_BYTES, Table};
use std::collections::VecDeque;
use twox_hash::XxHash3_64;

/// Beyond so many the oldest are forgotten. A rule of applying commands: another number is another format.
pub const IDS_MAX: usize = 1 << 20;
pub const RECORD_BYTES: usize = 32;
const PAGE_BYTES: usize = 1024 * RECORD_BYTES;

/// Two words of hash, sequence, time.
type Record = [u64; 4];

#[derive(Debug, Default)]
pub struct Duplicates {
    pub seed: u64,
    /// Records as they are in a state file.
    pages: VecDeque<Vec<u8>>,
    /// The number of the first page's first record; they wrap around.
    base: u32,
    /// Records of the first page that are forgotten, and those after them.
    skipped: usize,
    pub count: usize,
    /// How many of the newest records no checkpoint has saved.
    pub unsaved: usize,
    table: Table,
}

fn read(bytes: &[u8]) -> Record {
    std::array::from_fn(|word| u64::from_le_bytes(bytes.as_chunks().0[word]))
}

impl Duplicates {
    pub fn new(seed: u64) -> Duplicates {
        Duplicates { seed, ..Duplicates::default() }
    }

    pub fn bytes(&self) -> usize {
        self.count * (RECORD_BYTES + ENTRY_BYTES)
    }

    fn at(&self, number: u32) -> Record {
        let offset = number.wrapping_sub(self.base) as usize * RECORD_BYTES;
        read(&self.pages[offset / PAGE_BYTES][offset % PAGE_BYTES..])
    }

    pub fn hash(&self, id: &[u8]) -> [u64; 2] {
        [self.seed, !self.seed.rotate_left(17)].map(|seed| XxHash3_64::oneshot_with_seed(seed, id))
    }

    fn number(&self, hash: &[u64]) -> Option<u32> {
        self.table.find(hash[0] as u32, |number| self.at(number)[..2] == *hash)
    }

    /// Sequence and time of the last message with that id.
    pub fn find(&self, id: &[u8]) -> Option<(u64, u64)> {
        let [_, _, sequence, time] = self.at(self.number(&self.hash(id))?);
        Some((sequence, time))
    }

    /// Likewise, of the one that is forgotten next.
    pub fn oldest(&self) -> Option<(u64, u64)> {
        let [_, _, sequence, time] =
            (self.count > 0).then(|| self.at(self.base.wrapping_add(self.skipped as u32)))?;
        Some((sequence, time))
    }

    /// The sequence after that of the newest record.
    pub fn end(&self) -> u64 {
        self.pages.back().map_or(0, |page| read(&page[page.len() - RECORD_BYTES..])[2] + 1)
    }

    pub fn add(&mut self, id: &[u8], sequence: u64, time: u64) {
        let [low, high] = self.hash(id);
        self.push([low, high, sequence, time]);
    }

    fn push(&mut self, record: Record) {
        if self.count == IDS_MAX {
            self.forget_oldest();
        }
        if let Some(earlier) = self.number(&record[..2]) {
            self.table.remove(record[0] as u32, earlier);
        }
        if self.pages.back().is_none_or(|page| page.len() == PAGE_BYTES) {
            self.pages.push_back(Vec::new());
        }
        let page = self.pages.back_mut().expect("there is one with room");
        page.extend_from_slice(record.map(u64::to_le_bytes).as_flattened());
        self.table.insert(record[0] as u32, self.base.wrapping_add((self.skipped + self.count) as u32));
        (self.count, self.unsaved) = (self.count + 1, self.unsaved + 1);
    }

    pub fn forget_oldest(&mut self) {
        let number = self.base.wrapping_add(self.skipped as u32);
        self.table.remove(self.at(number)[0] as u32, number);
        (self.skipped, self.count) = (self.skipped + 1, self.count - 1);
        self.unsaved = self.unsaved.min(self.count);
        if self.skipped * RECORD_BYTES == PAGE_BYTES || self.count == 0 {
            self.pages.pop_front();
            (self.base, self.skipped) = (number.wrapping_add(1), 0);
        }
    }

    /// Marks the oldest unsaved records as saved, at most a page of them, and returns them.
    pub fn pop_unsaved(&mut self) -> Option<&[u8]> {
        let offset = (self.unsaved > 0).then(|| (self.skipped + self.count - self.unsaved) * RECORD_BYTES)?;
        let records = &self.pages[offset / PAGE_BYTES][offset % PAGE_BYTES..];
        self.unsaved -= records.len() / RECORD_BYTES;
        Some(records)
    }

    /// All records, oldest first.
    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        self.pages.iter().flat_map(|page| page.chunks_exact(RECORD_BYTES)).skip(self.skipped)
    }

    /// The records of the messages from `sequence` on, oldest first.
    pub fn since(&self, sequence: u64) -> impl Iterator<Item = Record> {
        let nth = |place: usize| self.at(self.base.wrapping_add((self.skipped + place) as u32));
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low.midpoint(high);
            (low, high) = if nth(middle)[2] < sequence { (middle + 1, high) } else { (low, middle) };
        }
        (low..self.count).map(nth)
    }

    pub fn restore(&mut self, page: &[u8]) {
        page.chunks_exact(RECORD_BYTES).for_each(|record| self.push(read(record)));
    }
}
