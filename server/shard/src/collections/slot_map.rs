//! A slot map: slots are reused, and a generation in each key detects stale keys.

use crate::budget::step_check;
use std::ops::{Index, IndexMut};

/// Identifies one value in a [`SlotMap`]. After removal it matches nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key {
    index: u32,
    generation: u32,
}

impl Key {
    /// Never valid, because generations start at 1.
    pub const NOTHING: Key = Key { index: u32::MAX, generation: 0 };

    /// The slot without its generation, valid only while the value exists.
    #[inline]
    pub fn index(self) -> u32 {
        self.index
    }
}

/// `N` slots with contiguous values.
#[derive(Debug)]
struct Chunk<T, const N: usize> {
    generations: [u32; N],
    used: u32,
    /// Boxed, because growing the map moves all chunks. Allocated only while a slot is in use.
    values: Option<Box<[Option<T>; N]>>,
}

/// Values are allocated `N` at a time, which helps prefetching when they are visited in insertion order. Use
/// 1 where there are many small maps.
#[derive(Debug)]
pub struct SlotMap<T, const N: usize = 1> {
    chunks: Vec<Chunk<T, N>>,
    /// A stack of free slots.
    free: Vec<u32>,
    /// The highest generation of any slot that shrinking removed.
    forgotten_uses: u32,
}

impl<T, const N: usize> Default for SlotMap<T, N> {
    fn default() -> SlotMap<T, N> {
        SlotMap { chunks: Vec::new(), free: Vec::new(), forgotten_uses: 0 }
    }
}

impl<T, const N: usize> SlotMap<T, N> {
    /// Memory per value at two-thirds occupancy.
    pub const BYTES: usize = size_of::<Option<T>>() + size_of::<Chunk<T, N>>() * 3 / 2 / N;

    pub fn insert(&mut self, value: T) -> Key {
        step_check::record(1);
        let index = self.free.pop().unwrap_or_else(|| {
            let end = u32::try_from(self.places() + N).expect("fewer than 2^32 slots");
            let first = end - N as u32;
            self.chunks.push(Chunk { generations: [self.forgotten_uses; N], used: 0, values: None });
            self.free.extend((first + 1..end).rev());
            first
        });
        let (chunk, slot) = (&mut self.chunks[index as usize / N], index as usize % N);
        let values = chunk.values.get_or_insert_with(|| Box::new([const { None }; N]));
        debug_assert!(values[slot].is_none(), "a free slot is occupied");
        values[slot] = Some(value);
        chunk.used += 1;
        // Skip generation 0 on wraparound.
        chunk.generations[slot] = chunk.generations[slot].wrapping_add(1).max(1);
        Key { index, generation: chunk.generations[slot] }
    }

    pub fn remove(&mut self, key: Key) -> Option<T> {
        step_check::record(1);
        let (chunk, slot) = (self.chunks.get_mut(key.index as usize / N)?, key.index as usize % N);
        let value = chunk.values.as_mut()?[slot].take_if(|_| chunk.generations[slot] == key.generation)?;
        chunk.used -= 1;
        if chunk.used == 0 {
            chunk.values = None;
        }
        debug_assert!(self.free.len() < self.places(), "the slot was already free");
        self.free.push(key.index);
        Some(value)
    }

    #[inline]
    pub fn get(&self, key: Key) -> Option<&T> {
        let (chunk, slot) = (self.chunks.get(key.index as usize / N)?, key.index as usize % N);
        chunk.values.as_ref()?[slot].as_ref().filter(|_| chunk.generations[slot] == key.generation)
    }

