//! A set of packet ids that takes a few bytes while they are close together, and never more than 8 KiB.

use serde::{Deserialize, Serialize};

/// A bitmap without zeros at its ends. Stored sessions contain it.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct IdSet {
    first_byte: u16,
    #[serde(with = "serde_bytes")]
    bits: Vec<u8>,
}

impl IdSet {
    pub fn bytes(&self) -> usize {
        self.bits.capacity()
    }

    /// Returns whether the id is new.
    pub fn insert(&mut self, id: u16) -> bool {
        let byte = id / 8;
        if self.bits.is_empty() {
            self.first_byte = byte;
        } else if byte < self.first_byte {
            self.bits.splice(..0, (byte..self.first_byte).map(|_| 0));
            self.first_byte = byte;
        }
        let index = usize::from(byte - self.first_byte);
        self.bits.resize(self.bits.len().max(index + 1), 0);
        let before = self.bits[index];
        self.bits[index] |= 1 << (id % 8);
        self.bits[index] != before
    }

    /// Returns whether the set had the id.
    pub fn remove(&mut self, id: u16) -> bool {
        let index = usize::from((id / 8).wrapping_sub(self.first_byte));
        let Some(byte) = self.bits.get_mut(index).filter(|byte| **byte >> (id % 8) & 1 == 1) else {
            return false;
        };
        *byte &= !(1 << (id % 8));
        let Some(first) = self.bits.iter().position(|&byte| byte != 0) else {
            *self = IdSet::default();
            return true;
        };
        self.bits.truncate(self.bits.iter().rposition(|&byte| byte != 0).map_or(0, |last| last + 1));
        self.bits.drain(..first);
        self.first_byte += first as u16;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::IdSet;
    use crate::base::random::Random;
    use std::collections::BTreeSet;

    #[test]
    fn the_set_agrees_with_a_tree_and_shrinks_to_nothing() {
        let (mut set, mut model, mut random) = (IdSet::default(), BTreeSet::new(), Random::new(1));
        for _ in 0..5000 {
            let id = (random.below(60) as u16).wrapping_sub(30);
            match random.below(2) {
                0 => assert_eq!(set.insert(id), model.insert(id)),
                _ => assert_eq!(set.remove(id), model.remove(&id)),
            }
        }
        assert!(model.into_iter().all(|id| set.remove(id)));
        assert_eq!(set, IdSet::default());
    }
}
