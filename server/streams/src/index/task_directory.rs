//! Finds the chunks that may hold a task's records, by a keyed hash of its id. The directory covers the live
//! named rows. A start builds it with [`super::directory_loader`].

use super::marks::{HASH_BITS, Mark, Marks, SLOT_BITS};
use super::names::{split, tag_of};
use super::unfinished::Unfinished;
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

/// What the directory knows of a subject.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint {
    /// The keyed hash of the task's id.
    pub(super) hash: u64,
    /// Never 0.
    pub(super) kind: u8,
}

impl Fingerprint {
    /// Index files store fingerprints, so this function is part of their format.
    pub fn of(seed: u64, name: &str) -> Fingerprint {
        let (id, kind) = split(name);
        Fingerprint::of_record(seed, id, kind)
    }

    fn of_record(seed: u64, id: &str, kind: &str) -> Fingerprint {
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
        Fingerprint { hash: hash_of(seed, id), kind }
    }

    pub fn is_rare(self) -> bool {
        self.kind & RARE != 0
    }

    pub fn is_submitted(self) -> bool {
        self.kind == SUBMITTED
    }

    pub fn is_final(self) -> bool {
        self.kind == FINAL
    }

    pub(super) fn mark(self, slot: usize) -> Mark {
        Mark::new(short(self.hash), slot, self.kind)
    }
}

fn hash_of(seed: u64, id: &str) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, id.as_bytes())
}

/// The part of a hash that a mark has.
fn short(hash: u64) -> u64 {
    hash >> (64 - HASH_BITS)
}

fn has_kind(mark: Mark, kind: u8) -> bool {
    if (mark.kinds() | kind) & RARE == 0 { mark.kinds() & kind != 0 } else { mark.kinds() == kind }
}

/// Whether one mark can stand for both.
pub(super) fn can_share(mark: Mark, new: Mark) -> bool {
    let [kinds, added] = [mark.kinds(), new.kinds()];
    mark.with_kinds(added) == new && (kinds | added) & RARE == 0 && kinds & added == 0
}

/// A chunk that has named rows.
#[derive(Clone, Copy, Debug)]
struct Slot {
    key: u64,
    /// The number of live named rows.
    rows: u32,
}

#[derive(Debug, Default)]
pub struct TaskDirectory {
    seed: u64,
    pub(super) marks: Marks,
    pub(super) unfinished: Unfinished,
    /// Some `final` record lies in an earlier chunk than the `submitted` record that it finishes.
    pub(super) has_early_finals: bool,
    /// What a purge has left, until its memory is freed.
    purged: (Marks, Unfinished),
    slots: Slab<Slot>,
    slots_by_key: BTreeMap<u64, usize>,
    /// A mark has this many bits of a slot's number. With more slots than that, it refers to several.
    slot_bits: u32,
    /// The number of live named rows.
    pub rows: u64,
    /// While names are moved from the subject table to the pages: the next sequence to examine.
    pub moving_from: Option<u64>,
    /// The subject table may hold `submitted` records that have yet to be moved.
    pub has_unmoved_tasks: bool,
    /// A `submitted` record has had to stay in the subject table.
    pub has_numbered_tasks: bool,
    /// The keys of the chunks whose pages were loaded last.
    recent_pages: VecDeque<u64>,
}

impl TaskDirectory {
    /// Only simulations use fewer `slot_bits` than a mark has.
    pub fn new(seed: u64, slot_bits: Option<u32>) -> TaskDirectory {
        let slot_bits = slot_bits.map_or(SLOT_BITS, |bits| bits.min(SLOT_BITS));
        TaskDirectory { seed, slot_bits, moving_from: Some(0), ..TaskDirectory::default() }
    }

    pub fn bytes(&self) -> usize {
        let (purged_marks, purged_tasks) = &self.purged;
        let marks = self.marks.bytes() + purged_marks.bytes();
        let tasks = self.unfinished.bytes() + purged_tasks.bytes();
        // A slot and its entry in the map take about 32 bytes each.
        marks + tasks + 32 * (self.slots.capacity() + self.slots.len())
    }

    pub fn purge(&mut self) {
        let purged = (std::mem::take(&mut self.marks), std::mem::take(&mut self.unfinished));
        *self = TaskDirectory { purged, ..TaskDirectory::new(self.seed, Some(self.slot_bits)) };
    }

    /// Frees a part of what a purge has left. Returns whether there was one.
    pub fn free_purged(&mut self) -> bool {
        self.purged.0.free_part() || self.purged.1.free_part()
    }

    pub fn fingerprint(&self, name: &str) -> Fingerprint {
        Fingerprint::of(self.seed, name)
    }

    pub fn record_fingerprint(&self, id: &str, kind: &str) -> Fingerprint {
        Fingerprint::of_record(self.seed, id, kind)
    }

    fn marks_of(&self, hash: u64) -> &[Mark] {
        self.marks.with_hash(short(hash))
    }

    /// Whether a row may be given this name. A task's first and last records always may, because they tell
    /// whether it has finished.
    pub fn admits(&self, name: &str, Fingerprint { hash, kind }: Fingerprint) -> bool {
        name.len() <= NAME_BYTES_MAX
            && (matches!(kind, SUBMITTED | FINAL) || self.marks_of(hash).len() < MARKS_PER_TASK_MAX)
    }

    fn keys_of(&self, mark: Mark) -> impl Iterator<Item = u64> {
        let numbers = (mark.slot()..self.slots.capacity()).step_by(1 << self.slot_bits);
        numbers.filter_map(|number| Some(self.slots.get(number)?.key))
    }

