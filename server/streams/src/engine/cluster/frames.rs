//! Dispatches frames from other nodes and cluster messages from other shards, and runs the cluster's timers.

use super::health::set_receiving;
use crate::base::members::{EPOCH_SHIFT, GroupId, METADATA};
use crate::base::node::NodeId;
use crate::base::scheduler::earliest;
use crate::cluster::wire::{Advertisement, Message, ReplicaMessage, Request};
use crate::context::content::Content;
use crate::context::host::{Address, Outgoing};
use crate::context::network::{ITEM_HEAD_BYTES, OUTPUT, View, take_item};
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::shard_message::{ClusterMessage, ShardMessage};
use std::collections::BTreeMap;

impl Engine {
    /// Handles the items of a frame that are for this shard, and passes on the others.
    pub fn on_items(&mut self, from: NodeId, cluster: u64, mut items: &[u8], turn: &mut Turn<'_>) {
        let mut elsewhere = BTreeMap::<u16, Vec<u8>>::new();
        let mut is_valid = true;
        let is_foreign = cluster != 0 && cluster != turn.common.network.view.cluster;
        while let Some((group, item)) = take_item(&mut items) {
            turn.budget.charge_bytes(item.len());
            match (group, self.cluster.homes.shard(group)) {
                (OUTPUT, _) => is_valid &= send_output(&item[ITEM_HEAD_BYTES..], turn).is_some(),
                (..METADATA, _) => is_valid = false,
                (_, shard) if shard != turn.common.shard => {
                    elsewhere.entry(shard).or_default().extend_from_slice(item);
                }
                _ => match Message::decode(&item[ITEM_HEAD_BYTES..]) {
                    Some((message, advertisement)) => {
                        self.on_node_message(from, cluster, group, message, advertisement, turn);
                    }
                    None if is_foreign => turn.common.network.gauges.invalid_frames += 1,
                    None => self.refuse_input(from, Some(group), format_args!("a message"), turn),
                },
            }
        }
        for (shard, items) in elsewhere {
            ShardMessage::Cluster(ClusterMessage::Items(from, cluster, items.into())).send(shard, turn);
        }
        if !is_valid || !items.is_empty() {
            self.refuse_input(from, None, format_args!("a frame"), turn);
        }
        self.settle_credit();
    }

    /// Dispatches one message. Messages from another cluster are ignored, except heartbeats and those through
    /// which a node without a cluster joins one.
    fn on_node_message(
        &mut self,
        from: NodeId,
        cluster: u64,
        group: GroupId,
        message: Message<'_>,
        advertisement: Option<Advertisement>,
        turn: &mut Turn<'_>,
    ) {
        let this_cluster =
            if turn.common.shard == 0 { self.cluster_id() } else { turn.common.network.view.cluster };
        let is_invitation = this_cluster == 0
            && group == METADATA
            && matches!(message, Message::Replica(ReplicaMessage::CatchUp(_) | ReplicaMessage::Raft(_)));
        let lacks_metadata = cluster == 0
            && matches!(message, Message::Replica(ReplicaMessage::Unable(..) | ReplicaMessage::Refusal(_)));
        match message {
            _ if turn.common.is_stopping || from == turn.common.network.node => {}
            Message::Beat(beat) => {
                let advertisement = advertisement.expect("a heartbeat is decoded with its advertisement");
                self.on_heartbeat(from, cluster, *beat, advertisement, turn);
            }
            _ if cluster != this_cluster && !is_invitation && !lacks_metadata => {}
            Message::Gossip(packet) => {
                if let Some(detector) = &mut self.cluster.nodes.detector {
                    detector.receive(packet, turn);
                }
            }
            Message::LinkProbe(sent_at, _) => {
                if let Some(peer) = self.cluster.nodes.peers.get_mut(&from) {
                    peer.on_probe(sent_at);
                }
            }
            Message::StalledShards(shards) => {
                if let Some(peer) = self.cluster.nodes.peers.get_mut(&from) {
                    peer.stalled_shards = shards;
                    self.cluster.nodes.is_view_stale = true;
                }
            }
            Message::Usage(accounts) => _ = self.cluster.nodes.usage.insert(from, accounts),
            Message::Survey(survey) if survey.origin == turn.common.network.node => {
                self.answer_survey(*survey, turn);
            }
            Message::Survey(survey) => ShardMessage::Survey(*survey).send_to_all_shards(turn),
            Message::Balance => ShardMessage::Cluster(ClusterMessage::Balance).send_to_all_shards(turn),
            Message::Scrub(poll) => ShardMessage::Scrub(poll).send_to_all_shards(turn),
            Message::Conflict(why) => self.report_conflict(group, why, turn),
            Message::Replica(message) => self.on_replica_message(from, group, message, turn),
            message => self.on_forwarding_message(from, group, message, turn),
        }
    }

