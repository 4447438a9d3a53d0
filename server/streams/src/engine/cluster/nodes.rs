//! Exchanges heartbeats between nodes, derives the view of the cluster from them, and forms a new cluster.

use super::state::{METADATA_ID, Nodes};
use crate::base::features::Release;
use crate::base::health::Problem;
use crate::base::members::{METADATA, Point};
use crate::base::node::NodeId;
use crate::base::time::{MILLISECOND, SECOND};
use crate::cluster::clocks::ClockReport;
use crate::cluster::detector::Detector;
use crate::cluster::node_health::Peer;
use crate::cluster::wire::{Advertisement, Beat, Health, Message};
use crate::config::metadata_records::{NodeState, Profile};
use crate::context::network::{NodeView, View};
use crate::context::tiers::StoredByTier;
use crate::context::turn::Turn;
use crate::engine::state::Engine;
use crate::engine::usage::add_to;
use crate::machine::command::{Birth, Command};
use crate::shard_message::{ClusterMessage, ShardMessage};
use crate::stream::replica::state::put_local;
use std::collections::BTreeMap;

/// The heartbeats to wait before forming a cluster, so that nodes that start together can find each other.
const AGREED_BEATS_MIN: u32 = 3;
/// An unfinished cluster is abandoned after this many heartbeats.
const ORPHANED_BEATS_MAX: u32 = 100;
/// A node whose last heartbeat is more recent than this is not down, whatever the failure detector reports.
const SILENCE_NANOS: u64 = 4 * SECOND;
/// A starting node waits this long for the majority's time before it serves its streams.
const CLOCK_WAIT_NANOS: u64 = SECOND;
/// A node that is not a member is forgotten this long after its last heartbeat.
const FORGET_NANOS: u64 = 60 * SECOND;
/// The shards are not told of a smaller change of a node's monotonic offset.
const OFFSET_NOISE_NANOS: u64 = MILLISECOND;
const METADATA_CONFIG: &str =
    r#"{"name":"$METADATA","max_msgs_per_subject":1,"max_msgs":-1,"max_bytes":-1,"max_msg_size":-1}"#;

impl Engine {
    /// Sends heartbeats, updates the view and checks the nodes' health, as due. Returns when the next
    /// heartbeat is due.
    pub(super) fn watch_nodes(&mut self, turn: &mut Turn<'_>) -> u64 {
        let nodes = &mut self.cluster.nodes;
        let now = turn.clock.now;
        if nodes.beat_at <= now {
            if nodes.detector.is_none() {
                nodes.started_at = now;
                turn.common.network.view.boot = turn.random();
            }
            let starts = self.volumes[&0].root.epoch;
            nodes.detector.get_or_insert_with(|| Detector::new(starts, turn)).run_timers(turn);
            nodes.beat_at = now + turn.common.network.beat_nanos();
            for peer in nodes.peers.values_mut() {
                peer.missed = peer.missed.saturating_add(1);
            }
            let others = nodes.peers.iter().filter(|(node, _)| **node != turn.common.network.node);
            nodes.reach_watch.on_beat(others.map(|(_, peer)| peer));
            self.ping_shards(turn);
            self.send_beats(turn);
            self.abandon_unfinished_cluster(turn);
            self.form_cluster(turn);
            self.cluster.forwarder.watch_metadata_leader();
        }
        if std::mem::take(&mut self.cluster.nodes.is_view_stale) {
            self.update_view(turn);
        }
        if self.cluster.nodes.check_at <= now {
            self.cluster.nodes.check_at = now + SECOND;
            self.check_nodes(turn);
            self.probe_links(turn);
            self.share_usage(turn);
        }
        self.cluster.nodes.beat_at
    }

