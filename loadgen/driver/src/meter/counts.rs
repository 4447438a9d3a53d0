//! What became of the messages, and what the members of a group did with theirs.

use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// Messages, over the whole run including warm-up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Counts {
    pub sent: u64,
    /// Deliveries that `sent` should have caused.
    pub expected: u64,
    pub delivered: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub reordered: u64,
    pub corrupted: u64,
    pub refused: u64,
    pub disconnects: u64,
    /// Latencies too long for the histogram, and receipts before their send.
    pub overflow: u64,
    pub negative: u64,
}

/// What the members of a group that acknowledges did, over the whole run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberCounts {
    pub acknowledged: u64,
    /// By `-NAK`.
    pub refused: u64,
    /// On purpose.
    pub unanswered: u64,
    /// Keys that messages had; 0: none.
    pub keys: u32,
    /// Messages that came to another member than the one before of their key.
    pub moved: u64,
}

/// Adds the named fields of one record to those of another.
#[macro_export]
macro_rules! add {
    ($into:expr, $from:expr, $($field:ident)*) => { $($into.$field += &$from.$field;)* };
}

impl Counts {
    /// Adds those of another driver or generator.
    pub fn add(&mut self, other: &Counts) {
        add!(self, other, sent expected delivered lost duplicated reordered corrupted refused disconnects);
        add!(self, other, overflow negative);
    }
}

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
        add!(self.counts, other.counts, acknowledged refused unanswered moved);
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
