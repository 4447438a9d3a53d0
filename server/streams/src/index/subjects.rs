//! The subjects that have messages, each with a number and the sequences of those.

use super::sequences::Sequences;
use super::table::{ENTRY_BYTES, Table};
use compact_str::CompactString;
use twox_hash::XxHash3_64;

const PAGE: usize = 1024;

#[derive(Debug, Default)]
pub struct Subject {
    pub name: CompactString,
    pub sequences: Sequences,
}

impl Subject {
    fn heap_bytes(&self) -> usize {
        self.sequences.heap_bytes() + if self.name.is_heap_allocated() { self.name.capacity() } else { 0 }
    }
}

#[derive(Debug, Default)]
pub struct Subjects {
    seed: u64,
    /// By number, in pages that do not move.
    pages: Vec<Vec<Subject>>,
    numbers: u32,
    /// The one that was last added to.
    last: u32,
    free: Vec<u32>,
    table: Table,
    heap_bytes: usize,
}

impl Subjects {
    pub fn new(seed: u64) -> Subjects {
        Subjects { seed, ..Subjects::default() }
    }

    pub fn count(&self) -> usize {
        self.table.count()
    }

    /// All numbers are below this; those of no subject have no sequences.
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
        &self.pages[number as usize / PAGE][number as usize % PAGE]
    }

    fn hash(&self, name: &str) -> u32 {
        XxHash3_64::oneshot_with_seed(self.seed, name.as_bytes()) as u32
    }

    fn number(&self, name: &str) -> Option<u32> {
        self.table.find(self.hash(name), |number| self.at(number).name == name)
    }

    pub fn sequences(&self, name: &str) -> &Sequences {
        self.number(name).map_or(&Sequences::None, |number| &self.at(number).sequences)
    }

    fn change<R>(&mut self, number: u32, change: impl FnOnce(&mut Subject) -> R) -> R {
        let subject = &mut self.pages[number as usize / PAGE][number as usize % PAGE];
        self.heap_bytes -= subject.heap_bytes();
        let result = change(subject);
        self.heap_bytes += subject.heap_bytes();
        result
    }

    /// Returns the subject's number.
    pub fn add(&mut self, name: &str, sequence: u64) -> u32 {
        let is_same = self.last < self.numbers && self.at(self.last).name == name;
        let number = if is_same { self.last } else { self.number(name).unwrap_or_else(|| self.make(name)) };
        self.last = number;
        self.change(number, |subject| subject.sequences.insert(sequence));
        number
    }

    fn make(&mut self, name: &str) -> u32 {
        let number = self.free.pop().unwrap_or(self.numbers);
        if number == self.numbers {
            // Only the first grows: most streams have few subjects.
            self.pages
                .resize_with(number as usize / PAGE + 1, || Vec::with_capacity(PAGE.min(number as usize)));
            self.pages[number as usize / PAGE].push(Subject::default());
            self.numbers += 1;
        }
        self.change(number, |subject| subject.name = name.into());
        self.table.insert(self.hash(name), number);
        number
    }

    pub fn remove(&mut self, number: u32, sequence: u64) {
        let was_there = self.change(number, |subject| subject.sequences.remove(sequence));
        assert!(was_there, "a message is listed with its subject");
        if self.at(number).sequences.count() == 0 {
            let subject = self.change(number, std::mem::take);
            self.table.remove(self.hash(&subject.name), number);
            self.free.push(number);
        }
        if self.count() == 0 && self.pages.len() > 1 {
            *self = Subjects::new(self.seed);
        }
    }

    /// Frees a part of a table that is not used any more. Returns whether there was one.
    pub fn dismantle(&mut self) -> bool {
        self.pages.pop().is_some()
    }
}