    pub(super) fn send_beats(&mut self, turn: &mut Turn<'_>) {
        let nodes = &self.cluster.nodes;
        let common = &*turn.common;
        let now = turn.clock.now;
        let this_node = common.network.node;
        let settings = &common.network.settings;
        let beat = Beat {
            profile: Profile {
                name: common.settings.server_name.clone(),
                zone: settings.zone.clone(),
                tags: settings.tags.clone(),
            },
            boot: common.network.view.boot,
            time: now,
            echo: Some(now),
            founder: nodes
                .linked
                .iter()
                .min()
                .or(common.network.is_alone.then_some(&this_node))
                .filter(|_| nodes.have_all_routes_answered)
                .map(|&lowest| lowest.min(this_node)),
            stored: self.metadata_stream().map_or(0, |stream| stream.machine.counters.last),
            applied: self.cluster.metadata.applied,
            load: nodes.load,
            has_disk_fault: !self.catalogue.failed.is_empty(),
            is_leaving: common.is_shutting_down,
            stored_bytes_max: common.settings.stored_bytes_max,
            leaders: nodes.counts.values().map(|[leaders, _]| leaders).sum(),
            replicas: nodes.counts.values().map(|[_, replicas]| replicas).sum(),
        };
        let agreement = common.network.view.clock.filter(|agreement| !agreement.is_disputed);
        let clock = ClockReport {
            system: common.wall_clock.system_epoch(),
            agreed: agreement.map(|agreement| agreement.epoch),
        };
        let problems = self.own_problems(turn);
        let reach = nodes.reach_watch.reach();
        let mut advertisement =
            Advertisement { release: Release::current(), clock, problems, misses_probes: false, reach };
        let stalled = nodes.shard_watch.stalled();
        for &node in &nodes.linked {
            let peer = nodes.peers.get(&node);
            advertisement.misses_probes = peer.is_some_and(Peer::are_probes_late);
            let echo = peer.and_then(|peer| peer.echo(now));
            Beat { echo, ..beat.clone() }.send(&advertisement, node, turn);
            if !stalled.is_empty() {
                Message::StalledShards(stalled.clone()).send(node, METADATA, turn);
            }
        }
        self.cluster.nodes.peers.entry(this_node).or_default().on_heartbeat(0, beat, advertisement, now);
        self.cluster.nodes.is_view_stale = true;
    }

    /// Handles a heartbeat. `cluster` is the id of the sender's cluster, or 0 if it has none.
    pub(super) fn on_heartbeat(
        &mut self,
        from: NodeId,
        cluster: u64,
        beat: Beat,
        advertisement: Advertisement,
        turn: &mut Turn<'_>,
    ) {
        let this_cluster = self.cluster_id();
        let stored = self.metadata_stream().map_or(0, |stream| stream.machine.counters.last);
        let network = &turn.common.network;
        let leads = self.metadata_leader(&network.view, network.node) == Some(from);
        let peer = self.cluster.nodes.peers.entry(from).or_default();
        let was_leader = std::mem::replace(&mut peer.has_beat_as_leader, leads);
        let is_new =
            (peer.beat.boot, peer.cluster, peer.beat.stored > 0) != (beat.boot, cluster, beat.stored > 0);
        let affects_view =
            is_new || !peer.is_reachable || peer.beat.applied != beat.applied || leads != was_leader;
        let is_first = !peer.has_recent_heartbeat() || peer.beat.boot != beat.boot;
        peer.on_heartbeat(cluster, beat, advertisement, turn.clock.now);
        let shared = turn.common.network.monotonic_offsets.get(&from).copied();
        let change = shared.zip(peer.monotonic_offset).map(|(shared, own)| shared.abs_diff(own));
        if change.map_or(shared != peer.monotonic_offset, |nanos| nanos > OFFSET_NOISE_NANOS) {
            let message = ClusterMessage::MonotonicOffset(from, peer.monotonic_offset);
            ShardMessage::Cluster(message).send_to_all_shards(turn);
        }
        // A node drops the probes of a cluster that it has not joined.
        if !self.cluster.metadata.is_loaded {
            peer.excuse_probes();
        }
        self.cluster.nodes.is_view_stale |= affects_view;
        let name = &peer.beat.profile.name;
        if is_new && *name == turn.common.settings.server_name {
            turn.host.log(
                true,
                format_args!("another server is also named {name:?}; only one of them can hold streams"),
            );
        }
        if peer.is_foreign(this_cluster) && stored == 0 && (peer.beat.stored > 0 || cluster < this_cluster) {
            // This node's cluster was never completed, and holds nothing.
            self.update_and_wake(METADATA_ID, |stream| stream.discard(true, turn));
        } else if peer.is_foreign(this_cluster) && is_new && peer.beat.stored > 0 {
            turn.host.log(
                true,
                format_args!(
                    "the store of server {name:?} belongs to another cluster; no streams are shared"
                ),
            );
        } else if is_first && self.cluster.nodes.detector.is_some() {
            self.send_beats(turn);
        }
    }

