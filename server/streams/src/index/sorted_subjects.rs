//! A stream's subjects in order, so that a wildcard filter finds its few subjects without a scan of all.

use compact_str::CompactString;
use std::collections::BTreeMap;
use std::ops::Bound;

const ENTRY_BYTES: usize = 56;

#[derive(Debug, Default)]
pub struct SortedSubjects {
    numbers: BTreeMap<CompactString, u32>,
    /// While the index is built: the first subject number that it may lack.
    pub next: Option<u32>,
    pub bytes: usize,
}

impl SortedSubjects {
    pub fn unbuilt() -> SortedSubjects {
        SortedSubjects { next: Some(0), ..SortedSubjects::default() }
    }

    pub fn insert(&mut self, name: &str, number: u32) {
        if self.numbers.insert(name.into(), number).is_none() {
            self.bytes += ENTRY_BYTES + name.len();
        }
    }

    pub fn remove(&mut self, name: &str) {
        if self.numbers.remove(name).is_some() {
            self.bytes -= ENTRY_BYTES + name.len();
        }
    }

    pub fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a str, u32)> {
        let rest = self.numbers.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        rest.map(|(name, &number)| (name.as_str(), number))
            .take_while(move |(name, _)| name.starts_with(prefix))
    }
}
