//! An ordered map for keys that are mostly inserted and removed in ascending order, as pending messages are.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Index;

/// The unused entries that the queue may keep beyond a multiple of its length.
const SLACK: usize = 8;

#[derive(Clone, Debug)]
pub struct SequenceMap<T> {
    /// The entries that were out of order, and those before them. Their keys are below all of `recent`.
    older: BTreeMap<u64, T>,
    /// Entries in ascending order. A removed one leaves a hole, but never at either end.
    recent: VecDeque<(u64, Option<T>)>,
    holes: usize,
}

impl<T> Default for SequenceMap<T> {
    fn default() -> SequenceMap<T> {
        SequenceMap { older: BTreeMap::new(), recent: VecDeque::new(), holes: 0 }
    }
}

fn occupied<T>((key, value): &(u64, Option<T>)) -> Option<(u64, &T)> {
    Some((*key, value.as_ref()?))
}

fn copy_key<'a, T>((key, value): (&u64, &'a T)) -> (u64, &'a T) {
    (*key, value)
}

impl<T> SequenceMap<T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.older.len() + self.recent.len() - self.holes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.older.is_empty() && self.recent.is_empty()
    }

    /// Returns the value that the key had.
    #[inline]
    pub fn insert(&mut self, key: u64, value: T) -> Option<T> {
        if self.last().is_none_or(|(last, _)| last < key) {
            self.recent.push_back((key, Some(value)));
            return None;
        }
        match self.position(key) {
            Ok(position) => {
                let before = self.recent[position].1.replace(value);
                self.holes -= usize::from(before.is_none());
                before
            }
            Err(lower) => {
                for (key, value) in self.recent.drain(..lower) {
                    self.holes -= usize::from(value.is_none());
                    self.older.extend(value.map(|value| (key, value)));
                }
                self.tidy();
                self.older.insert(key, value)
            }
        }
    }

    #[inline]
    pub fn remove(&mut self, key: u64) -> Option<T> {
        let Ok(position) = self.position(key) else { return self.older.remove(&key) };
        let value = self.recent[position].1.take()?;
        self.holes += 1;
        self.tidy();
        Some(value)
    }

    /// Removes the holes at the ends, and all others once they are the majority.
    #[inline]
    fn tidy(&mut self) {
        while self.recent.front().is_some_and(|(_, value)| value.is_none()) {
            self.recent.pop_front();
            self.holes -= 1;
        }
        while self.holes > 0 && self.recent.back().is_some_and(|(_, value)| value.is_none()) {
            self.recent.pop_back();
            self.holes -= 1;
        }
        if 2 * self.holes > self.recent.len() + SLACK {
            self.recent.retain(|(_, value)| value.is_some());
            self.holes = 0;
        }
        if self.recent.capacity() > 4 * self.recent.len() + SLACK {
            self.recent.shrink_to(2 * self.recent.len());
        }
    }

    /// The position of a key in `recent`, or else the number of lower keys there.
    #[inline]
    fn position(&self, key: u64) -> Result<usize, usize> {
        let distance = self.recent.front().and_then(|&(first, _)| key.checked_sub(first)).ok_or(0usize)?;
        match self.recent.get(distance as usize) {
            Some(&(found, _)) if found == key => Ok(distance as usize),
            _ => self.recent.binary_search_by_key(&key, |&(key, _)| key),
        }
    }

    #[inline]
    pub fn get(&self, key: &u64) -> Option<&T> {
        match self.position(*key) {
            Ok(position) => self.recent[position].1.as_ref(),
            Err(_) => self.older.get(key),
        }
    }

    pub fn contains_key(&self, key: &u64) -> bool {
        self.get(key).is_some()
    }

    #[inline]
    pub fn first(&self) -> Option<(u64, &T)> {
        self.older.first_key_value().map(copy_key).or_else(|| occupied(self.recent.front()?))
    }

    #[inline]
    pub fn last(&self) -> Option<(u64, &T)> {
        self.recent.back().and_then(occupied).or_else(|| self.older.last_key_value().map(copy_key))
    }

    /// The entries from `start` on, in ascending order.
    pub fn iter_from(&self, start: u64) -> impl Iterator<Item = (u64, &T)> {
        let (Ok(position) | Err(position)) = self.position(start);
        self.older.range(start..).map(copy_key).chain(self.recent.range(position..).filter_map(occupied))
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        self.iter_from(0)
    }

    pub fn keys(&self) -> impl Iterator<Item = u64> {
        self.iter().map(|(key, _)| key)
    }
}

impl<T> Index<&u64> for SequenceMap<T> {
    type Output = T;

    fn index(&self, key: &u64) -> &T {
        self.get(key).expect("the map has the key")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::Dice;

    #[test]
    fn the_map_behaves_like_a_btree_map() {
        for seed in 0..100 {
            let mut dice = Dice(seed);
            let (mut map, mut model) = (SequenceMap::default(), BTreeMap::new());
            let mut end: u64 = 1;
            for value in 0..1000 {
                let any = dice.below(end as usize) as u64;
                let recent = end.saturating_sub(dice.below(40) as u64);
                let first = model.keys().nth(seed as usize % 2).copied().unwrap_or(0);
                match dice.below(if value % 200 < 100 { 40 } else { 90 }) {
                    0 if seed % 3 == 0 => assert_eq!(map.insert(any, value), model.insert(any, value)),
                    1 if seed % 5 < 2 => assert_eq!(map.insert(recent, value), model.insert(recent, value)),
                    0..28 => {
                        end += 1 + u64::from(dice.one_in(8));
                        assert_eq!(map.insert(end, value), model.insert(end, value));
                    }
                    choice => {
                        let key = [any, recent, first, first][choice % 4];
                        assert_eq!(map.remove(key), model.remove(&key));
                    }
                }
                assert_eq!((map.len(), map.is_empty()), (model.len(), model.is_empty()));
                assert_eq!(map.get(&recent), model.get(&recent));
                assert_eq!(map.first(), model.first_key_value().map(copy_key));
                assert_eq!(map.last(), model.last_key_value().map(copy_key));
                assert!(map.iter_from(any).eq(model.range(any..).map(copy_key)), "seed {seed}");
                assert!(map.recent.capacity() <= 8 * map.len() + 5 * SLACK, "memory follows the length");
            }
        }
    }
}
