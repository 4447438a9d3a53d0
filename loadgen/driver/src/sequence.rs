//! Whether every message came, once, and in order.

use crate::meter::Counts;
use std::collections::HashSet;

/// Gaps remembered of one stream, to tell a late message from a duplicate.
const MISSING_MAX: usize = 100_000;

/// One publisher's messages on one subject, as one subscription sees them.
#[derive(Clone, Default, Debug)]
pub struct Stream {
    next: u32,
    /// Boxed, because there are many streams and hardly any misses a message.
    #[allow(clippy::box_collection, reason = "an unused set would be three times as large as the rest")]
    missing: Option<Box<HashSet<u32>>>,
}

impl Stream {
    /// Takes the next message; returns whether it counts as delivered.
    #[inline]
    pub fn take(&mut self, sequence: u32, faults: &mut Counts) -> bool {
        if sequence == self.next {
            self.next += 1;
            return true;
        }
        self.take_odd(sequence, faults)
    }

    #[cold]
    fn take_odd(&mut self, sequence: u32, faults: &mut Counts) -> bool {
        let missing = self.missing.get_or_insert_default();
        if sequence > self.next {
            let room = MISSING_MAX.saturating_sub(missing.len());
            missing.extend((self.next..sequence).take(room));
            self.next = sequence + 1;
            return true;
        }
        if missing.remove(&sequence) {
            faults.reordered += 1;
            true
        } else {
            faults.duplicated += 1;
            false
        }
    }
}

/// Messages or jobs that are spread over the members of a group: each goes to exactly one, so only the union
/// can be checked. It has a bit for each sequence.
#[derive(Clone, Default, Debug)]
pub struct Spread {
    pub distinct: u64,
    pub repeated: u64,
    seen: Vec<u64>,
}

impl Spread {
    /// Returns whether this is the first time.
    #[inline]
    pub fn enter(&mut self, sequence: u32) -> bool {
        let (word, bit) = ((sequence / 64) as usize, 1u64 << (sequence % 64));
        if self.seen.len() <= word {
            self.seen.resize((word + 1).next_power_of_two(), 0);
        }
        let fresh = self.seen[word] & bit == 0;
        self.seen[word] |= bit;
        self.distinct += u64::from(fresh);
        self.repeated += u64::from(!fresh);
        fresh
    }

    /// Adds what another thread's members saw; what both saw came twice. Returns how many.
    pub fn merge(&mut self, other: &Spread) -> u64 {
        if self.seen.len() < other.seen.len() {
            self.seen.resize(other.seen.len(), 0);
        }
        let mut twice = 0;
        for (mine, theirs) in self.seen.iter_mut().zip(&other.seen) {
            twice += u64::from((*mine & theirs).count_ones());
            *mine |= theirs;
        }
        twice
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults_of(sequence: &[u32]) -> (u64, Counts) {
        let (mut stream, mut faults, mut delivered) = (Stream::default(), Counts::default(), 0);
        for &number in sequence {
            delivered += u64::from(stream.take(number, &mut faults));
        }
        (delivered, faults)
    }

    #[test]
    fn loss_duplicates_and_reordering_are_told_apart() {
        assert_eq!(faults_of(&[0, 1, 2, 3]), (4, Counts::default()));
        assert_eq!(faults_of(&[0, 1, 3]), (3, Counts::default()), "one never came: 3 of 4 delivered");
        assert_eq!(faults_of(&[0, 1, 1, 2]), (3, Counts { duplicated: 1, ..Counts::default() }));
        assert_eq!(faults_of(&[0, 2, 1, 3]), (4, Counts { reordered: 1, ..Counts::default() }));
        assert_eq!(
            faults_of(&[0, 2, 1, 1]),
            (3, Counts { reordered: 1, duplicated: 1, ..Counts::default() })
        );
    }

    #[test]
    fn a_group_message_delivered_to_two_members_is_a_duplicate() {
        let (mut one, mut two) = (Spread::default(), Spread::default());
        assert_eq!([64, 0, 64, 2, 0].map(|job| one.enter(job)), [true, true, false, true, false]);
        assert_eq!((one.distinct, one.repeated), (3, 2), "a repeated one does not make up for a lost one");
        assert!(two.enter(1) && two.enter(0), "another thread's member cannot know");
        assert_eq!(one.merge(&two), 1);
    }
}
