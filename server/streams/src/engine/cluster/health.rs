//! Finds the problems of this node. Each shard reports its own to shard 0, whose heartbeats carry them all.

use crate::base::health::{Problem, Problems};
use crate::base::members::METADATA;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::cluster::wire::Message;
use crate::config::metadata_records::NodeState;
use crate::config::stream::Storage;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};

/// A disk is stalled while a write of the log takes longer.
const STALL_NANOS: u64 = SECOND;
/// A disk still counts as stalled for this long, so that a series of slow writes is one stall.
const STALL_HOLD_NANOS: u64 = 1500 * MILLISECOND;
/// A shard that has a problem looks at least this often whether it has ended.
const RECHECK_NANOS: u64 = 250 * MILLISECOND;
/// More than one Ethernet packet.
const PROBE_PADDING: [u8; 2000] = [0; 2000];

impl Engine {
    /// Sends this shard's problems to shard 0 if they have changed. Returns when to look again.
    pub fn report_problems(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let oldest_write = self.volumes.values().filter_map(|volume| volume.wal.busy_since()).min();
        let stalls_at = oldest_write.map(|since| since + STALL_NANOS);
        if stalls_at.is_some_and(|time| time <= now) {
            self.cluster.stalled_until = now + STALL_HOLD_NANOS;
        }
        let is_near_limit = |storage| self.is_near_storage_limit(storage, turn);
        let network = &turn.common.network;
        let problems = Problems::of([
            (Problem::DiskFailed, self.volumes.values().any(|volume| volume.has_failed)),
            (Problem::DiskFull, self.volumes.values().any(|volume| volume.is_full)),
            (Problem::DiskStalled, now < self.cluster.stalled_until),
            (Problem::StorageLimit, is_near_limit(Storage::Memory) || is_near_limit(Storage::File)),
            (Problem::MemoryFull, turn.common.retained_bytes_max() < self.retained_bytes()),
            (Problem::NoProgress, now < network.no_progress_until),
            (Problem::Lagging, network.lagging > 0),
            (
                Problem::Unsupported,
                network.unsupported_until.is_some() || !self.cluster.unsupported_records.is_empty(),
            ),
        ]);
        if std::mem::replace(&mut self.cluster.sent_problems, problems) != problems {
            ShardMessage::Cluster(ClusterMessage::Problems(turn.common.shard, problems)).send(0, turn);
        }
        earliest([
            stalls_at.filter(|&time| time > now),
            (!problems.is_empty()).then_some(now + RECHECK_NANOS),
        ])
    }

    /// On shard 0: the problems that this node reports in its heartbeats.
    pub(super) fn own_problems(&self, turn: &Turn<'_>) -> Problems {
        let network = &turn.common.network;
        let nodes = &self.cluster.nodes;
        let alive = network.view.nodes.iter().filter(|(node, view)| **node != network.node && !view.is_down);
        // A node that has sent nothing since this one started has no entry.
        let others: Vec<_> = alive.map(|(node, _)| nodes.peers.get(node)).collect();
        let reachable = || others.iter().flatten().filter(|peer| peer.is_reachable);
        let drops_probes = reachable().any(|peer| peer.has_broken_link());
        let broken = others.len() - reachable().filter(|peer| !peer.has_broken_link()).count();
        let of_node = Problems::of([
            // One broken link does not show which of its ends is at fault.
            (Problem::BrokenLinks, drops_probes && broken > 1 && 2 * broken > others.len()),
            (Problem::ShardStalled, network.has_stalled_shard),
            (Problem::CutLink, nodes.reach_watch.has_cut_link(network.beat_nanos())),
            (Problem::Removed, self.cluster.metadata.state_of(network.node) == Some(NodeState::Removed)),
        ]);
        nodes.problems.values().fold(of_node, |all, &of_shard| all.union(of_shard))
    }

    /// On shard 0, at each heartbeat.
    pub(super) fn ping_shards(&mut self, turn: &mut Turn<'_>) {
        let watch = &mut self.cluster.nodes.shard_watch;
        let has_stalled_shard = watch.has_lasting_stall(turn.common.network.beat_nanos());
        watch.on_beat(turn.common.shards, |shard| {
            ShardMessage::Cluster(ClusterMessage::Ping(has_stalled_shard)).send(shard, turn);
        });
        self.set_stalled_shard(has_stalled_shard, turn);
    }

    pub(super) fn on_ping(&mut self, has_stalled_shard: bool, turn: &mut Turn<'_>) {
        self.cluster.ping_watch.on_ping(turn.clock.now, turn.common.network.beat_nanos());
        self.set_stalled_shard(has_stalled_shard, turn);
        ShardMessage::Cluster(ClusterMessage::Pong(turn.common.shard)).send(0, turn);
    }

    /// On the other shards: notices that the pings have ended. Returns when there is more to do.
    pub(super) fn watch_pings(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        if self.cluster.ping_watch.look(turn.clock.now, turn.common.network.beat_nanos()) {
            self.set_stalled_shard(true, turn);
            return Some(0);
        }
        self.cluster.ping_watch.due()
    }

    fn set_stalled_shard(&mut self, has_stalled_shard: bool, turn: &mut Turn<'_>) {
        let known = &mut turn.common.network.has_stalled_shard;
        if std::mem::replace(known, has_stalled_shard) != has_stalled_shard {
            turn.budget.charge(self.streams.len());
            self.streams.ids().for_each(|id| self.scheduler.wake(id));
        }
    }

    /// Sends a large frame to each node in the data lane. Heartbeats are small and have their own lane, so
    /// they pass a link that replication cannot use.
    pub(super) fn probe_links(&mut self, turn: &mut Turn<'_>) {
        Message::LinkProbe(turn.clock.now, PROBE_PADDING[..].into()).broadcast(METADATA, turn);
    }

    /// Tells the other shards when this one starts or stops receiving catch-ups.
    pub(super) fn share_catch_up_rate(&mut self, turn: &mut Turn<'_>) {
        let this_shard = turn.common.shard;
        let budget = &turn.common.network.catch_ups;
        let is_receiving = budget.incoming.is_used();
        if budget.receiving_shards.contains(&this_shard) == is_receiving {
            return;
        }
        let message = ShardMessage::Cluster(ClusterMessage::Receiving(this_shard, is_receiving));
        for shard in (0..turn.common.shards).filter(|&shard| shard != this_shard) {
            message.send(shard, turn);
        }
        set_receiving(this_shard, is_receiving, turn);
    }
}

/// Records whether a shard is receiving catch-ups.
pub(super) fn set_receiving(shard: u16, is_receiving: bool, turn: &mut Turn<'_>) {
    let shards = &mut turn.common.network.catch_ups.receiving_shards;
    if is_receiving {
        shards.insert(shard);
    } else {
        shards.remove(&shard);
    }
}
