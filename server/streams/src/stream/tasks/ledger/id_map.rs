//! A map by the ids of tasks. Like the window of duplicates, it keeps a keyed hash of 128 bits instead of
//! each id.

use std::collections::BTreeMap;

use twox_hash::XxHash3_64;

#[derive(Debug)]
pub struct IdMap<V> {
    seed: u64,
    entries: BTreeMap<u128, V>,
}

impl<V> Default for IdMap<V> {
    fn default() -> Self {
        IdMap::new(0)
    }
}

impl<V> IdMap<V> {
    pub fn new(seed: u64) -> Self {
        IdMap { seed, entries: BTreeMap::new() }
    }

    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn get(&self, id: &str) -> Option<&V> {
        self.entries.get(&self.hash(id))
    }

    pub fn contains_key(&self, id: &str) -> bool {
        self.get(id).is_some()
    }

    pub fn insert(&mut self, id: &str, value: V) -> Option<V> {
        self.entries.insert(self.hash(id), value)
    }

    pub fn remove(&mut self, id: &str) -> Option<V> {
        self.entries.remove(&self.hash(id))
    }

    pub fn hash(&self, id: &str) -> u128 {
        let half = |seed: u64| u128::from(XxHash3_64::oneshot_with_seed(seed, id.as_bytes()));
        half(self.seed) << 64 | half(!self.seed.rotate_left(17))
    }
}
