//! Memory use per ack group, indexed so that `eviction` can find the largest.

use super::group::Group;
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use std::collections::BTreeSet;

/// Group overhead up to this size does not count toward the message limit.
const OVERHEAD_BYTES_FREE: usize = 64 << 10;

/// Covers only the groups that have messages.
#[derive(PartialEq, Eq, Default, Debug)]
pub struct Usage {
    /// Groups by the base-2 logarithm of their message bytes.
    pub by_size: BTreeSet<(u32, Key)>,
    /// Memory excluding messages and members.
    pub overhead_bytes: usize,
    /// Memberless groups in the order that they were abandoned, and their total memory.
    pub memberless: BTreeSet<(TaskId, Key)>,
    pub memberless_bytes: usize,
}

impl Usage {
    /// The group overhead that counts toward the message limit.
    pub fn bounded_overhead_bytes(&self) -> usize {
        self.overhead_bytes.saturating_sub(OVERHEAD_BYTES_FREE)
    }

    /// Sets a group's message bytes.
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

    /// Adds a group in its current state.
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

    /// Removes a group before its size or membership changes.
    #[inline]
    pub fn remove(&mut self, key: Key, group: &Group) {
        let Some(size) = group.bytes.checked_ilog2() else { return };
        let known = self.by_size.remove(&(size, key));
        debug_assert!(known, "the group is indexed");
        self.overhead_bytes -= group.overhead_bytes();
        if group.members.is_empty() {
            self.memberless.remove(&(group.left_before, key));
            self.memberless_bytes -= group.bytes + group.overhead_bytes();
        }
    }
}
