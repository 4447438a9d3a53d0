//! A shard's part of its node's budget for catch-ups: how many run at once, and how fast it receives them.
//!
//! A catch-up has one step in flight, so the number of catch-ups bounds their memory. The receiver enforces
//! both limits, so they hold for any number of leaders, of any version. Times are monotonic, in nanoseconds.

use crate::base::members::GroupId;
use crate::base::node::NodeId;
use crate::base::settings::Settings;
use crate::base::time::{MILLISECOND, SECOND};
use std::collections::{BTreeMap, BTreeSet};

/// A step is held as a frame, a log entry, a write and messages.
const COPIES_PER_STEP: usize = 4;
const INCOMING_MAX: usize = 16;
/// The catch-ups that a shard sends to one node at a time. The others wait without sending anything.
const OUTGOING_MAX: usize = 8;
/// A catch-up that has run for this long makes way for those that wait. Otherwise a few streams that grow
/// faster than they are copied would starve all others.
const TIME_SLICE_NANOS: u64 = 10 * SECOND;
/// How long a failed attempt to take a slot counts as waiting. Waiting catch-ups try again sooner.
const WAITING_NANOS: u64 = SECOND;
/// After a refusal, no catch-up to that node starts for this long.
const BACKOFF_NANOS: u64 = 5 * MILLISECOND;
/// The unused rate of this much time may be used at once.
const BURST_NANOS: u64 = 50 * MILLISECOND;

/// The memory that a shard may use for catch-ups.
pub fn memory_bytes_max(settings: &Settings) -> usize {
    settings.memory_bytes_max / 8
}

/// A limited number of catch-ups.
#[derive(Debug, Default)]
pub struct Slots {
    /// When each catch-up took its slot.
    holders: BTreeMap<GroupId, u64>,
    /// Until this time, another catch-up counts as waiting.
    wanted_until: u64,
    /// No slot is given out until this time.
    closed_until: u64,
}

impl Slots {
    /// Returns whether the group has a slot now.
    fn take(&mut self, group: GroupId, limit: usize, now: u64) -> bool {
        if self.holders.contains_key(&group) {
            return true;
        }
        let is_free = self.holders.len() < limit && self.closed_until <= now;
        if is_free {
            self.holders.insert(group, now);
        } else {
            self.wanted_until = now + WAITING_NANOS;
        }
        is_free
    }

    pub fn release(&mut self, group: GroupId) {
        self.holders.remove(&group);
    }

    /// Whether the group's time slice is over, and another group waits.
    pub fn should_yield(&self, group: GroupId, now: u64) -> bool {
        now < self.wanted_until
            && self.holders.get(&group).is_some_and(|since| now > since + TIME_SLICE_NANOS)
    }

    pub fn back_off(&mut self, now: u64) {
        self.closed_until = now + BACKOFF_NANOS;
    }

    pub fn is_used(&self) -> bool {
        !self.holders.is_empty()
    }
}

#[derive(Debug, Default)]
pub struct CatchUpBudget {
    pub incoming: Slots,
    /// By receiver, so that a slow node does not delay the others.
    pub outgoing: BTreeMap<NodeId, Slots>,
    /// The shards that are receiving catch-ups. They share the node's rate equally.
    pub receiving_shards: BTreeSet<u16>,
    /// The bytes received so far have used up the rate until this time.
    paid_until: u64,
}

impl CatchUpBudget {
    /// Returns whether this shard may receive a catch-up of the group. `rate` is the node's, in bytes per
    /// second.
    pub fn admit(&mut self, group: GroupId, settings: &Settings, rate: u64, now: u64) -> bool {
        let step_bytes = settings.sizes.entry_bytes_max();
        let by_memory = memory_bytes_max(settings) / (COPIES_PER_STEP * step_bytes);
        // A leader waits a second for each receipt, so all steps in flight must fit into half of that.
        let by_rate = (self.shard_rate(rate) / 2) as usize / step_bytes;
        self.incoming.take(group, by_memory.min(by_rate).clamp(1, INCOMING_MAX), now)
    }

    /// Counts a received step. Returns when it may be confirmed, which makes the leader send the next.
    pub fn charge(&mut self, bytes: usize, rate: u64, now: u64) -> u64 {
        let nanos = bytes as u64 * SECOND / self.shard_rate(rate);
        self.paid_until = self.paid_until.max(now.saturating_sub(BURST_NANOS)) + nanos;
        self.paid_until
    }

    fn shard_rate(&self, rate: u64) -> u64 {
        (rate / self.receiving_shards.len().max(1) as u64).max(1)
    }

    /// Returns whether this shard may send a catch-up of the group to a node.
    pub fn may_send(&mut self, group: GroupId, node: NodeId, now: u64) -> bool {
        self.outgoing.entry(node).or_default().take(group, OUTGOING_MAX, now)
    }

    /// Frees the group's slots, except the one for the node that it is `sending_to`.
    pub fn release_outgoing(&mut self, group: GroupId, sending_to: Option<NodeId>, now: u64) {
        self.outgoing.retain(|&node, slots| {
            if Some(node) != sending_to {
                slots.release(group);
            }
            slots.is_used() || now < slots.closed_until
        });
    }
}
