//! The subjects that have messages. Index pages refer to them by number.

use super::occurrences::Occurrences;
use super::sequences::{bit, first_bit};
use super::table::{ENTRY_BYTES, Table};
use compact_str::CompactString;
use twox_hash::XxHash3_64;

pub const GROUP: usize = 1024;

#[derive(Debug, Default)]
pub struct Subject {
    pub name: CompactString,
    pub occurrences: Occurrences,
}

impl Subject {
    fn heap_bytes(&self) -> usize {
        self.occurrences.heap_bytes() + if self.name.is_heap_allocated() { self.name.capacity() } else { 0 }
    }
}

#[derive(Debug, Default)]
pub struct Subjects {
    seed: u64,
    /// By number, in groups so that growing moves little.
    groups: Vec<Vec<Subject>>,
    numbers: u32,
    /// The subject that was last added to.
    last: u32,
    free: Vec<u32>,
    table: Table,
    heap_bytes: usize,
    /// A bit per number that changed since a checkpoint saved it.
    unsaved: Vec<u64>,
    /// All subjects that checkpoints have saved were removed since.
    pub was_cleared: bool,
}

impl Subjects {
    pub fn new(seed: u64) -> Subjects {
        Subjects { seed, ..Subjects::default() }
    }

    pub fn count(&self) -> usize {
        self.table.count()
    }

    /// All numbers are below this. Unused numbers have no occurrences.
    pub fn numbers(&self) -> u32 {
        self.numbers
    }

    pub fn bytes(&self) -> usize {
        self.numbers as usize * size_of::<Subject>()
            + self.count() * ENTRY_BYTES
            + self.free.capacity() * 4
            + self.heap_bytes
    }

    pub fn at(&self, number: u32) -> &Subject {
        &self.groups[number as usize / GROUP][number as usize % GROUP]
    }

    fn hash(&self, name: &str) -> u32 {
        XxHash3_64::oneshot_with_seed(self.seed, name.as_bytes()) as u32
    }

    pub fn number(&self, name: &str) -> Option<u32> {
        self.table.find(self.hash(name), |number| self.at(number).name == name)
    }

    pub fn change<R>(&mut self, number: u32, change: impl FnOnce(&mut Subject) -> R) -> R {
        let subject = &mut self.groups[number as usize / GROUP][number as usize % GROUP];
        self.unsaved[number as usize / 64] |= bit(number.into());
        self.heap_bytes -= subject.heap_bytes();
        let result = change(subject);
        self.heap_bytes += subject.heap_bytes();
        result
    }

    /// Returns the number of a subject, which is created if necessary.
    pub fn intern(&mut self, name: &str) -> u32 {
        if self.last >= self.numbers || self.at(self.last).name != name || name.is_empty() {
            self.last = self.number(name).unwrap_or_else(|| {
                let number = self.free.pop().unwrap_or(self.numbers);
                self.set(number, Subject { name: name.into(), occurrences: Occurrences::None });
                self.table.insert(self.hash(name), number);
                number
            });
        }
        self.last
    }

    /// Stores a subject without making it findable by name. See [`Subjects::reindex`].
    pub fn set(&mut self, number: u32, subject: Subject) {
        for new in self.numbers as usize..=number as usize {
            // Only the first group grows gradually: most streams have few subjects.
            self.groups.resize_with(new / GROUP + 1, || Vec::with_capacity(GROUP.min(new)));
            self.groups[new / GROUP].push(Subject::default());
            self.unsaved.resize(new / 64 + 1, 0);
            self.numbers += 1;
        }
        self.change(number, |old| *old = subject);
    }

    /// Rebuilds the lookup by name during recovery.
    pub fn reindex(&mut self, seed: u64) {
        (self.seed, self.table, self.free) = (seed, Table::default(), Vec::new());
        for number in (0..self.numbers).rev() {
            if self.at(number).occurrences.count() > 0 {
                self.table.insert(self.hash(&self.at(number).name), number);
            } else {
                self.change(number, std::mem::take);
                self.free.push(number);
            }
        }
        self.unsaved.fill(0);
    }

    pub fn remove(&mut self, number: u32, sequence: u64) {
        self.change(number, |subject| subject.occurrences.remove(sequence));
        if self.at(number).occurrences.count() == 0 {
            let subject = self.change(number, std::mem::take);
            self.table.remove(self.hash(&subject.name), number);
            self.free.push(number);
        }
        if self.count() == 0 && self.groups.len() > 1 {
            self.clear();
        }
    }

    /// Removes all subjects, and returns them so that the caller can free them gradually.
    pub fn clear(&mut self) -> Vec<Vec<Subject>> {
        std::mem::replace(self, Subjects { was_cleared: true, ..Subjects::new(self.seed) }).groups
    }

    pub fn mark_all_unsaved(&mut self) {
        self.unsaved.fill(u64::MAX);
    }

    /// Marks the first unsaved number from `from` on as saved, and returns it.
    pub fn pop_unsaved(&mut self, from: u32) -> Option<u32> {
        let mut words = u64::from(from / 64)..self.unsaved.len() as u64;
        let number = words.find_map(|word| first_bit(word, self.unsaved[word as usize], from.into()))?;
        self.unsaved[number as usize / 64] &= !bit(number);
        Some(number as u32).filter(|&number| number < self.numbers)
    }
}
