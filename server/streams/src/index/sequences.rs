//! An ordered set of sequences that is small when it has one member, or members close together.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Sequences {
    #[default]
    None,
    One(u64),
    Many(Box<Words>),
}

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Words {
    /// A bitmap of 64 sequences, by sequence divided by 64. No word is zero.
    words: BTreeMap<u64, u64>,
    /// The number of set bits.
    count: u64,
}

/// The memory of a B-tree's first node.
const NODE_BYTES: usize = 192;
/// The memory per word in B-tree nodes that are half full.
const WORD_BYTES: usize = 36;

impl Sequences {
    pub fn count(&self) -> u64 {
        match self {
            Sequences::None => 0,
            Sequences::One(_) => 1,
            Sequences::Many(many) => many.count,
        }
    }

    pub fn heap_bytes(&self) -> usize {
        if let Sequences::Many(many) = self { NODE_BYTES + many.words.len() * WORD_BYTES } else { 0 }
    }

    pub fn insert(&mut self, sequence: u64) {
        match *self {
            Sequences::None => *self = Sequences::One(sequence),
            Sequences::One(only) if only == sequence => {}
            Sequences::One(only) => {
                *self = Sequences::Many(Box::default());
                self.insert(only);
                self.insert(sequence);
            }
            Sequences::Many(ref mut many) => {
                let word = match many.words.last_entry().filter(|last| *last.key() == sequence / 64) {
                    Some(last) => last.into_mut(),
                    None => many.words.entry(sequence / 64).or_default(),
                };
                many.count += u64::from(*word & bit(sequence) == 0);
                *word |= bit(sequence);
            }
        }
    }

    /// Returns whether the sequence was in the set.
    pub fn remove(&mut self, sequence: u64) -> bool {
        match self {
            Sequences::One(only) if *only == sequence => *self = Sequences::None,
            Sequences::None | Sequences::One(_) => return false,
            Sequences::Many(many) => {
                let Some(word) =
                    many.words.get_mut(&(sequence / 64)).filter(|word| **word & bit(sequence) != 0)
                else {
                    return false;
                };
                *word &= !bit(sequence);
                if *word == 0 {
                    many.words.remove(&(sequence / 64));
                }
                many.count -= 1;
                if many.count == 1 {
                    *self = Sequences::One(self.at_least(0).expect("one is left"));
                }
            }
        }
        true
    }

    pub fn contains(&self, sequence: u64) -> bool {
        self.at_least(sequence) == Some(sequence)
    }

    /// The first sequence at or after `from`.
    pub fn at_least(&self, from: u64) -> Option<u64> {
        match self {
            Sequences::None => None,
            Sequences::One(only) => (*only >= from).then_some(*only),
            Sequences::Many(many) => {
                many.words.range(from / 64..).find_map(|(&index, &word)| first_bit(index, word, from))
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        std::iter::successors(self.at_least(0), |sequence| self.at_least(sequence + 1))
    }
}

/// The mask of a number's bit in its word of a bitmap.
pub fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

/// The first number at or after `from` whose bit is set in `word`, which is at `index` in its bitmap.
pub fn first_bit(index: u64, word: u64, from: u64) -> Option<u64> {
    let word = if index == from / 64 { word & u64::MAX << (from % 64) } else { word };
    (word != 0).then(|| index * 64 + u64::from(word.trailing_zeros()))
}

/// The last number at or before `to` whose bit is set in `word`, which is at `index` in its bitmap.
pub fn last_bit(index: u64, word: u64, to: u64) -> Option<u64> {
    let word = if index == to / 64 { word & u64::MAX >> (63 - to % 64) } else { word };
    word.checked_ilog2().map(|bit| index * 64 + u64::from(bit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn behaves_like_a_btree_set() {
        for (span, stride) in [(3, 1), (3, 63), (200, 1), (40, 31)] {
            let mut set = Sequences::None;
            let mut model = BTreeSet::new();
            let mut random = 1u64;
            for _ in 0..4000 {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let sequence = (random >> 40) % span * stride;
                let from = (random >> 20) % (span * stride);
                if random >> 63 == 0 {
                    set.insert(sequence);
                    model.insert(sequence);
                } else {
                    assert_eq!(set.remove(sequence), model.remove(&sequence));
                }
                assert_eq!(set.count(), model.len() as u64);
                assert_eq!(set.at_least(from), model.range(from..).next().copied());
            }
        }
    }
}
