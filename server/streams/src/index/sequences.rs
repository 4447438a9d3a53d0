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
    /// A bit for each of 64 sequences; none is zero.
    words: BTreeMap<u64, u64>,
    count: u64,
}

/// The first node of a map, and what each member takes in nodes that are half full.
const NODE_BYTES: usize = 192;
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

    /// Returns whether it was there.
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

    /// The first from there on.
    pub fn at_least(&self, from: u64) -> Option<u64> {
        match self {
            Sequences::None => None,
            Sequences::One(only) => (*only >= from).then_some(*only),
            Sequences::Many(many) => {
                many.words.range(from / 64..).find_map(|(&place, &word)| first_bit(place, word, from))
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = u64> {
        std::iter::successors(self.at_least(0), |sequence| self.at_least(sequence + 1))
    }
}

pub fn bit(number: u64) -> u64 {
    1 << (number % 64)
}

/// The first number from `from` on that has its bit in the word at that place.
pub fn first_bit(place: u64, word: u64, from: u64) -> Option<u64> {
    let word = if place == from / 64 { word & u64::MAX << (from % 64) } else { word };
    (word != 0).then(|| place * 64 + u64::from(word.trailing_zeros()))
}

/// Likewise, the last up to `to`.
pub fn last_bit(place: u64, word: u64, to: u64) -> Option<u64> {
    let word = if place == to / 64 { word & u64::MAX >> (63 - to % 64) } else { word };
    word.checked_ilog2().map(|bit| place * 64 + u64::from(bit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn it_is_an_ordered_set() {
        for (span, apart) in [(3, 1), (3, 63), (200, 1), (40, 31)] {
            let (mut own, mut plain, mut dice) = (Sequences::None, BTreeSet::new(), 1u64);
            for _ in 0..4000 {
                dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                let (sequence, asked) = ((dice >> 40) % span * apart, (dice >> 20) % (span * apart));
                if dice >> 63 == 0 {
                    own.insert(sequence);
                    plain.insert(sequence);
                } else {
                    assert_eq!(own.remove(sequence), plain.remove(&sequence));
                }
                assert_eq!(own.count(), plain.len() as u64);
                assert_eq!(own.at_least(asked), plain.range(asked..).next().copied());
            }
        }
    }
}