    /// Deletes the metadata of a cluster that lost its founder's store before other nodes became voters. Such
    /// a cluster holds nothing, and is formed again.
    fn abandon_unfinished_cluster(&mut self, turn: &mut Turn<'_>) {
        let nodes = &self.cluster.nodes;
        let this_node = turn.common.network.node;
        let is_empty = |node| {
            nodes.peers.get(node).is_some_and(|peer| {
                peer.has_recent_heartbeat() && peer.beat.stored == 0 && peer.beat.founder.is_some()
            })
        };
        let is_present = |node| node == this_node || nodes.linked.contains(&node);
        let members = self.metadata_stream().map(|stream| &stream.machine.replication.members);
        let is_orphaned = nodes.linked.iter().chain([&this_node]).all(is_empty)
            && members
                .is_some_and(|all| !all.has_quorum(|replica| all.node_of(replica).is_some_and(is_present)));
        self.cluster.nodes.orphaned_beats = if is_orphaned { nodes.orphaned_beats + 1 } else { 0 };
        if self.cluster.nodes.orphaned_beats > ORPHANED_BEATS_MAX {
            self.update_and_wake(METADATA_ID, |stream| stream.discard(true, turn));
        }
    }

    /// The node with the lowest id forms a cluster, once all nodes name it as founder and none is in a
    /// cluster.
    fn form_cluster(&mut self, turn: &mut Turn<'_>) {
        let nodes = &mut self.cluster.nodes;
        let this_node = turn.common.network.node;
        let agrees = |node| {
            nodes.peers.get(node).is_some_and(|peer| {
                peer.is_reachable && peer.cluster == 0 && peer.beat.founder == Some(this_node)
            })
        };
        let all_agree =
            !self.streams.contains_key(&METADATA_ID) && nodes.linked.iter().chain([&this_node]).all(agrees);
        nodes.agreed_beats = if all_agree { nodes.agreed_beats + 1 } else { 0 };
        if nodes.agreed_beats < AGREED_BEATS_MIN {
            return;
        }
        let birth = Birth { account: String::new(), created: turn.clock.unix, seed: turn.random() | 1 };
        let mut commands = Vec::new();
        put_local(Command::Create(birth.clone(), METADATA_CONFIG), &mut commands);
        if let Ok(id) = self.create_replica(METADATA, birth, METADATA_CONFIG, true, turn) {
            turn.host.log(
                false,
                format_args!("forming a new cluster of {} nodes", self.cluster.nodes.linked.len() + 1),
            );
            self.update_and_wake(id, |stream| stream.lead_alone(Point { term: 1, index: 1 }, commands, turn));
        }
    }

    /// The node that leads the metadata, if this node knows one.
    pub(super) fn metadata_leader(&self, view: &View, this_node: NodeId) -> Option<NodeId> {
        let is_leaderless = self
            .metadata_stream()
            .and_then(|stream| stream.group())
            .is_some_and(|group| group.health < Health::Partial && group.consensus.leader().is_none());
        self.tenure(METADATA)
            .and(Some(this_node))
            .or_else(|| self.cluster.forwarder.leader(METADATA, view))
            .filter(|_| !is_leaderless)
    }