    /// The keys of the chunks that may have a subject.
    pub fn chunks_with(&self, Fingerprint { hash, kind }: Fingerprint) -> impl Iterator<Item = u64> {
        let marks = self.marks_of(hash).iter().filter(move |&&mark| has_kind(mark, kind));
        marks.flat_map(|&mark| self.keys_of(mark))
    }

    /// The keys of the chunks that may have any record of a task.
    pub fn chunks_of_task(&self, id: &str) -> impl Iterator<Item = u64> {
        self.marks_of(hash_of(self.seed, id)).iter().flat_map(|&mark| self.keys_of(mark))
    }

    /// The number of live named rows of a chunk.
    pub fn rows_of(&self, key: u64) -> u32 {
        self.slots_by_key.get(&key).map_or(0, |&number| self.slots[number].rows)
    }

    /// Counts named rows of the chunk `key`. Returns the slot that their marks must have.
    pub(super) fn add_rows(&mut self, key: u64, rows: u32) -> usize {
        let number =
            *self.slots_by_key.entry(key).or_insert_with(|| self.slots.insert(Slot { key, rows: 0 }));
        self.slots[number].rows += rows;
        self.rows += u64::from(rows);
        number % (1 << self.slot_bits)
    }

    fn add_mark(&mut self, key: u64, fingerprint: Fingerprint) {
        let new = fingerprint.mark(self.add_rows(key, 1));
        match self.marks_of(fingerprint.hash).iter().find(|&&mark| can_share(mark, new)) {
            Some(&mark) => self.marks.set_kinds(mark, mark.kinds() | new.kinds()),
            None => self.marks.insert(new),
        }
    }

    fn remove_mark(&mut self, key: u64, Fingerprint { hash, kind }: Fingerprint) {
        let number = self.slots_by_key[&key];
        let is_own = |mark: &&Mark| mark.slot() == number % (1 << self.slot_bits) && has_kind(**mark, kind);
        let mark = *self.marks_of(hash).iter().find(is_own).expect("a named row has a mark");
        self.marks.set_kinds(mark, mark.kinds() & !kind);
        self.rows -= 1;
        self.slots[number].rows -= 1;
        if self.slots[number].rows == 0 {
            self.slots.remove(number);
            self.slots_by_key.remove(&key);
        }
    }

    /// Adds a named row of the chunk `key`.
    pub fn add(&mut self, key: u64, fingerprint @ Fingerprint { hash, kind }: Fingerprint) {
        self.add_mark(key, fingerprint);
        match kind {
            SUBMITTED => self.unfinished.insert(hash, key),
            FINAL => _ = self.unfinished.remove((hash, 0)..=(hash, key)),
            _ => {}
        }
    }

    /// Removes a named row of the chunk `key`.
    pub fn remove(&mut self, key: u64, fingerprint @ Fingerprint { hash, kind }: Fingerprint) {
        self.remove_mark(key, fingerprint);
        let submitted = Fingerprint { hash, kind: SUBMITTED };
        match kind {
            SUBMITTED => {
                // With the last such mark, the entries go that the other arm has added for another id.
                let is_last = self.chunks_with(submitted).next().is_none();
                let others = if is_last { u64::MAX >> HASH_BITS } else { 0 };
                self.unfinished.remove((hash & !others, 0)..=(hash | others, u64::MAX));
            }
            // The task is open again, as after a retry. Marks name its chunk, and perhaps others.
            FINAL => {
                let may_precede = |&start: &u64| start <= key || self.has_early_finals;
                for start in self.chunks_with(submitted).filter(may_precede).collect::<Vec<u64>>() {
                    self.unfinished.insert(hash, start);
                }
            }
            _ => {}
        }
    }

    /// Moves a named row from the chunk `from` to the chunk `to`.
    pub fn relocate(&mut self, fingerprint @ Fingerprint { hash, kind }: Fingerprint, from: u64, to: u64) {
        self.remove_mark(from, fingerprint);
        self.add_mark(to, fingerprint);
        if kind == SUBMITTED && self.unfinished.remove((hash, from)..=(hash, from)) {
            self.unfinished.insert(hash, to);
        }
    }

    /// Whether the task whose named `submitted` record is in the chunk `key` may lack a `final` record.
    pub fn may_be_open(&self, id: &str, key: u64) -> bool {
        self.unfinished.contains(hash_of(self.seed, id), key)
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
        let mut directory = TaskDirectory::new(0, None);
        let mut rows: Vec<(u64, Fingerprint)> = Vec::new();
        for _ in 0..3000 {
            let hash = hash_of(0, &dice.below(200).to_string());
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
    fn tasks_whose_marks_are_equal_finish_separately() {
        let mut directory = TaskDirectory::new(0, None);
        let record = |hash, kind| Fingerprint { hash, kind };
        directory.add(1, record(7, SUBMITTED));
        directory.add(2, record(8, SUBMITTED));
        directory.add(3, record(7, FINAL));
        assert_eq!(directory.unfinished.chunk_from(0), Some(2));
        directory.add(4, record(8, FINAL));
        assert_eq!(directory.unfinished.chunk_from(0), None);

        // The first task expires. Its marks cannot tell that chunk 2 has another id.
        directory.remove(1, record(7, SUBMITTED));
        directory.remove(3, record(7, FINAL));
        directory.remove(2, record(8, SUBMITTED));
        assert_eq!(directory.unfinished.bytes(), 0);
    }
}
