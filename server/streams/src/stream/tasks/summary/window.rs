//! The summary of the tasks whose records `submitted` lie in one range of sequences.
//!
//! A window has a fixed range, unlike a chunk of the index, which is rewritten and merged. Its rows are
//! sorted by sequence. They are packed, because a finished task may take 32 bytes, and the index needs up to
//! 26 of those. Above the rows are totals with which a search passes over the whole window: the number of
//! tasks in each stage, the time of the last change, and a Bloom filter of capabilities and tenants.

use std::ops::Range;

use super::capabilities::{NUMBER_BITS, UNNUMBERED};
use super::stage::{Stage, Stages};

const OFFSET_BITS: u32 = 12;
pub const SEQUENCES: u64 = 1 << OFFSET_BITS;
const STAGE_BITS: u32 = 4;
const TENANT_BITS: u32 = 12;
const ROW_BYTES: usize = 5;
const _: () = assert!(OFFSET_BITS + STAGE_BITS + NUMBER_BITS + TENANT_BITS + 1 == 8 * ROW_BYTES as u32);
const FILTER_WORDS: usize = 32;
/// A window's entry in the map of all.
const ENTRY_BYTES: usize = 32;

/// The hash of a capability or of a tenant.
#[derive(Clone, Copy, Debug)]
pub struct NameHash(pub u64);

impl NameHash {
    /// The part that a row has. It is independent of the bits in the filter.
    pub fn short(self) -> u16 {
        (self.0 >> (64 - TENANT_BITS)) as u16
    }