    /// Whether this node follows a metadata leader and has caught up with it.
    fn has_current_metadata(&self, view: &View, was_current: bool, this_node: NodeId) -> bool {
        let Some(stream) = self.metadata_stream() else { return false };
        let follows = stream
            .group()
            .is_some_and(|group| group.health <= Health::Unfit && group.consensus.leader().is_some());
        let applied = self.cluster.metadata.applied;
        // After a restart, a node applies its last records only once it has been elected, so its earlier
        // heartbeats count too few.
        let has_caught_up = |leader| match self.cluster.nodes.peers.get(&leader) {
            _ if leader == this_node => was_current || applied >= stream.machine.counters.last,
            Some(peer) => was_current || peer.has_beat_as_leader && applied >= peer.beat.stored,
            None => false,
        };
        follows && view.is_loaded && self.metadata_leader(view, this_node).is_some_and(has_caught_up)
    }

    fn view_of(&self, node: NodeId, profile: &Profile, this_node: NodeId, now: u64) -> NodeView {
        let nodes = &self.cluster.nodes;
        let peer = nodes.peers.get(&node);
        let is_reachable = peer.is_some_and(|peer| peer.is_reachable);
        let is_silent = now >= peer.map_or(nodes.started_at, |peer| peer.heard_at) + SILENCE_NANOS;
        let is_dead = is_silent && !nodes.detector.as_ref().is_some_and(|detector| detector.is_alive(node));
        let has_left = self.cluster.metadata.state_of(node).is_some_and(|state| state != NodeState::Member);
        NodeView {
            profile: profile.clone(),
            is_connected: node == this_node || nodes.linked.contains(&node),
            is_reachable,
            boot: peer.map_or(0, |peer| peer.beat.boot),
            changes: peer.map_or(0, |peer| peer.changes),
            is_down: !is_reachable && (is_dead || has_left),
            is_gone: !is_reachable && has_left,
            can_store: peer.is_some_and(Peer::can_store),
            is_stable: peer.is_some_and(Peer::is_stable),
            is_responsive: peer.is_some_and(Peer::is_responsive),
            is_cut_off: peer.is_some_and(Peer::is_cut_off),
            stalled_shards: peer.map(|peer| peer.stalled_shards.clone()).unwrap_or_default(),
        }
    }

    /// Computes the view again, and sends it to all shards if it has changed.
    fn update_view(&mut self, turn: &mut Turn<'_>) {
        let cluster = self.cluster_id();
        let now = turn.clock.now;
        let this_node = turn.common.network.node;
        let Nodes { peers, linked, .. } = &mut self.cluster.nodes;
        for (node, peer) in peers {
            peer.update_reachability(cluster, *node == this_node || linked.contains(node));
        }
        let clock = self.agree_on_time(turn);
        let nodes = &self.cluster.nodes;
        let metadata = &self.cluster.metadata;
        let before = &turn.common.network.view;
        let mut view = View {
            cluster,
            boot: before.boot,
            is_loaded: metadata.is_loaded && (clock.is_some() || now >= nodes.started_at + CLOCK_WAIT_NANOS),
            features: self.shared_features(),
            clock,
            leads_metadata: self.tenure(METADATA).is_some(),
            is_member: metadata.is_member(this_node),
            avoids_leading: nodes.lasting_problems(this_node).iter().any(Problem::prevents_leading),
            ..View::default()
        };
        let recorded = metadata
            .nodes
            .iter()
            .filter(|(node, _)| !nodes.peers.contains_key(node))
            .map(|(node, record)| (node, &record.profile));
        for (&node, profile) in
            nodes.peers.iter().map(|(node, peer)| (node, &peer.beat.profile)).chain(recorded)
        {
            let is_member = metadata.is_member(node);
            let node_view = self.view_of(node, profile, this_node, now);
            let is_down = node_view.is_down;
            view.available_nodes +=
                usize::from(is_member && nodes.peers.get(&node).is_some_and(Peer::accepts_replicas));
            view.nodes.insert(node, node_view);
            if is_down != before.is_down(node) && is_member {
                turn.host.log(
                    is_down,
                    format_args!(
                        "server {:?} is {}",
                        profile.name,
                        if is_down { "down" } else { "up again" }
                    ),
                );
            }
        }
        view.is_current = self.has_current_metadata(&view, before.is_current, this_node);
        let has_changed = view != *before;
        let has_begun_to_lead = view.leads_metadata && !before.leads_metadata;
        if let Some(controller) = &mut self.cluster.controller {
            controller.wake();
            if has_changed {
                controller.request_sweep();
            }
        }
        if has_changed {
            for shard in 1..turn.common.shards {
                ShardMessage::Cluster(ClusterMessage::View(view.clone())).send(shard, turn);
            }
            self.set_view(view, turn);
        }
        // The other nodes are not current before they have this heartbeat.
        if has_begun_to_lead {
            self.send_beats(turn);
        }
    }

