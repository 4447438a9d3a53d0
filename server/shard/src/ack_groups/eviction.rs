//! Who gives up a message when the shard has no room for another: whoever takes most. All groups without
//! members are one in this, or who left very many small ones would keep the shard full for good.

use super::AckGroups;
use crate::collections::slot_map::Key;
use crate::message::retained::{Task, TaskId};

/// Groups that are asked whether they have a message to give up for another.
const ASKED_FOR_ROOM_MAX: usize = 64;

impl AckGroups {
    /// Whether its group and the shard have room for a message.
    #[inline]
    pub fn has_room_for(&self, task: &Task, bytes_max: usize) -> bool {
        let taken = self.bytes + self.shares.bounded_overhead_bytes();
        !self.groups[task.group].is_full() && taken + task.weight() <= bytes_max
    }

    /// The message that goes for one of this group, if others take more.
    #[cold]
    pub(super) fn least_of_who_takes_most(&self, key: Key) -> Option<TaskId> {
        let (own, memberless) = (self.groups[key].bytes, self.shares.memberless_bytes);
        let above = |bytes| self.larger_than(bytes).find_map(|key| self.least_of(key));
        if memberless <= own {
            return above(own);
        }
        above(memberless).or_else(|| self.least_of_memberless()).or_else(|| above(own))
    }

    /// Groups without members make room for a message of another shard, if they take more than its group and
    /// none waits there: members would be idle for ever. Returns how many messages were shed.
    #[cold]
    pub fn make_room_for_idle(&mut self, task: &Task, bytes_max: usize) -> u64 {
        let of_others = self.bytes + self.shares.overhead_bytes - self.shares.memberless_bytes;
        let group = &self.groups[task.group];
        let is_idle = group.waiting() == 0 && !group.is_full() && group.bytes < self.shares.memberless_bytes;
        let helps = is_idle && of_others + task.weight() <= bytes_max;
        let mut shed = 0;
        while helps
            && !self.has_room_for(task, bytes_max)
            && let Some(id) = self.least_of_memberless()
        {
            self.finish(id);
            shed += 1;
        }
        shed
    }

    /// Of one that takes more than all others of them, or else of the one that has had no member for longest.
    fn least_of_memberless(&self) -> Option<TaskId> {
        let most = self.larger_than(self.shares.memberless_bytes / 2);
        let most = most.filter(|&key| self.groups[key].members.is_empty());
        let oldest = self.shares.memberless.iter().take(ASKED_FOR_ROOM_MAX).map(|&(_, key)| key);
        most.chain(oldest).find_map(|key| self.least_of(key))
    }

    /// What members have is not given up, so several are asked.
    fn larger_than(&self, bytes: usize) -> impl Iterator<Item = Key> {
        let largest = self.shares.by_size.iter().rev().take(ASKED_FOR_ROOM_MAX);
        let about = largest.take_while(move |&&(size, _)| Some(size) >= bytes.checked_ilog2());
        about.map(|&(_, key)| key).filter(move |&key| self.groups[key].bytes > bytes)
    }

    /// The least important message that waits in a group, or else the newest that rests.
    fn least_of(&self, key: Key) -> Option<TaskId> {
        let group = Some(&self.groups[key]).filter(|group| group.tasks > group.in_flight())?;
        let resting = || self.resting.range((key, 0)..=(key, TaskId::MAX)).next_back().map(|&(_, id)| id);
        group.least().or_else(resting)
    }
}