    /// Two bits of the filter, each as its word and its mask.
    fn filter_bits(self) -> [(usize, u64); 2] {
        [self.0, self.0 >> 16].map(|bits| ((bits / 64) as usize % FILTER_WORDS, 1 << (bits % 64)))
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Row {
    /// The sequence of the record `submitted`, from the start of the window.
    pub offset: u16,
    pub stage: Stage,
    pub capability: u16,
    /// See [`NameHash::short`].
    pub tenant: u16,
    pub is_child: bool,
}

impl Row {
    fn pack(self) -> [u8; ROW_BYTES] {
        let mut bits = u64::from(self.is_child);
        bits = bits << TENANT_BITS | u64::from(self.tenant);
        bits = bits << NUMBER_BITS | u64::from(self.capability);
        bits = bits << STAGE_BITS | self.stage as u64;
        bits = bits << OFFSET_BITS | u64::from(self.offset);
        std::array::from_fn(|index| bits.to_le_bytes()[index])
    }

    #[inline]
    fn unpack(bytes: [u8; ROW_BYTES]) -> Row {
        let mut word = [0; 8];
        word[..ROW_BYTES].copy_from_slice(&bytes);
        let mut bits = u64::from_le_bytes(word);
        let mut take = |width: u32| {
            let field = bits % (1 << width);
            bits >>= width;
            field as u16
        };
        Row {
            offset: take(OFFSET_BITS),
            stage: Stage::ALL[usize::from(take(STAGE_BITS)).min(Stage::Unknown as usize)],
            capability: take(NUMBER_BITS),
            tenant: take(TENANT_BITS),
            is_child: take(1) == 1,
        }
    }
}

/// What a search looks for, in the terms of rows.
#[derive(Clone, Copy, Debug)]
pub struct Sieve {
    pub stages: Stages,
    /// With its number.
    pub capability: Option<(NameHash, u16)>,
    pub tenant: Option<NameHash>,
    pub only_children: bool,
    pub changed_since: u64,
}

impl Sieve {
    #[inline]
    pub fn admits(&self, row: Row) -> bool {
        row.stage == Stage::Unknown
            || self.stages.contains(row.stage)
                && self.tenant.is_none_or(|tenant| tenant.short() == row.tenant)
                && self.capability.is_none_or(|(_, number)| [number, UNNUMBERED].contains(&row.capability))
                && (row.is_child || !self.only_children)
    }
}

#[derive(Debug, Default)]
pub struct Window {
    rows: Vec<[u8; ROW_BYTES]>,
    tasks_by_stage: [u16; Stage::ALL.len()],
    /// No task was submitted or has ended after this Unix time.
    changed_at: u64,
    /// It keeps the names of removed tasks.
    filter: [u64; FILTER_WORDS],
}

impl Window {
    /// The window must have no row with this offset.
    pub fn insert(&mut self, row: Row) {
        // Doubling would waste more than the rows take.
        if self.rows.len() == self.rows.capacity() {
            self.rows.reserve_exact(self.spare_rows());
        }
        self.rows.insert(self.rank(row.offset), row.pack());
        self.tasks_by_stage[row.stage as usize] += 1;
    }

    pub fn add_name(&mut self, name: NameHash) {
        for (word, mask) in name.filter_bits() {
            self.filter[word] |= mask;
        }
    }

    pub fn add_change(&mut self, time: u64) {
        self.changed_at = self.changed_at.max(time);
    }

    /// A stage that is unknown stays so.
    pub fn change_stage(&mut self, offset: u16, change: impl FnOnce(Stage) -> Stage) {
        let Some((index, row)) = self.find(offset).filter(|(_, row)| row.stage != Stage::Unknown) else {
            return;
        };
        let stage = change(row.stage);
        self.tasks_by_stage[row.stage as usize] -= 1;
        self.tasks_by_stage[stage as usize] += 1;
        self.rows[index] = Row { stage, ..row }.pack();
    }

    pub fn remove(&mut self, offset: u16) -> Option<Row> {
        let (index, row) = self.find(offset)?;
        self.rows.remove(index);
        self.tasks_by_stage[row.stage as usize] -= 1;
        if self.rows.capacity() > self.rows.len() + 2 * self.spare_rows() {
            self.rows.shrink_to_fit();
        }
        Some(row)
    }

    pub fn contains(&self, offset: u16) -> bool {
        self.find(offset).is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub fn bytes(&self) -> usize {
        ENTRY_BYTES + size_of::<Window>() + self.rows.capacity() * ROW_BYTES
    }

    /// The rows with these offsets, or none if the totals show that the sieve admits none.
    pub fn rows(&self, offsets: Range<u16>, sieve: &Sieve) -> impl DoubleEndedIterator<Item = Row> {
        let indexes =
            if self.may_match(sieve) { self.rank(offsets.start)..self.rank(offsets.end) } else { 0..0 };
        self.rows[indexes].iter().map(|&bytes| Row::unpack(bytes))
    }

    /// Asserts that the totals match the rows.
    pub fn check(&self) {
        let mut tasks_by_stage = [0; Stage::ALL.len()];
        for &bytes in &self.rows {
            tasks_by_stage[Row::unpack(bytes).stage as usize] += 1;
        }
        assert_eq!(tasks_by_stage, self.tasks_by_stage, "the stages of a window");
    }

    fn may_match(&self, sieve: &Sieve) -> bool {
        let has_stage = |stage: Stage| self.tasks_by_stage[stage as usize] > 0;
        let may_have_name =
            |name: NameHash| name.filter_bits().iter().all(|&(word, mask)| self.filter[word] & mask != 0);
        has_stage(Stage::Unknown)
            || self.changed_at >= sieve.changed_since
                && sieve.tenant.is_none_or(may_have_name)
                && sieve.capability.is_none_or(|(name, _)| may_have_name(name))
                && sieve.stages.iter().any(has_stage)
    }

    /// The number of rows before an offset.
    fn rank(&self, offset: u16) -> usize {
        let is_before = |bytes: &[u8; ROW_BYTES]| Row::unpack(*bytes).offset < offset;
        // A new task follows all others.
        if self.rows.last().is_none_or(is_before) {
            return self.rows.len();
        }
        self.rows.partition_point(is_before)
    }

    fn find(&self, offset: u16) -> Option<(usize, Row)> {
        let index = self.rank(offset);
        let row = Row::unpack(*self.rows.get(index)?);
        (row.offset == offset).then_some((index, row))
    }

    fn spare_rows(&self) -> usize {
        8 + self.rows.len() / 16
    }
}
