//! Finds the stalled shards of this node.
//!
//! Shard 0 sends the node's heartbeats, and they prove nothing about another shard. It therefore pings the
//! others, and they in turn expect its pings. The followers of a quiesced group soon hear of a stall of their
//! leader's shard. A stall that lasts concerns every leader on the node, because a channel from another node
//! may end on any shard, and a new one waits for all of them.
//!
//! Both sides count their own turns instead of measuring time, so a pause of the whole process stalls no
//! shard.

use crate::base::time::SECOND;
use std::collections::BTreeMap;

/// The heartbeats between two pings. Each ping wakes an idle shard.
const PING_BEATS: u64 = 4;
/// A shard is stalled once its ping is this many election timeouts old. Each report wakes all groups that the
/// shard leads, so a shorter pause must cause none. By default, no election would start so early anyway.
pub const STALL_TIMEOUTS: u64 = 3;
/// An election timeout has three heartbeats.
const STALL_BEATS: u64 = 3 * STALL_TIMEOUTS;
/// A stall moves all leaders of the node after this time, when the shard has lost its own.
const LASTING_NANOS: u64 = 2 * SECOND;
/// The heartbeats between two looks for a ping. While pings arrive, no look is ever due.
const LOOK_BEATS: u64 = 2 * PING_BEATS;

/// The heartbeats after which a stall counts as lasting.
pub fn lasting_beats(beat_nanos: u64) -> u64 {
    LASTING_NANOS.div_ceil(beat_nanos).max(STALL_BEATS)
}

/// Shard 0's watch of the other shards.
#[derive(Debug, Default)]
pub struct ShardWatch {
    beats: u64,
    /// The shards with an unanswered ping, each with the heartbeat at which it was sent.
    unanswered: BTreeMap<u16, u64>,
}

impl ShardWatch {
    /// Call this at each heartbeat. Passes the shards to `ping` that are due for one.
    pub fn on_beat(&mut self, shards: u16, mut ping: impl FnMut(u16)) {
        self.beats += 1;
        if !self.beats.is_multiple_of(PING_BEATS) {
            return;
        }
        for shard in 1..shards {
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

    pub fn has_lasting_stall(&self, beat_nanos: u64) -> bool {
        self.unanswered.values().any(|sent| self.beats >= sent + lasting_beats(beat_nanos))
    }
}

/// Another shard's watch of shard 0. It begins with the first ping.
#[derive(Debug, Default)]
pub struct PingWatch {
    look_at: Option<u64>,
    /// The heartbeats that the looks since the last ping stand for.
    silent_beats: u64,
}

impl PingWatch {
    pub fn on_ping(&mut self, now: u64, beat_nanos: u64) {
        *self = PingWatch { look_at: Some(now + LOOK_BEATS * beat_nanos), silent_beats: 0 };
    }

    /// Returns true once, when the stall of shard 0 has become a lasting one.
    pub fn look(&mut self, now: u64, beat_nanos: u64) -> bool {
        if self.look_at.is_none_or(|due| now < due) {
            return false;
        }
        self.silent_beats += LOOK_BEATS;
        let is_lasting = self.silent_beats >= lasting_beats(beat_nanos);
        self.look_at = (!is_lasting).then_some(now + LOOK_BEATS * beat_nanos);
        is_lasting
    }

    pub fn due(&self) -> Option<u64> {
        self.look_at
    }
}
