//! Hash tables split into segments, because rehashing one large table would stall the shard.

use foldhash::fast::FixedState;
use hashbrown::hash_table::{Entry, HashTable};
use hashbrown::{Equivalent, HashMap};
use std::collections::VecDeque;
use std::hash::{BuildHasher, Hash};

/// A power of two.
const SEGMENTS: usize = 64;

/// Selects the segment from the middle bits of a hash. The segment itself uses the low and high bits.
const SEGMENT_SHIFT: u32 = 40;

/// A segment with this few buckets is not worth shrinking.
const SMALL_BUCKETS: usize = 64;

/// Raw segments, for callers that hash their own keys.
#[derive(Debug)]
pub struct SegmentedTable<T>(Box<[HashTable<T>; SEGMENTS]>);

impl<T> Default for SegmentedTable<T> {
    fn default() -> SegmentedTable<T> {
        SegmentedTable(Box::new(std::array::from_fn(|_| HashTable::new())))
    }
}

impl<T> SegmentedTable<T> {
    #[inline]
    pub fn of(&self, hash: u64) -> &HashTable<T> {
        &self.0[segment_of(hash)]
    }

    #[inline]
    pub fn of_mut(&mut self, hash: u64) -> &mut HashTable<T> {
        &mut self.0[segment_of(hash)]
    }

    /// Recounts the entries.
    pub fn count(&self) -> usize {
        self.0.iter().map(HashTable::len).sum()
    }
}

/// Shrinks a nearly empty segment. The cost is amortised over the removals since it grew.
#[inline]
pub fn shrink<T>(segment: &mut HashTable<T>, hasher: impl Fn(&T) -> u64) {
    if segment.num_buckets() > SMALL_BUCKETS && segment.len() < segment.num_buckets() / 16 {
        segment.shrink_to(2 * segment.len(), hasher);
    }
}

/// Shrinks a sparse map, so that each of many maps uses memory in proportion to its entries.
pub fn shrink_map<K: Hash + Eq, V>(map: &mut HashMap<K, V, FixedState>) {
    if map.allocation_size() > (4 * map.len() + 8) * (size_of::<(K, V)>() + 1) {
        map.shrink_to(map.len() + map.len() / 2);
    }
}

/// Shrinks a queue that is accounted for by length and may never become empty.
#[inline]
pub fn shrink_queue<T>(queue: &mut VecDeque<T>) {
    const KEPT_MIN: usize = 8;
    if queue.capacity() > 3 * queue.len() + 2 * KEPT_MIN {
        queue.shrink_to(queue.len() + queue.len() / 2 + KEPT_MIN);
    }
}

#[inline]
fn segment_of(hash: u64) -> usize {
    (hash >> SEGMENT_SHIFT) as usize % SEGMENTS
}

/// The segments of a [`SegmentedMap`]. The fullest holds as much as one of [`SEGMENTS`] even ones.
const UNEVEN_SEGMENTS: usize = 96;

/// Spreads hashes unevenly, by up to 2:1, because even segments would all grow at once. Squares a number
/// between 1 and 2, with 32 segments per unit of the result.
#[inline]
fn uneven_segment_of(hash: u64) -> usize {
    let number = usize::from((hash >> SEGMENT_SHIFT) as u16) + (1 << 16);
    ((number * number) >> 27) - 32
}

#[derive(Debug)]
pub struct SegmentedMap<K, V> {
    tables: Box<[HashTable<(K, V)>; UNEVEN_SEGMENTS]>,
    state: FixedState,
    count: usize,
}

impl<K: Eq + Hash, V> SegmentedMap<K, V> {
    pub fn new(state: FixedState) -> SegmentedMap<K, V> {
        SegmentedMap { tables: Box::new(std::array::from_fn(|_| HashTable::new())), state, count: 0 }
    }

    #[inline]
    pub fn get<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        let hash = self.state.hash_one(key);
        let found = self.tables[uneven_segment_of(hash)].find(hash, |(own, _)| key.equivalent(own));
        found.map(|(_, value)| value)
    }

    #[inline]
    pub fn get_mut<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        let hash = self.state.hash_one(key);
        let found = self.tables[uneven_segment_of(hash)].find_mut(hash, |(own, _)| key.equivalent(own));
        found.map(|(_, value)| value)
    }

    pub fn contains_key<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> bool {
        self.get(key).is_some()
    }

    /// Returns the previous value.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let SegmentedMap { tables, state, count } = self;
        let hash = state.hash_one(&key);
        let is_same = |(own, _): &(K, V)| *own == key;
        match tables[uneven_segment_of(hash)].entry(hash, is_same, |(own, _)| state.hash_one(own)) {
            Entry::Occupied(mut own) => Some(std::mem::replace(&mut own.get_mut().1, value)),
            Entry::Vacant(place) => {
                place.insert((key, value));
                *count += 1;
                None
            }
        }
    }

    pub fn remove<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let hash = self.state.hash_one(key);
        let segment = &mut self.tables[uneven_segment_of(hash)];
        let ((_, value), _) = segment.find_entry(hash, |(own, _)| key.equivalent(own)).ok()?.remove();
        shrink(segment, |(own, _)| self.state.hash_one(own));
        self.count -= 1;
        Some(value)
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        let tables = if self.is_empty() { &[] } else { &self.tables[..] };
        tables.iter().filter(|table| !table.is_empty()).flatten().map(|(key, value)| (key, value))
    }

    pub fn keys(&self) -> impl Iterator<Item = &K> {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }
}

