//! Message deduplication: a queue of recent message ids, each stored as a keyed 128-bit hash.

use super::table::{ENTRY_BYTES, Table};
use std::collections::VecDeque;
use twox_hash::XxHash3_64;

/// Above this number of ids, the oldest are dropped. The limit affects how commands are applied, so changing
/// it changes the log format.
pub const IDS_MAX: usize = 1 << 20;
pub const RECORD_BYTES: usize = 32;
const PAGE_BYTES: usize = 1024 * RECORD_BYTES;

/// The low and high words of the id's hash, then the message's sequence and time. State files and snapshots
/// store records in this layout.
type Record = [u64; 4];

#[derive(Debug, Default)]
pub struct Duplicates {
    /// The key of the hash.
    pub seed: u64,
    /// The records, oldest first, encoded as in a state file.
    pages: VecDeque<Vec<u8>>,
    /// The number of the first page's first record. Record numbers wrap around.
    base: u32,
    /// The number of dropped records at the start of the first page.
    skipped: usize,
    /// The number of records, without the dropped ones.
    pub count: usize,
    /// How many of the newest records no checkpoint has saved.
    pub unsaved: usize,
    /// The number of the newest record for each hash.
    table: Table,
}

fn decode_record(bytes: &[u8]) -> Record {
    std::array::from_fn(|word| u64::from_le_bytes(bytes.as_chunks().0[word]))
}

impl Duplicates {
    pub fn new(seed: u64) -> Duplicates {
        Duplicates { seed, ..Duplicates::default() }
    }

    /// The approximate memory used.
    pub fn bytes(&self) -> usize {
        self.count * (RECORD_BYTES + ENTRY_BYTES)
    }

    /// The number of the record that has `position` older records before it.
    fn number_at(&self, position: usize) -> u32 {
        self.base.wrapping_add((self.skipped + position) as u32)
    }

    fn at(&self, number: u32) -> Record {
        let offset = number.wrapping_sub(self.base) as usize * RECORD_BYTES;
        decode_record(&self.pages[offset / PAGE_BYTES][offset % PAGE_BYTES..])
    }

    pub fn hash(&self, id: &[u8]) -> [u64; 2] {
        [self.seed, !self.seed.rotate_left(17)].map(|seed| XxHash3_64::oneshot_with_seed(seed, id))
    }

    /// The number of the newest record with this hash.
    fn number(&self, hash: [u64; 2]) -> Option<u32> {
        self.table.find(hash[0] as u32, |number| self.at(number)[..2] == hash)
    }

    /// Whether there is a record with this [`Duplicates::hash`].
    pub fn contains(&self, hash: [u64; 2]) -> bool {
        self.number(hash).is_some()
    }

    /// Loads the parts of the table into the CPU's cache that adding these hashes will use.
    pub fn prefetch(&self, hashes: impl ExactSizeIterator<Item = [u64; 2]>) {
        let dropped = (self.count + hashes.len()).saturating_sub(IDS_MAX);
        let oldest = (0..dropped).map(|position| self.at(self.number_at(position))[0]);
        for low in hashes.map(|[low, _]| low).chain(oldest) {
            std::hint::black_box(self.table.find(low as u32, |_| true));
        }
    }

    /// The sequence and time of the last message with this id.
    pub fn find(&self, id: &[u8]) -> Option<(u64, u64)> {
        let [_, _, sequence, time] = self.at(self.number(self.hash(id))?);
        Some((sequence, time))
    }

    /// The sequence and time of the oldest record, which is dropped next.
    pub fn oldest(&self) -> Option<(u64, u64)> {
        if self.count == 0 {
            return None;
        }
        let [_, _, sequence, time] = self.at(self.number_at(0));
        Some((sequence, time))
    }

    /// The sequence after that of the newest record.
    pub fn end(&self) -> u64 {
        let Some(page) = self.pages.back() else { return 0 };
        let [_, _, sequence, _] = decode_record(&page[page.len() - RECORD_BYTES..]);
        sequence + 1
    }

    pub fn add(&mut self, id: &[u8], sequence: u64, time: u64) {
        let [low, high] = self.hash(id);
        self.push([low, high, sequence, time]);
    }

    fn push(&mut self, record: Record) {
        let [low, high, sequence, time] = record;
        if let Some(earlier) = self.number([low, high]) {
            self.table.remove(low as u32, earlier);
        }
        self.add_new([low, high], sequence, time);
    }

    /// Adds a hash that no record has.
    pub fn add_new(&mut self, [low, high]: [u64; 2], sequence: u64, time: u64) {
        if self.count == IDS_MAX {
            self.forget_oldest();
        }
        let record: Record = [low, high, sequence, time];
        if self.pages.back().is_none_or(|page| page.len() == PAGE_BYTES) {
            self.pages.push_back(Vec::new());
        }
        let page = self.pages.back_mut().expect("there is one with room");
        page.extend_from_slice(record.map(u64::to_le_bytes).as_flattened());
        self.table.insert(low as u32, self.number_at(self.count));
        self.count += 1;
        self.unsaved += 1;
    }

    pub fn forget_oldest(&mut self) {
        let number = self.number_at(0);
        let [low, ..] = self.at(number);
        self.table.remove(low as u32, number);
        self.skipped += 1;
        self.count -= 1;
        self.unsaved = self.unsaved.min(self.count);
        if self.skipped * RECORD_BYTES == PAGE_BYTES || self.count == 0 {
            self.pages.pop_front();
            self.base = number.wrapping_add(1);
            self.skipped = 0;
        }
    }

    /// Marks the oldest unsaved records as saved, at most a page of them, and returns them.
    pub fn pop_unsaved(&mut self) -> Option<&[u8]> {
        if self.unsaved == 0 {
            return None;
        }
        let offset = (self.skipped + self.count - self.unsaved) * RECORD_BYTES;
        let records = &self.pages[offset / PAGE_BYTES][offset % PAGE_BYTES..];
        self.unsaved -= records.len() / RECORD_BYTES;
        Some(records)
    }

    /// All records, oldest first.
    pub fn records(&self) -> impl Iterator<Item = &[u8]> {
        self.pages.iter().flat_map(|page| page.chunks_exact(RECORD_BYTES)).skip(self.skipped)
    }

    /// The records of the messages at or after `sequence`, oldest first.
    pub fn since(&self, sequence: u64) -> impl Iterator<Item = Record> {
        let nth = |position: usize| self.at(self.number_at(position));
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = low.midpoint(high);
            let [_, _, middle_sequence, _] = nth(middle);
            if middle_sequence < sequence {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        (low..self.count).map(nth)
    }

    /// Appends encoded records from a state file or a snapshot.
    pub fn restore(&mut self, records: &[u8]) {
        for record in records.chunks_exact(RECORD_BYTES) {
            self.push(decode_record(record));
        }
    }
}
