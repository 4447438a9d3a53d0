//! Interns the subjects that have messages in a stream. Index pages refer to subjects by number.

use super::occurrences::Occurrences;
use super::page::Page;
use super::sequences::{bit, first_bit};
use super::sorted_subjects::SortedSubjects;
use super::table::{ENTRY_BYTES, Table};
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use compact_str::CompactString;
use ringbolt_protocol::swar;
use std::cell::Cell;
use std::task::{Poll, ready};
use twox_hash::XxHash3_64;

/// The number of subjects per allocation.
pub const GROUP_LENGTH: usize = 1024;
/// The subjects are sorted once wildcard filters have been compared with this many names in vain.
const MISSES_MAX: u32 = 1024;
/// A match makes up for this many misses, so a filter that matches much of a stream has nothing sorted.
const MISSES_PER_MATCH: u32 = 16;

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
    /// The key of the hash of names.
    seed: u64,
    /// The subjects by number, in groups so that growing copies little.
    groups: Vec<Vec<Subject>>,
    /// All subject numbers are below this.
    numbers: u32,
    /// The number that [`Subjects::intern`] returned last.
    last: u32,
    /// Unused numbers below `numbers`.
    free: Vec<u32>,
    /// Subject numbers by the hash of the name.
    table: Table,
    /// Set by [`Subjects::sort`].
    sorted: Option<Box<SortedSubjects>>,
    /// See [`MISSES_MAX`].
    misses: Cell<u32>,
    /// The memory that the subjects own outside `groups`.
    heap_bytes: usize,
    /// A bit per number that changed since a checkpoint saved it.
    unsaved: Vec<u64>,
    /// All subjects that checkpoints have saved were removed since.
    pub was_cleared: bool,
}

