//! Decides whether an ack group has room for a message. Nothing is evicted for one, so each group and each
//! account must leave a part of the shard's memory to the others.

use super::AckGroups;
use super::group::Group;
use crate::message::retained::Task;

/// Group overhead up to this size does not count toward the message limit.
const OVERHEAD_BYTES_FREE: usize = 64 << 10;
/// A group that has this many times the free memory gets no more. It so takes 7/8 of what the others leave.
const GROUP_TO_FREE_MAX: usize = 7;
/// The same for all groups of an account.
const ACCOUNT_TO_FREE_MAX: usize = 31;

/// Covers only the groups that have messages.
#[derive(Default, Debug)]
pub struct Usage {
    /// Memory excluding messages and members.
    overhead_bytes: usize,
    /// That memory plus the messages, by account number.
    by_account: Vec<usize>,
}

impl Usage {
    /// The group overhead that counts toward the message limit.
    pub fn bounded_overhead_bytes(&self) -> usize {
        self.overhead_bytes.saturating_sub(OVERHEAD_BYTES_FREE)
    }

    /// Sets a group's message bytes.
    #[inline]
    pub fn resize(&mut self, group: &mut Group, bytes: usize) {
        let [before, after] = [group.bytes, bytes].map(|it| if it > 0 { group.overhead_bytes() } else { 0 });
        self.overhead_bytes = self.overhead_bytes - before + after;
        let account = usize::from(group.account.0);
        if account >= self.by_account.len() {
            self.by_account.resize(account + 1, 0);
        }
        self.by_account[account] = self.by_account[account] - (group.bytes + before) + bytes + after;
        group.bytes = bytes;
    }

    /// Verifies the totals by recounting.
    pub fn check<'a>(&self, groups: impl Iterator<Item = &'a Group>) {
        let (mut overhead_bytes, mut by_account) = (0, vec![0; self.by_account.len()]);
        for group in groups.filter(|group| group.bytes > 0) {
            overhead_bytes += group.overhead_bytes();
            by_account[usize::from(group.account.0)] += group.bytes + group.overhead_bytes();
        }
        assert_eq!(self.overhead_bytes, overhead_bytes, "memory of groups that have messages");
        assert_eq!(self.by_account, by_account, "memory of accounts");
    }
}

impl AckGroups {
    /// Whether a message fits its group, its account and the shard.
    #[inline]
    pub fn has_room_for(&self, task: &Task, bytes_max: usize) -> bool {
        let group = &self.groups[task.group];
        let free = bytes_max.saturating_sub(self.bytes + self.usage.bounded_overhead_bytes());
        if task.is_replay() {
            // The server replays a dead letter, which it may have given up already. That frees as much.
            return task.weight() <= free;
        }
        let free = free.saturating_sub(self.dead_letters.confirmed_bytes());
        let of_account = self.usage.by_account.get(usize::from(group.account.0)).copied().unwrap_or(0)
            + self.dead_letters.confirmed_bytes_of(group.account);
        !group.is_full(task.lane())
            && task.weight() <= free
            && (group.bytes < GROUP_TO_FREE_MAX * free || group.waiting_below(task.lane()) > 0)
            && of_account < ACCOUNT_TO_FREE_MAX * free
    }
}