    #[inline]
    pub fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let (chunk, slot) = (self.chunks.get_mut(key.index as usize / N)?, key.index as usize % N);
        chunk.values.as_mut()?[slot].as_mut().filter(|_| chunk.generations[slot] == key.generation)
    }

    /// The current value in a slot, regardless of generation.
    #[inline]
    pub fn now_at(&self, index: u32) -> Option<&T> {
        self.chunks.get(index as usize / N)?.values.as_ref()?[index as usize % N].as_ref()
    }

    /// Looks up by slot, for callers that drop the index when the value is removed.
    #[inline]
    pub fn at(&self, index: u32) -> &T {
        self.now_at(index).expect("the slot is occupied")
    }

    #[inline]
    pub fn at_mut(&mut self, index: u32) -> &mut T {
        let values = self.chunks.get_mut(index as usize / N).and_then(|chunk| chunk.values.as_mut());
        let value = values.and_then(|values| values[index as usize % N].as_mut());
        value.expect("the slot is occupied")
    }

    /// The key of the current value in a slot.
    pub fn key_at(&self, index: u32) -> Key {
        debug_assert!(self.now_at(index).is_some(), "the slot is occupied");
        Key { index, generation: self.chunks[index as usize / N].generations[index as usize % N] }
    }

    /// Frees the trailing unused slots if they are the majority. May scan all slots.
    pub fn shrink(&mut self) {
        let count = self.chunks.iter().rposition(|chunk| chunk.used > 0).map_or(0, |last| last + 1);
        if count <= self.chunks.len() / 2 {
            let uses = self.chunks.drain(count..).flat_map(|chunk| chunk.generations);
            self.forgotten_uses = uses.fold(self.forgotten_uses, u32::max);
            self.chunks.shrink_to_fit();
            self.free.retain(|&index| (index as usize) < count * N);
            self.free.shrink_to_fit();
        }
    }

    /// Memory use, excluding the values.
    pub fn places_bytes(&self) -> usize {
        self.chunks.capacity() * (size_of::<Chunk<T, N>>() + N * size_of::<u32>())
    }

    pub fn places(&self) -> usize {
        self.chunks.len() * N
    }

    pub fn len(&self) -> usize {
        self.places() - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        self.part(0, usize::MAX).0
    }

    /// The values in `most` slots starting at `from`, and the next slot if there is one.
    pub fn part(&self, from: usize, most: usize) -> (impl Iterator<Item = (Key, &T)>, Option<usize>) {
        let end = from.saturating_add(most).min(self.places());
        let indices = (from..end).map(|index| index as u32);
        let values = indices.filter_map(|index| self.now_at(index).map(|value| (self.key_at(index), value)));
        (values, Some(end).filter(|&end| end < self.places()))
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let used: usize = self.iter().map(|_| 1).sum();
        assert_eq!(self.len(), used, "every vacant slot is listed as free");
        assert!(self.free.iter().all(|&index| self.now_at(index).is_none()));
        assert!(
            self.iter().all(|(key, _)| key.generation != Key::NOTHING.generation),
            "generation 0 is reserved"
        );
        for Chunk { used, values, .. } in &self.chunks {
            let there = values.as_ref().map(|values| values.iter().flatten().count() as u32);
            assert_eq!(there, Some(*used).filter(|&used| used > 0), "an empty chunk is freed");
        }
    }
}

/// Panics on a stale key.
impl<T, const N: usize> Index<Key> for SlotMap<T, N> {
    type Output = T;

    #[inline]
    fn index(&self, key: Key) -> &T {
        self.get(key).expect("the key is valid")
    }
}

impl<T, const N: usize> IndexMut<Key> for SlotMap<T, N> {
    #[inline]
    fn index_mut(&mut self, key: Key) -> &mut T {
        self.get_mut(key).expect("the key is valid")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_key_is_stale_after_removal() {
        let mut table = SlotMap::<_>::default();
        let first = table.insert("first");
        assert_eq!(table.remove(first), Some("first"));
        let second = table.insert("second");
        assert_eq!(second.index(), first.index(), "slots are reused");
        assert_eq!((table.get(first), table.get(Key::NOTHING)), (None, None));
        assert_eq!(table.get_mut(first), None);
        assert_eq!(table.remove(first), None);
        assert_eq!((table[second], *table.at(second.index()), table.len()), ("second", "second", 1));
        assert_eq!(table.key_at(second.index()), second);
    }

    proptest! {
        #[test]
        fn the_map_agrees_with_a_list_of_pairs(
            steps in prop::collection::vec((any::<bool>(), 0usize..8), 0..200),
        ) {
            let mut table = SlotMap::<_, 4>::default();
            let mut known: Vec<(Key, usize)> = Vec::new();
            let mut gone: Vec<Key> = Vec::new();
            for (number, (inserts, slot)) in steps.into_iter().enumerate() {
                if inserts || known.is_empty() {
                    known.push((table.insert(number), number));
                } else {
                    let (key, value) = known.swap_remove(slot % known.len());
                    prop_assert_eq!(table.remove(key), Some(value));
                    gone.push(key);
                    table.shrink();
                    prop_assert!(!table.is_empty() || table.places_bytes() == 0);
                }
                prop_assert_eq!(table.len(), known.len());
                prop_assert!(known.iter().all(|&(key, value)| table.get(key) == Some(&value)));
                prop_assert!(gone.iter().all(|&key| table.get(key).is_none()));
                prop_assert_eq!(table.iter().count(), known.len());
                table.check();
            }
        }
    }
}
