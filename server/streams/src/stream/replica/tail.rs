//! Limits the tail: the Raft entries that a replica keeps in memory to send them to followers.

use super::state::Replicator;
use crate::context::catch_up_budget;
use crate::context::turn::Turn;

/// The limit of a leader's tail. A follower that is further behind needs a catch-up.
const LEADER_TAIL_BYTES: usize = 16 << 20;
const FOLLOWER_TAIL_BYTES: usize = 1 << 20;
/// What a quiesced leader keeps for a member that is away. Entries are cheaper than a catch-up, and show a
/// former leader which of its own were overwritten.
pub(super) const QUIESCED_TAIL_BYTES: usize = 64 << 10;

impl Replicator<'_> {
    /// Drops the entries that no member needs from the tail, and further applied ones if it exceeds its
    /// limit.
    pub fn compact(&mut self, turn: &Turn<'_>) {
        let applied = self.applied();
        let group = &mut *self.group;
        let common = &*turn.common;
        let is_quiesced = group.is_quiesced();
        let consensus = &mut group.consensus;
        let leading = &mut group.leading;
        let others_bytes = common.network.tail_bytes.saturating_sub(consensus.tail_bytes());
        let shard_bytes_max = common.settings.memory_bytes_max / 16;
        let available = shard_bytes_max.saturating_sub(others_bytes);
        let matched_by_all =
            || consensus.members.all().map(|(replica, _)| consensus.matched(replica)).min().unwrap_or(0);
        let (unneeded, bytes_max) = match (is_quiesced, consensus.is_leader()) {
            (true, false) => (u64::MAX, 0),
            // Half of the memory stays available for active groups.
            (true, true) => {
                (matched_by_all(), available.saturating_sub(shard_bytes_max / 2).min(QUIESCED_TAIL_BYTES))
            }
            (false, true) => (matched_by_all(), available.min(LEADER_TAIL_BYTES)),
            (false, false) => (0, available.min(FOLLOWER_TAIL_BYTES)),
        };
        // A replica that is too slow loses its pin and gets another catch-up, so publishers never wait.
        let pinned_bytes_max = shard_bytes_max + catch_up_budget::memory_bytes_max(&common.settings);
        let is_too_long =
            consensus.tail_bytes() > pinned_bytes_max.saturating_sub(others_bytes).min(4 * LEADER_TAIL_BYTES);
        leading.pin.take_if(|pin| {
            consensus.matched(pin.replica) >= applied
                || pin.until <= turn.clock.now
                || is_quiesced
                || is_too_long
        });
        let pinned = leading.pin.map_or(u64::MAX, |pin| pin.index.max(consensus.matched(pin.replica)));
        consensus.compact(unneeded, pinned, bytes_max);
    }
}
