//! Finds the stalled shards of this node.
//!
//! The followers of a quiesced group rely on the heartbeats of their leader's node. Shard 0 sends those, and
//! they prove nothing about another shard. Shard 0 therefore pings the shards that lead streams, and reports
//! those that do not answer. It counts heartbeats instead of measuring time, so a pause of the whole process
//! stalls no shard.

use std::collections::BTreeMap;

/// The heartbeats between two pings. Each ping wakes an idle shard.
const PING_BEATS: u64 = 4;
/// A shard is stalled once its ping is this many election timeouts old. Each report wakes all groups that the
/// shard leads, so a shorter pause must cause none. By default, no election would start so early anyway.
pub const STALL_TIMEOUTS: u64 = 3;
/// An election timeout has three heartbeats.
const STALL_BEATS: u64 = 3 * STALL_TIMEOUTS;

#[derive(Debug, Default)]
pub struct ShardWatch {
    beats: u64,
    /// The shards with an unanswered ping, each with the heartbeat at which it was sent.
    unanswered: BTreeMap<u16, u64>,
}

impl ShardWatch {
    /// Call this at each heartbeat. Passes those of `shards` to `ping` that are due for one.
    pub fn on_beat(&mut self, shards: impl Iterator<Item = u16>, mut ping: impl FnMut(u16)) {
        self.beats += 1;
        if !self.beats.is_multiple_of(PING_BEATS) {
            return;
        }
        for shard in shards {
            self.unanswered.entry(shard).or_insert_with(|| {
                ping(shard);
                self.beats
            });
        }
    }

    pub fn on_pong(&mut self, shard: u16) {
        self.unanswered.remove(&shard);
    }

    pub fn stalled(&self) -> Vec<u16> {
        let overdue = self.unanswered.iter().filter(|&(_, sent)| self.beats >= sent + STALL_BEATS);
        overdue.map(|(&shard, _)| shard).collect()
    }
}