/// Iterates in arbitrary order, without scanning the remaining entries.
impl<K, V> IntoIterator for SegmentedMap<K, V> {
    type Item = (K, V);
    type IntoIter = std::iter::Flatten<std::array::IntoIter<HashTable<(K, V)>, UNEVEN_SEGMENTS>>;

    fn into_iter(self) -> Self::IntoIter {
        (*self.tables).into_iter().flatten()
    }
}

/// The capacity of a table with 2048 buckets, which is still quick to rehash.
const FIRST_MAX: usize = 1792;

/// A map that is usually small. Only entries beyond [`FIRST_MAX`] go into a segmented map.
#[derive(Debug)]
pub struct SpillMap<K, V> {
    first: HashMap<K, V, FixedState>,
    more: Option<Box<SegmentedMap<K, V>>>,
}

impl<K: Eq + Hash, V> SpillMap<K, V> {
    pub fn new(state: FixedState) -> SpillMap<K, V> {
        SpillMap { first: HashMap::with_hasher(state), more: None }
    }

    pub fn get<Q: Hash + Equivalent<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        self.first.get(key).or_else(|| self.more.as_ref()?.get(key))
    }

    /// Adds a key that is not present.
    pub fn add(&mut self, key: K, value: V) {
        debug_assert!(self.get(&key).is_none(), "duplicate key");
        if self.first.len() < FIRST_MAX {
            self.first.insert(key, value);
        } else {
            let parts = || Box::new(SegmentedMap::new(self.first.hasher().clone()));
            self.more.get_or_insert_with(parts).insert(key, value);
        }
    }

    pub fn remove<Q: Hash + Equivalent<K> + ?Sized>(&mut self, key: &Q) -> Option<V> {
        let value = self.first.remove(key).or_else(|| self.more.as_mut()?.remove(key));
        if self.count() < FIRST_MAX / 4 {
            self.shrink();
        }
        value
    }

    /// Returns memory after most entries were removed.
    fn shrink(&mut self) {
        if let Some(more) = self.more.take() {
            self.first.extend(*more);
        }
        shrink_map(&mut self.first);
    }

    pub fn count(&self) -> usize {
        self.first.len() + self.more.as_ref().map_or(0, |more| more.len())
    }

    pub fn values(&self) -> impl Iterator<Item = &V> {
        self.first.values().chain(self.more.iter().flat_map(|more| more.values()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spilled_entries_are_found_and_the_first_table_stops_growing() {
        let mut table = SpillMap::new(FixedState::with_seed(7));
        (0..10_000u64).for_each(|number| table.add(number, number));
        assert_eq!((table.count(), table.first.capacity()), (10_000, FIRST_MAX));
        assert!((0..10_000).step_by(2).all(|number| table.remove(&number) == Some(number)));
        assert!((0..10_000).all(|number| table.get(&number) == (number % 2 == 1).then_some(&number)));
        assert_eq!((table.count(), table.values().sum::<u64>()), (5000, 5000 * 5000));
        assert!((1..10_000).step_by(2).all(|number| table.remove(&number) == Some(number)));
        assert!(table.more.is_none() && table.first.capacity() < 8, "the map has shrunk");
    }

    #[test]
    fn growing_moves_only_a_fraction_of_the_entries() {
        let mut parts = SegmentedMap::new(FixedState::with_seed(7));
        for number in 0..100_000u64 {
            let before: Vec<usize> = parts.tables.iter().map(HashTable::capacity).collect();
            assert_eq!(parts.insert(number, number), None);
            let grown =
                parts.tables.iter().zip(before).filter(|(segment, before)| segment.capacity() != *before);
            let moved: usize = grown.map(|(segment, _)| segment.len()).sum();
            assert!(moved <= 2 * (number as usize / SEGMENTS) + 64, "{moved} of {number}");
        }
        assert_eq!((parts.len(), parts.keys().count()), (100_000, 100_000));
        assert!((0..100_000).all(|number| parts.get(&number) == Some(&number)));
        assert!((0..100_000).all(|number| parts.remove(&number) == Some(number)) && parts.is_empty());
        assert!(
            parts.tables.iter().all(|segment| segment.num_buckets() <= SMALL_BUCKETS),
            "the map has shrunk"
        );
        assert!(parts.remove(&1).is_none() && parts.get(&1).is_none());
    }

    #[test]
    fn segments_grow_at_different_times() {
        const AT_ONCE: u64 = 4000;
        let mut parts = SegmentedMap::new(FixedState::with_seed(7));
        for first in (0..300_000).step_by(AT_ONCE as usize) {
            let before: Vec<usize> = parts.tables.iter().map(HashTable::capacity).collect();
            (first..first + AT_ONCE).for_each(|number| assert_eq!(parts.insert(number, ()), None));
            let grown =
                parts.tables.iter().zip(before).filter(|(segment, before)| segment.capacity() != *before);
            let moved: usize = grown.map(|(_, before)| before).sum();
            assert!(moved as u64 <= 6 * AT_ONCE, "{moved} behind the first {first}");
        }
    }
}