    /// Handles a message from another shard. A message for all shards then goes on to the next lower shard.
    pub fn on_cluster_message(&mut self, message: ClusterMessage, turn: &mut Turn<'_>) {
        match message {
            ClusterMessage::Items(from, cluster, items) => {
                return self.on_items(from, cluster, &items, turn);
            }
            ClusterMessage::Forward(group, request) => {
                return self.send_to_leader(group, Request::decode_own(&request), turn);
            }
            ClusterMessage::View(view) => return self.set_view(view, turn),
            ClusterMessage::Counts(shard, counts) => {
                self.cluster.nodes.counts.insert(shard, counts);
                return;
            }
            ClusterMessage::Problems(shard, problems) => {
                self.cluster.nodes.problems.insert(shard, problems);
                return;
            }
            ClusterMessage::Receiving(shard, is_receiving) => {
                return set_receiving(shard, is_receiving, turn);
            }
            ClusterMessage::Ping(has_stalled_shard) => return self.on_ping(has_stalled_shard, turn),
            ClusterMessage::Pong(shard) => return self.cluster.nodes.shard_watch.on_pong(shard),
            ClusterMessage::Current(changes) => return self.on_current_replicas(&changes, turn),
            ClusterMessage::Recover(group, call) => return self.recover(group, &call, turn),
            ClusterMessage::Conflict(group, why) => return self.report_conflict(group, &why, turn),
            ClusterMessage::Record(group, ref record, ref listing) => {
                self.on_record(group, record, listing.as_deref(), turn);
            }
            ClusterMessage::UnknownRecord(group, ref key) => {
                if self.cluster.homes.shard(group) == turn.common.shard {
                    let problem = format!("the cluster's metadata has an unknown record {key:?}");
                    self.check_record(group, Some(problem), turn);
                }
            }
            ClusterMessage::Applied(sequence) => self.on_applied(sequence, turn),
            ClusterMessage::Usage(ref accounts) => self.usage.on_other_nodes.clone_from(accounts),
            ClusterMessage::MonotonicOffset(node, offset) => {
                turn.common.network.monotonic_offsets.remove(&node);
                turn.common.network.monotonic_offsets.extend(offset.map(|offset| (node, offset)));
            }
            ClusterMessage::Balance => {
                self.streams.change_each(|stream| {
                    if stream
                        .replicator(turn)
                        .is_some_and(|mut replicator| replicator.return_to_preferred(true, turn))
                    {
                        self.scheduler.wake(stream.id);
                    }
                });
            }
        }
        if let Some(next) = turn.common.shard.checked_sub(1) {
            ShardMessage::Cluster(message).send(next, turn);
        }
    }

    pub(super) fn set_view(&mut self, view: View, turn: &mut Turn<'_>) {
        turn.common.network.set_view(view, turn.clock.now);
        self.update_clock(turn.common.wall_clock.uncorrected(turn.clock), turn);
        turn.budget.charge(self.streams.len());
        self.streams.change_each(|stream| {
            self.scheduler.wake(stream.id);
            // Replicas from before a forced recovery may be reachable again, and must learn of the new epoch.
            let cluster = stream.clustered();
            if let Some(tenure) = cluster.tenure.filter(|_| cluster.term() >> EPOCH_SHIFT > 0) {
                Message::Leads { term: cluster.term(), tenure }.broadcast(cluster.id, turn);
            }
        });
        self.cluster.forwarder.on_view_change();
    }

    /// Runs after the streams have had their turns. Returns when there is more to do.
    pub fn work_cluster(&mut self, turn: &mut Turn<'_>) -> Option<u64> {
        let now = turn.clock.now;
        let steps = turn.common.turn_steps;
        let mut due = self.watch_pings(turn);
        if turn.common.shard == 0 {
            let beats = self.watch_nodes(turn);
            let reads = turn.share(steps, |turn| self.read_metadata(turn));
            let reads = reads.or(self.cluster.nodes.is_view_stale.then_some(0));
            due = earliest([reads, Some(beats), turn.share(steps, |turn| self.work_controller(turn))]);
        }
        turn.share(steps, |turn| {
            while !turn.budget.is_spent()
                && let Some(group) = self.cluster.forwarder.next_due(now)
            {
                self.drain_forwarded(group, turn);
                turn.budget.charge(4);
            }
        });
        self.settle_credit();
        self.answer_probes(turn);
        let counts = [turn.common.network.gauges.leaders, turn.common.network.gauges.replicas];
        if std::mem::replace(&mut self.cluster.sent_counts, counts) != counts {
            ShardMessage::Cluster(ClusterMessage::Counts(turn.common.shard, counts)).send(0, turn);
        }
        self.report_current_replicas(turn);
        self.share_catch_up_rate(turn);
        let network = &mut turn.common.network;
        network.flush(turn.host);
        network.unsupported_until.take_if(|until| *until <= now);
        let summary = network.election_log.summarise(now, turn.host);
        earliest([due, self.cluster.forwarder.due(), network.unsupported_until, summary])
    }
}

/// Sends another node's output to a client of this node. Returns `None` if the item is invalid.
fn send_output(bytes: &[u8], turn: &mut Turn<'_>) -> Option<()> {
    let (to, message, content): (Address<'_>, Outgoing<'_>, Content<'_>) =
        postcard::from_bytes(bytes).ok()?;
    let header_bytes_min =
        if let Content::Stored { own_header_bytes, .. } = content { own_header_bytes } else { 0 };
    let is_valid = to.asker.is_none_or(|asker| asker.shard < turn.common.shards)
        && (header_bytes_min..=message.whole.len()).contains(&message.header_bytes);
    if !is_valid {
        return None;
    }
    turn.send(to.into(), message, content);
    Some(())
}
