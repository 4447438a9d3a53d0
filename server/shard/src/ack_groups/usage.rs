//! What the groups of a shard take of its room for messages, for `shed` to find who takes most.

use super::group::Group;
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use std::collections::BTreeSet;

/// Groups that take so much together take no room from messages.
const OVERHEAD_BYTES_FREE: usize = 64 << 10;

/// What groups that have messages take.
#[derive(PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// By what their messages take, as a power of two.
    pub by_size: BTreeSet<(u32, Key)>,
    /// What they take beside their messages and members.
    pub overhead_bytes: usize,
    /// Those without members, by when the last one left, and what they take with their messages.
    pub memberless: BTreeSet<(TaskId, Key)>,
    pub memberless_bytes: usize,
}

impl Usage {
    /// What of groups themselves has the bound of messages.
    pub fn bounded_overhead_bytes(&self) -> usize {
        self.overhead_bytes.saturating_sub(OVERHEAD_BYTES_FREE)
    }

    /// The messages of a group take so much now.
    #[inline]
    pub fn resize(&mut self, key: Key, group: &mut Group, bytes: usize) {
        if group.bytes.checked_ilog2() == bytes.checked_ilog2() && !group.members.is_empty() {
            group.bytes = bytes;
        } else {
            self.remove(key, group);
            group.bytes = bytes;
            self.add(key, group);
        }
    }

    /// Counts a group as it is now.
    #[inline]
    pub fn add(&mut self, key: Key, group: &Group) {
        let Some(size) = group.bytes.checked_ilog2() else { return };
        self.by_size.insert((size, key));
        self.overhead_bytes += group.overhead_bytes();
        if group.members.is_empty() {
            self.memberless.insert((group.left_before, key));
            self.memberless_bytes += group.bytes + group.overhead_bytes();
        }
    }

    /// A group is about to have another size, or other members.
    #[inline]
    pub fn remove(&mut self, key: Key, group: &Group) {
        let Some(size) = group.bytes.checked_ilog2() else { return };
        let known = self.by_size.remove(&(size, key));
        debug_assert!(known, "a group is found by its size");
        self.overhead_bytes -= group.overhead_bytes();
        if group.members.is_empty() {
            self.memberless.remove(&(group.left_before, key));
            self.memberless_bytes -= group.bytes + group.overhead_bytes();
        }
    }
}