fn subject_at(groups: &[Vec<Subject>], number: u32) -> &Subject {
    &groups[number as usize / GROUP_LENGTH][number as usize % GROUP_LENGTH]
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

    /// The approximate memory used.
    pub fn bytes(&self) -> usize {
        self.numbers as usize * size_of::<Subject>()
            + self.count() * ENTRY_BYTES
            + self.free.capacity() * 4
            + self.heap_bytes
            + self.sorted.as_ref().map_or(0, |sorted| sorted.bytes())
    }

    /// Whether a filter matches a name that a scan has come to. Many misses ask for the sorted index.
    #[inline]
    pub fn compare(&self, filter: &Filter, name: &str) -> bool {
        let matches = filter.matches(name);
        let misses = self.misses.get();
        if misses < MISSES_MAX && !filter.wildcards.is_empty() {
            self.misses.set(if matches { misses.saturating_sub(MISSES_PER_MATCH) } else { misses + 1 });
        }
        matches
    }

    /// Whether searches have asked for the sorted index, and it is not complete.
    pub fn wants_sorting(&self) -> bool {
        self.misses.get() == MISSES_MAX && !self.is_sorted()
    }

    pub fn is_sorted(&self) -> bool {
        self.sorted.as_ref().is_some_and(|sorted| sorted.is_complete())
    }

    /// Builds the sorted index, which is kept up to date from then on.
    pub fn sort(&mut self, budget: &mut Budget) -> Poll<()> {
        let Subjects { sorted, groups, numbers, .. } = self;
        let sorted = sorted.get_or_insert_with(|| Box::new(SortedSubjects::new(*numbers)));
        while !sorted.is_complete() {
            ready!(budget.take(1));
            if let Some(number) = sorted.pop_unsorted()
                && subject_at(groups, number).occurrences.count() > 0
            {
                budget.charge(12 + subject_at(groups, number).name.len() / 16);
                sorted.insert(number, &|number| &subject_at(groups, number).name);
            }
        }
        Poll::Ready(())
    }

    /// The numbers and names of the subjects from `name` on, in order. Requires [`Subjects::is_sorted`].
    pub fn sorted_from<'a>(&'a self, name: &str) -> impl Iterator<Item = (u32, &'a str)> + use<'a> {
        let name_of = move |number| self.at(number).name.as_str();
        let sorted = self.sorted.as_ref().expect("subjects stay sorted");
        sorted.at_least(name, &name_of).map(move |number| (number, name_of(number)))
    }

    /// Asserts that the sorted index agrees with the table.
    pub fn check(&self) {
        if let Some(sorted) = &self.sorted {
            let used = (0..self.numbers).filter(|&number| self.at(number).occurrences.count() > 0);
            sorted.check(used, &|number| &self.at(number).name);
        }
    }

    pub fn at(&self, number: u32) -> &Subject {
        subject_at(&self.groups, number)
    }

    /// The name of a subject. `None` for [`super::page::NAMED`], which is beyond all groups.
    #[inline]
    pub fn name(&self, number: u32) -> Option<&str> {
        Some(&self.groups.get(number as usize / GROUP_LENGTH)?[number as usize % GROUP_LENGTH].name)
    }

    /// The subject of a live row.
    #[inline(always)]
    pub fn name_of<'a>(&'a self, page: &'a Page, row: usize) -> &'a str {
        self.name(page.subject(row)).or_else(|| page.name(row)).expect("a row has a number or a name")
    }

    fn hash(&self, name: &str) -> u32 {
        XxHash3_64::oneshot_with_seed(self.seed, name.as_bytes()) as u32
    }

    pub fn number(&self, name: &str) -> Option<u32> {
        self.table.find(self.hash(name), |number| self.is_named(number, name))
    }

    /// Changes a subject, and marks it as unsaved.
    #[inline(always)]
    pub fn change<R>(&mut self, number: u32, change: impl FnOnce(&mut Subject) -> R) -> R {
        let subject = &mut self.groups[number as usize / GROUP_LENGTH][number as usize % GROUP_LENGTH];
        self.unsaved[number as usize / 64] |= bit(number.into());
        self.heap_bytes -= subject.heap_bytes();
        let result = change(subject);
        self.heap_bytes += subject.heap_bytes();
        result
    }

    /// Returns the number of a subject, which is created if necessary.
    #[inline]
    pub fn intern(&mut self, name: &str) -> u32 {
        // An unused number has an empty name, so an empty name is always looked up.
        let is_cached = self.last < self.numbers && self.is_named(self.last, name) && !name.is_empty();
        if !is_cached {
            self.last = self.number(name).unwrap_or_else(|| self.add(name));
        }
        self.last
    }

    #[inline(never)]
    fn add(&mut self, name: &str) -> u32 {
        let number = self.free.pop().unwrap_or(self.numbers);
        self.set(number, Subject { name: name.into(), occurrences: Occurrences::None });
        self.table.insert(self.hash(name), number);
        if let Some(sorted) = &mut self.sorted {
            sorted.insert(number, &|number| &subject_at(&self.groups, number).name);
        }
        number
    }

    #[inline]
    fn is_named(&self, number: u32, name: &str) -> bool {
        swar::same(self.at(number).name.as_bytes(), name.as_bytes())
    }

    /// Stores a subject without making it findable by name. See [`Subjects::reindex`].
    pub fn set(&mut self, number: u32, subject: Subject) {
        for new in self.numbers as usize..=number as usize {
            // Only the first group grows gradually: most streams have few subjects.
            self.groups.resize_with(new / GROUP_LENGTH + 1, || Vec::with_capacity(GROUP_LENGTH.min(new)));
            self.groups[new / GROUP_LENGTH].push(Subject::default());
            self.unsaved.resize(new / 64 + 1, 0);
            self.numbers += 1;
        }
        self.change(number, |old| *old = subject);
    }

    /// Rebuilds the lookup by name during recovery.
    pub fn reindex(&mut self, seed: u64) {
        self.seed = seed;
        self.table = Table::default();
        self.sorted = None;
        self.free = Vec::new();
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

    /// Removes a message from its subject. The subject's number is freed with its last message.
    #[inline(always)]
    pub fn remove(&mut self, number: u32, sequence: u64) {
        self.change(number, |subject| subject.occurrences.remove(sequence));
        if self.at(number).occurrences.count() == 0 {
            let subject = self.change(number, std::mem::take);
            self.table.remove(self.hash(&subject.name), number);
            if let Some(sorted) = &mut self.sorted {
                sorted.remove(number, &subject.name);
            }
            self.free.push(number);
        }
        if self.count() == 0 && self.groups.len() > 1 {
            self.clear();
        }
    }

    /// Removes all subjects, and returns them so that the caller can free them gradually.
    pub fn clear(&mut self) -> Vec<Vec<Subject>> {
        // Walks by name continue in the empty index.
        let sorted = self.sorted.is_some().then(|| Box::new(SortedSubjects::new(0)));
        std::mem::replace(self, Subjects { was_cleared: true, sorted, ..Subjects::new(self.seed) }).groups
    }

    pub fn mark_all_unsaved(&mut self) {
        self.unsaved.fill(u64::MAX);
    }

    /// Marks the first unsaved number at or after `from` as saved, and returns it.
    pub fn pop_unsaved(&mut self, from: u32) -> Option<u32> {
        let mut words = u64::from(from / 64)..self.unsaved.len() as u64;
        let number = words.find_map(|word| first_bit(word, self.unsaved[word as usize], from.into()))?;
        self.unsaved[number as usize / 64] &= !bit(number);
        Some(number as u32).filter(|&number| number < self.numbers)
    }
}
