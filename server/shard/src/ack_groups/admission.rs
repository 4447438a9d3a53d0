//! Decides whether an ack group has room for a message. Nothing is evicted for one, so each group and each
//! account must leave a part of the shard's memory to the others.

use super::AckGroups;
use crate::message::retained::Task;

/// A group that has this many times the free memory gets no more. It so takes 7/8 of what the others leave.
const GROUP_TO_FREE_MAX: usize = 7;
/// The same for all groups of an account.
const ACCOUNT_TO_FREE_MAX: usize = 31;

impl AckGroups {
    /// Whether a message fits its group, its account and the shard.
    #[inline]
    pub fn has_room_for(&self, task: &Task, bytes_max: usize) -> bool {
        let group = &self.groups[task.group];
        let free = bytes_max.saturating_sub(self.bytes + self.usage.bounded_overhead_bytes());
        if task.is_replay() {
            // Confirmed dead letters may fill the memory, and only their replay frees it.
            return task.weight() <= free;
        }
        let free = free.saturating_sub(self.dead_letters.confirmed_bytes());
        let of_account =
            self.usage.of_account(group.account) + self.dead_letters.confirmed_bytes_of(group.account);
        !group.is_full(task.lane())
            && task.weight() <= free
            && (group.bytes < GROUP_TO_FREE_MAX * free || group.waiting_below(task.lane()) > 0)
            && of_account < ACCOUNT_TO_FREE_MAX * free
    }
}
