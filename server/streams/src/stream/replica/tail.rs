//! Limits the tail: the Raft entries that a replica keeps in memory to send them to followers.

use super::state::Replicator;
use crate::context::turn::Turn;

/// The limit of a leader's tail. A follower that is further behind needs a catch-up.
const LEADER_TAIL_BYTES: usize = 16 << 20;
const FOLLOWER_TAIL_BYTES: usize = 1 << 20;

impl Replicator<'_> {
    /// Drops the entries that no member needs from the tail, and further applied ones if it exceeds its
    /// limit.
    pub fn compact(&mut self, turn: &Turn<'_>) {
        let applied = self.applied();
        let group = &mut *self.group;
        let common = &*turn.common;
        let consensus = &mut group.consensus;
        let leading = &mut group.leading;
        let available = (common.settings.memory_bytes_max / 16 + consensus.tail_bytes())
            .saturating_sub(common.network.tail_bytes);
        let (unneeded, bytes_max) = match (group.quiesced, consensus.is_leader()) {
            (Some(_), _) => (u64::MAX, 0),
            (None, true) => (
                consensus.members.all().map(|(replica, _)| consensus.matched(replica)).min().unwrap_or(0),
                available.min(LEADER_TAIL_BYTES),
            ),
            (None, false) => (0, available.min(FOLLOWER_TAIL_BYTES)),
        };
        leading.pin.take_if(|pin| {
            consensus.matched(pin.replica) >= applied
                || pin.until <= turn.clock.now
                || group.quiesced.is_some()
        });
        let pinned = leading.pin.map_or(u64::MAX, |pin| pin.index.max(consensus.matched(pin.replica)));
        consensus.compact(unneeded, pinned, bytes_max);
        leading.throttles = leading.pin.is_some() && consensus.tail_bytes() > bytes_max;
    }
}
