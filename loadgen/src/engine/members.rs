//! What the members of a group did with what they were given.

use crate::result::MemberCounts;
use std::collections::HashMap;

/// Of one driver; merged at the end.
#[derive(Clone, Default, Debug)]
pub struct MemberRecord {
    pub counts: MemberCounts,
    /// By key: the connection of the driver that was given its last message.
    holders: HashMap<u32, u32>,
}

impl MemberRecord {
    pub fn hold(&mut self, key: u32, connection: u32) {
        let before = self.holders.insert(key, connection);
        self.counts.moved += u64::from(before.is_some_and(|before| before != connection));
    }

    /// Takes over what another driver's members did. A key that both were given has moved.
    pub fn merge(&mut self, other: &MemberRecord) {
        self.counts.acknowledged += other.counts.acknowledged;
        self.counts.refused += other.counts.refused;
        self.counts.unanswered += other.counts.unanswered;
        self.counts.moved += other.counts.moved;
        for (&key, &holder) in &other.holders {
            self.counts.moved += u64::from(self.holders.insert(key, holder).is_some());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemberRecord;

    #[test]
    fn a_key_moves_when_another_member_is_given_its_message() {
        let (mut one, mut two) = (MemberRecord::default(), MemberRecord::default());
        for (key, member) in [(1, 7), (2, 8), (1, 7)] {
            one.hold(key, member);
        }
        assert_eq!(one.counts.moved, 0);
        one.hold(2, 7);
        two.hold(3, 7);
        two.hold(2, 9);
        one.merge(&two);
        assert_eq!(one.counts.moved, 2, "key 2, here and to the other driver");
    }
}
