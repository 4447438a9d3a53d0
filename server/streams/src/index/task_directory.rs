//! Finds the chunks that may hold a task's records, by a keyed hash of its id. The directory covers the live
//! named rows. It is not stored: a start builds it from the pages.

use super::marks::{HASH_BITS, Mark, Marks, SLOT_BITS};
use super::names::{split, tag_of};
use slab::Slab;
use std::collections::{BTreeMap, VecDeque};
use twox_hash::XxHash3_64;

// The usual kinds of records have a bit each, so that those in one chunk share a mark.
const SUBMITTED: u8 = 1;
const FINAL: u8 = 2;
/// The mark stands for one record of another kind, and its other bits are a hash of that kind.
const RARE: u8 = 128;
/// Bounds the work of a lookup. Further records of the task go to the subject table.
const MARKS_PER_TASK_MAX: usize = 512;
/// Bounds the size of a page. Longer subjects go to the subject table.
const NAME_BYTES_MAX: usize = 512;
/// One command may need this many pages at once, however small the cache is.
const RECENT_PAGES_MAX: usize = 32;

/// What the directory keeps of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint {
    hash: u64,
    kind: u8,
}

fn has_kind(mark: Mark, kind: u8) -> bool {
    if (mark.kinds() | kind) & RARE == 0 { mark.kinds() & kind != 0 } else { mark.kinds() == kind }
}

/// A chunk that has named rows.
#[derive(Clone, Copy, Debug, Default)]
pub struct Slot {
    key: u64,
    /// The number of live named rows.
    pub rows: u32,
    /// How many of these rows are `submitted` records.
    submitted: u32,
    /// How many of these records belong to tasks that are known to have finished.
    finished: u32,
}

#[derive(Debug, Default)]
pub struct TaskDirectory {
    seed: u64,
    marks: Marks,
    /// Purged marks whose memory is not freed yet.
    pub purged: Marks,
    slots: Slab<Slot>,
    slots_by_key: BTreeMap<u64, usize>,
    /// Some slot numbers have not fitted into a mark, so a mark may refer to several slots.
    has_wrapped: bool,
    /// The number of live named rows.
    pub rows: u64,
    /// While names are moved from the subject table to the pages: the next sequence to examine.
    pub moving_from: Option<u64>,
    /// The keys of the chunks whose pages were loaded last.
    recent_pages: VecDeque<u64>,
}

impl TaskDirectory {
    pub fn new(seed: u64) -> TaskDirectory {
        TaskDirectory { seed, moving_from: Some(0), ..TaskDirectory::default() }
    }

    pub fn bytes(&self) -> usize {
        // A slot and its entry in the map take about 32 bytes each.
        self.marks.bytes() + self.purged.bytes() + 32 * (self.slots.capacity() + self.slots.len())
    }

    pub fn purge(&mut self) {
        *self = TaskDirectory { purged: std::mem::take(&mut self.marks), ..TaskDirectory::new(self.seed) };
    }