    /// Runs once per second: forgets former nodes, logs changes of health, and repeats warnings every 30
    /// seconds.
    fn check_nodes(&mut self, turn: &mut Turn<'_>) {
        let nodes = &mut self.cluster.nodes;
        let records = &self.cluster.metadata.nodes;
        let now = turn.clock.now;
        let is_member =
            |node: &NodeId| records.get(node).is_some_and(|record| record.state == NodeState::Member);
        nodes.peers.retain(|node, peer| is_member(node) || now < peer.heard_at + FORGET_NANOS);
        for node in Vec::from_iter(turn.common.network.monotonic_offsets.keys().copied()) {
            if !nodes.peers.contains_key(&node) {
                ShardMessage::Cluster(ClusterMessage::MonotonicOffset(node, None)).send_to_all_shards(turn);
            }
        }
        let this_node = turn.common.network.node;
        for (node, peer) in &mut nodes.peers {
            if let Some(change) = peer.check_health().filter(|_| is_member(node) || *node == this_node) {
                turn.host
                    .log(peer.is_unhealthy, format_args!("server {:?} {change}", peer.beat.profile.name));
            }
        }
        for node in turn.common.network.reachable_peers() {
            if let Some(detector) = &mut nodes.detector
                && !detector.is_alive(node)
            {
                detector.announce(node, turn);
            }
        }
        if (now - nodes.started_at) / SECOND % 30 != 5 {
            return;
        }
        if turn.common.network.view.is_loaded {
            self.warn_without_agreed_time(turn);
        } else if turn.common.network.view.cluster == 0 {
            let reason = "a new cluster forms only when all configured routes have answered";
            turn.host.log(true, format_args!("streams are unavailable: {reason}"));
        }
    }

    /// Sends this node's usage to the other nodes, and theirs to all shards. An account's limits count all
    /// replicas on all nodes.
    fn share_usage(&mut self, turn: &mut Turn<'_>) {
        let mut is_limited = |account| {
            turn.host.tiers(account).is_some()
                || turn.host.allowance(account).is_some_and(|limits| limits.stored_bytes_max() != [None; 2])
        };
        let limited = self.usage.accounts.iter().filter(|(account, _)| is_limited(account));
        Message::Usage(limited.map(|(account, usage)| (account.clone(), usage.stored_by_tier())).collect())
            .broadcast(METADATA, turn);
        self.cluster.nodes.usage.retain(|&node, _| !turn.common.network.view.is_down(node));
        let mut sums = BTreeMap::<String, StoredByTier>::new();
        for (account, stored) in self.cluster.nodes.usage.values().flatten() {
            add_to(sums.entry(account.clone()).or_default().as_flattened_mut(), stored.as_flattened());
        }
        if sums != self.usage.on_other_nodes {
            ShardMessage::Cluster(ClusterMessage::Usage(sums)).send_to_all_shards(turn);
        }
    }
}
