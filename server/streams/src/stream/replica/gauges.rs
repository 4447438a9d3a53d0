//! One stream's contribution to the cluster gauges of its shard.

use crate::context::network::Network;

#[derive(Clone, Copy, Debug, Default)]
pub struct ReplicaGauges {
    /// The replica is not deleted.
    pub exists: bool,
    /// This node serves the stream.
    pub leads: bool,
    /// The replica is complete and knows no leader.
    pub is_leaderless: bool,
    pub is_quiesced: bool,
    /// The replica is receiving a catch-up.
    pub is_catching_up: bool,
    /// On the leader: fewer voters are current than the configuration asks for.
    pub is_under_replicated: bool,
    /// The replica is catching up, or its leader reports that it is behind.
    pub is_lagging: bool,
    /// The bytes of Raft entries kept in memory.
    pub tail_bytes: usize,
}

impl ReplicaGauges {
    /// Stores the new values, and adds the differences to the shard's sums.
    pub fn update(&mut self, new: ReplicaGauges, network: &mut Network) {
        let old = std::mem::replace(self, new);
        let adjust = |sum: &mut u64, old: bool, new: bool| *sum = *sum + u64::from(new) - u64::from(old);
        let sums = &mut network.gauges;
        adjust(&mut sums.replicas, old.exists, new.exists);
        adjust(&mut sums.leaders, old.leads, new.leads);
        adjust(&mut sums.leaderless, old.is_leaderless, new.is_leaderless);
        adjust(&mut sums.quiesced, old.is_quiesced, new.is_quiesced);
        adjust(&mut sums.catching_up, old.is_catching_up, new.is_catching_up);
        adjust(&mut sums.under_replicated, old.is_under_replicated, new.is_under_replicated);
        adjust(&mut network.lagging, old.is_lagging, new.is_lagging);
        network.tail_bytes = network.tail_bytes + new.tail_bytes - old.tail_bytes;
    }
}
