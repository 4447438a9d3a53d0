//! Evicts from the largest ack group when the shard is full. Memberless groups count as one, or many small
//! abandoned groups could keep the shard full forever.

use super::AckGroups;
use crate::collections::slot_map::Key;
use crate::message::retained::{Task, TaskId};

/// Limit on the groups examined per eviction.
const ASKED_FOR_ROOM_MAX: usize = 64;

impl AckGroups {
    /// Whether a message fits both its group and the shard.
    #[inline]
    pub fn has_room_for(&self, task: &Task, bytes_max: usize) -> bool {
        let taken = self.bytes + self.usage.bounded_overhead_bytes();
        !self.groups[task.group].is_full() && taken + task.weight() <= bytes_max
    }

    /// The message to evict from a group larger than this one.
    #[cold]
    pub(super) fn eviction_candidate(&self, key: Key) -> Option<TaskId> {
        let (own, memberless) = (self.groups[key].bytes, self.usage.memberless_bytes);
        let above = |bytes| self.larger_than(bytes).find_map(|key| self.least_of(key));
        if memberless <= own {
            return above(own);
        }
        above(memberless).or_else(|| self.least_of_memberless()).or_else(|| above(own))
    }

    /// Evicts from memberless groups for an offered message, if they are larger than its group and that has
    /// no backlog. Its members would otherwise stay idle. Returns the number evicted.
    #[cold]
    pub fn make_room_for_idle(&mut self, task: &Task, bytes_max: usize) -> u64 {
        let of_others = self.bytes + self.usage.overhead_bytes - self.usage.memberless_bytes;
        let group = &self.groups[task.group];
        let is_idle = group.waiting() == 0 && !group.is_full() && group.bytes < self.usage.memberless_bytes;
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

    /// Picks from a memberless group larger than all the others together, or else from the longest abandoned.
    fn least_of_memberless(&self) -> Option<TaskId> {
        let most = self.larger_than(self.usage.memberless_bytes / 2);
        let most = most.filter(|&key| self.groups[key].members.is_empty());
        let oldest = self.usage.memberless.iter().take(ASKED_FOR_ROOM_MAX).map(|&(_, key)| key);
        most.chain(oldest).find_map(|key| self.least_of(key))
    }

    /// Yields several candidates, because in-flight messages cannot be evicted.
    fn larger_than(&self, bytes: usize) -> impl Iterator<Item = Key> {
        let largest = self.usage.by_size.iter().rev().take(ASKED_FOR_ROOM_MAX);
        let about = largest.take_while(move |&&(size, _)| Some(size) >= bytes.checked_ilog2());
        about.map(|&(_, key)| key).filter(move |&key| self.groups[key].bytes > bytes)
    }

    /// A group's lowest-priority waiting message, or else its newest message in backoff.
    fn least_of(&self, key: Key) -> Option<TaskId> {
        let group = Some(&self.groups[key]).filter(|group| group.tasks > group.in_flight())?;
        let in_backoff =
            || self.in_backoff.range((key, 0)..=(key, TaskId::MAX)).next_back().map(|&(_, id)| id);
        group.least().or_else(in_backoff)
    }
}
