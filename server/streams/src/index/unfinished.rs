//! The tasks that may lack a `final` record, each with the chunk of its `submitted` record. A new leader
//! reads only these chunks.
//!
//! A task is identified by all 64 bits of the keyed hash of its id, and a chunk by its key. The set
//! therefore stays exact when marks, which have fewer bits of both, become ambiguous.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

#[derive(Debug, Default)]
pub struct Unfinished {
    /// The hash of each task's id, and the key of its chunk.
    tasks: BTreeSet<(u64, u64)>,
    /// The number of tasks, by the key of their chunk.
    counts: BTreeMap<u64, u32>,
}

impl Unfinished {
    pub fn bytes(&self) -> usize {
        32 * (self.tasks.len() + self.counts.len())
    }

    pub fn insert(&mut self, hash: u64, key: u64) {
        if self.tasks.insert((hash, key)) {
            *self.counts.entry(key).or_default() += 1;
        }
    }

    pub fn contains(&self, hash: u64, key: u64) -> bool {
        self.tasks.contains(&(hash, key))
    }

    /// Removes the tasks in a range of hashes and keys. Returns whether there was one.
    pub fn remove(&mut self, range: RangeInclusive<(u64, u64)>) -> bool {
        let mut has_removed = false;
        for (_, key) in self.tasks.extract_if(range, |_| true) {
            has_removed = true;
            match self.counts.get_mut(&key) {
                Some(count @ 2..) => *count -= 1,
                _ => _ = self.counts.remove(&key),
            }
        }
        has_removed
    }

    /// The first key at or after `key` of a chunk with such tasks. That chunk may no longer exist.
    pub fn chunk_from(&self, key: u64) -> Option<u64> {
        self.counts.range(key..).next().map(|(&key, _)| key)
    }

    /// Frees one part of a set that is no longer searched. Returns whether there was one.
    pub fn free_part(&mut self) -> bool {
        let has_part = self.bytes() > 0;
        self.counts.pop_first();
        for _ in 0..4 {
            self.tasks.pop_first();
        }
        has_part
    }
}