    fn hash(&self, id: &str) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed, id.as_bytes()) >> (64 - HASH_BITS)
    }

    pub fn fingerprint(&self, name: &str) -> Fingerprint {
        let (id, kind) = split(name);
        let kind = match kind {
            "submitted" => SUBMITTED,
            "final" => FINAL,
            "input" => 4,
            "claimed" => 8,
            "working.1" => 16,
            "working.2" => 32,
            "error.1" => 64,
            _ => RARE | tag_of(kind) as u8,
        };
        Fingerprint { hash: self.hash(id), kind }
    }

    /// Whether a row may be given this name.
    pub fn admits(&self, name: &str, fingerprint: Fingerprint) -> bool {
        name.len() <= NAME_BYTES_MAX && self.marks.with_hash(fingerprint.hash).len() < MARKS_PER_TASK_MAX
    }

    fn keys_of(&self, mark: Mark) -> impl Iterator<Item = u64> {
        let numbers = (mark.slot()..self.slots.capacity()).step_by(1 << SLOT_BITS);
        numbers.filter_map(|number| Some(self.slots.get(number)?.key))
    }

    /// The keys of the chunks that may have a subject.
    pub fn chunks_with(&self, Fingerprint { hash, kind }: Fingerprint) -> impl Iterator<Item = u64> {
        let marks = self.marks.with_hash(hash).iter().filter(move |&&mark| has_kind(mark, kind));
        marks.flat_map(|&mark| self.keys_of(mark))
    }

    /// The keys of the chunks that may have any record of a task.
    pub fn chunks_of_task(&self, id: &str) -> impl Iterator<Item = u64> {
        self.marks.with_hash(self.hash(id)).iter().flat_map(|&mark| self.keys_of(mark))
    }

    pub fn slot(&self, key: u64) -> Slot {
        self.slots_by_key.get(&key).map_or_else(Slot::default, |&number| self.slots[number])
    }

    /// Adds a named row of the chunk `key`.
    pub fn add(&mut self, key: u64, fingerprint @ Fingerprint { hash, kind }: Fingerprint) {
        let new_slot = || self.slots.insert(Slot { key, ..Slot::default() });
        let number = *self.slots_by_key.entry(key).or_insert_with(new_slot);
        self.has_wrapped |= number >= 1 << SLOT_BITS;
        self.count_finished(fingerprint, -1);
        let new = Mark::new(hash, number, kind);
        let can_share = |mark: &&Mark| {
            mark.slot() == new.slot() && (mark.kinds() | kind) & RARE == 0 && mark.kinds() & kind == 0
        };
        match self.marks.with_hash(hash).iter().find(can_share) {
            Some(&mark) => self.marks.set_kinds(mark, mark.kinds() | kind),
            None => self.marks.insert(new),
        }
        self.count_finished(fingerprint, 1);
        self.rows += 1;
        self.slots[number].rows += 1;
        self.slots[number].submitted += u32::from(kind == SUBMITTED);
    }

    /// Removes a named row of the chunk `key`.
    pub fn remove(&mut self, key: u64, fingerprint @ Fingerprint { hash, kind }: Fingerprint) {
        let number = self.slots_by_key[&key];
        self.count_finished(fingerprint, -1);
        let is_own = |mark: &&Mark| mark.slot() == number % (1 << SLOT_BITS) && has_kind(**mark, kind);
        let mark = *self.marks.with_hash(hash).iter().find(is_own).expect("a named row has a mark");
        self.marks.set_kinds(mark, mark.kinds() & !kind);
        self.count_finished(fingerprint, 1);
        self.rows -= 1;
        self.slots[number].rows -= 1;
        self.slots[number].submitted -= u32::from(kind == SUBMITTED);
        if self.slots[number].rows == 0 {
            self.slots.remove(number);
            self.slots_by_key.remove(&key);
        }
    }

    /// The slot of a task's `submitted` record, if its hash has one such record and one `final` record, in
    /// this order. Tasks that share a hash therefore do not count as finished. The order rules out the
    /// `final` record of an older task whose `submitted` record has expired.
    fn slot_if_finished(&self, hash: u64) -> Option<usize> {
        let marks = self.marks.with_hash(hash);
        let only = |kind: u8| {
            let mut found = marks.iter().filter(|&&mark| has_kind(mark, kind));
            found.next().filter(|_| found.next().is_none()).map(|mark| mark.slot())
        };
        let (start, end) = only(SUBMITTED).zip(only(FINAL)).filter(|_| !self.has_wrapped)?;
        (self.slots[start].key <= self.slots[end].key).then_some(start)
    }

    /// Takes a task out of [`Slot::finished`] before its marks change, or adds it afterwards.
    fn count_finished(&mut self, Fingerprint { hash, kind }: Fingerprint, change: i32) {
        if matches!(kind, SUBMITTED | FINAL)
            && let Some(number) = self.slot_if_finished(hash)
        {
            self.slots[number].finished = self.slots[number].finished.strict_add_signed(change);
        }
    }

    pub fn is_finished(&self, id: &str) -> bool {
        self.slot_if_finished(self.hash(id)).is_some()
    }

    /// Whether a chunk's live rows are all named, and all tasks that they submit have finished.
    pub fn has_only_finished(&self, key: u64, live_rows: u32) -> bool {
        let slot = self.slot(key);
        slot.rows == live_rows && slot.finished == slot.submitted && !self.has_wrapped
    }

    pub fn on_page_loaded(&mut self, key: u64) {
        self.recent_pages.truncate(RECENT_PAGES_MAX - 1);
        self.recent_pages.push_front(key);
    }

    pub fn is_page_recent(&self, key: u64) -> bool {
        self.recent_pages.contains(&key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Dice;

    #[test]
    fn records_with_equal_hashes_are_counted_separately() {
        let mut dice = Dice(1);
        let mut directory = TaskDirectory::new(0);
        let mut rows: Vec<(u64, Fingerprint)> = Vec::new();
        for _ in 0..3000 {
            let hash = directory.hash(&dice.below(200).to_string());
            let kind = dice.pick(&[SUBMITTED, FINAL, 4, RARE, RARE | SUBMITTED]);
            let key = dice.below(4) as u64;
            directory.add(key, Fingerprint { hash, kind });
            rows.push((key, Fingerprint { hash, kind }));
        }
        while !rows.is_empty() {
            let (key, removed) = rows.swap_remove(dice.below(rows.len()));
            directory.remove(key, removed);
            let equal = rows.iter().filter(|(_, other)| *other == removed);
            assert_eq!(directory.chunks_with(removed).count(), equal.count());
        }
        assert!(directory.slots.is_empty());
    }

    #[test]
    fn a_finished_task_does_not_hide_an_open_one_with_the_same_hash() {
        let mut directory = TaskDirectory::new(0);
        let [start, end] = [SUBMITTED, FINAL].map(|kind| Fingerprint { hash: 7, kind });
        directory.add(1, start);
        directory.add(2, end);
        assert!(directory.has_only_finished(1, 1));
        directory.add(3, start);
        assert!(!directory.has_only_finished(3, 1));
        directory.remove(1, start);
        assert!(!directory.has_only_finished(3, 1));
    }
}
