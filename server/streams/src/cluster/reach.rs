//! Finds out whether this node is an end of a cut link.
//!
//! Requests go to a leader directly, so a leader should be on a node that all others reach. Silence alone
//! does not tell a cut link from a dead node, and the failure detector needs many seconds for that. Each
//! heartbeat therefore carries its sender's *reach*, the number of nodes that it reaches, and a node that
//! hears of a greater one lacks a link. A number orders the nodes, so leaders cannot move in a circle, and it
//! also finds the best nodes if none reaches all.

use super::node_health::Peer;
use super::shard_watch::lasting_beats;

#[derive(Debug, Default)]
pub struct ReachWatch {
    reach: u16,
    /// The consecutive heartbeats at which another node had a greater reach.
    beats_behind: u64,
}

impl ReachWatch {
    /// Call this at each heartbeat, with all other nodes.
    pub fn on_beat<'a>(&mut self, peers: impl Iterator<Item = &'a Peer>) {
        // A node with a stalled shard hears some nodes and not others, which is no fault of theirs.
        let reached = peers.filter(|peer| peer.is_responsive());
        let (own, best) = reached.fold((0, 0), |(own, best), peer| (own + 1, peer.reach.max(best)));
        self.reach = own;
        self.beats_behind = if own < best { self.beats_behind + 1 } else { 0 };
    }

    pub fn reach(&self) -> u16 {
        self.reach
    }

    /// True after four seconds by default. By then a stalled shard of the missing node has been reported, and
    /// a single dead connection has been replaced.
    pub fn has_cut_link(&self, beat_nanos: u64) -> bool {
        self.beats_behind >= 2 * lasting_beats(beat_nanos)
    }
}
