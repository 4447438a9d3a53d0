//! Connects the streams engine to its cluster: the start, the peers, the load and the frames of channels.

use super::{Shard, ShardState};
use crate::auth::GLOBAL_ACCOUNT;
use crate::base::close_reason::CloseReason;
use crate::base::ids::ConnectionId;
use crate::clients::Client;
use crate::cluster::LinkEffect;
use crate::cluster::coordinator::COORDINATOR;
use crate::cluster::link::Place;
use crate::cluster::notes::{Nodes, Note, RegionReport};
use crate::event::turn::{Turn, UNBOUNDED};
use crate::metrics::Counter;
use ringbolt_streams::{NodeId, NodeLoad};
use std::collections::BTreeMap;

/// Without a quorum, core messaging starts after this many ticks, within the connect timeout of clients.
const START_TICKS_MAX: u32 = 14;

impl Shard {
    /// Whether clients should wait, because this node may not know all streams of its cluster yet.
    pub fn is_starting(&self) -> bool {
        let links = &self.state.bus.sinks.links;
        links.channels.node.is_some() && !links.have_streams_started
    }
}

impl ShardState {
    pub(super) fn continue_start(&mut self, turn: &mut Turn<'_>) {
        let links = &mut self.bus.sinks.links;
        let waits = self.coordinator.is_some() && !links.knows_all_streams;
        let Some(bridge) = self.streams.as_ref().filter(|_| waits) else { return };
        links.start_ticks = links.start_ticks.saturating_add(1);
        let is_clustered = links.channels.node.is_some();
        let is_current = !is_clustered || bridge.streams.cluster_gauges().metadata_current > 0;
        if is_clustered && !links.have_streams_started && (is_current || links.start_ticks > START_TICKS_MAX)
        {
            self.bus.tell_all_shards(Note::StreamsStarted, turn);
        }
        if is_current {
            self.bus.tell_all_shards(Note::StreamsKnown, turn);
        }
    }

    /// Lets a region of one node form its cluster, and tells all shards of the cluster's nodes.
    pub(super) fn watch_region(&mut self, turn: &mut Turn<'_>) {
        let links = &mut self.bus.sinks.links;
        let Some(bridge) = self.streams.as_mut().filter(|_| self.coordinator.is_some()) else { return };
        bridge.streams.set_alone(links.regions.own_nodes.is_empty() && links.is_whole_region(turn));
        let Some(gateways) = links.settings.gateways.as_ref().filter(|_| links.knows_all_streams) else {
            return;
        };
        let nodes = bridge.streams.member_tags().unwrap_or_else(|| vec![gateways.tags.clone()]);
        turn.charge(nodes.len());
        if nodes != links.regions.own_nodes {
            let report = RegionReport { nodes, knows_peers: false };
            let note = Note::Region(links.settings.cluster_name.clone(), report);
            self.bus.tell_all_shards(note, turn);
        }
    }

    /// Lets other nodes lead the streams of accounts whose hub this node cannot reach.
    pub(super) fn migrate_streams(&mut self, turn: &mut Turn<'_>) {
        let (Some(bridge), links) = (&mut self.streams, &mut self.bus.sinks.links) else { return };
        let mut delays = BTreeMap::<&str, Vec<u64>>::new();
        for remote in links.settings.leaf_remotes.iter().filter(|remote| remote.migrate_nanos.is_some()) {
            let account = if remote.account.is_empty() { GLOBAL_ACCOUNT } else { &remote.account };
            delays.entry(account).or_default().extend(remote.migrate_nanos);
        }
        turn.charge(delays.len() * links.directory.len());
        delays.retain(|&account, delays| {
            let place = links.numbers.get(account).copied().map(Place::Leaf);
            let own = links
                .directory
                .values()
                .filter(|link| link.migrates_streams && Some(&link.place) == place.as_ref());
            own.filter(|link| link.is_up.get()).count() < delays.len()
        });
        links.cut_off.retain(|account, _| delays.contains_key(&**account));
        delays.retain(|&account, delays| {
            let since = *links.cut_off.entry(account.to_owned()).or_insert(turn.now);
            delays.iter().any(|&delay| turn.now.since(since) >= delay)
        });
        bridge.streams.avoid_leading(delays.into_keys().map(str::to_owned).collect());
    }

    pub(super) fn set_load(&mut self, cpu_percent: u8, memory_bytes: u64, queued_bytes: u64) {
        let limit = (self.bus.limits().memory_bytes_max * self.bus.limits().shards) as u64;
        let memory_percent = (100 * memory_bytes / limit).min(100) as u8;
        if let Some(bridge) = &mut self.streams {
            bridge.streams.set_load(NodeLoad { cpu_percent, memory_percent, queued_bytes });
        }
    }

    pub(super) fn change_nodes(&mut self, nodes: &Nodes, turn: &mut Turn<'_>) {
        self.bus.sinks.links.channels.set_addresses(&nodes.addresses);
        self.bus.sinks.links.regions.has_only_own_routes = nodes.has_only_own_routes;
        if let Some(bridge) = self.streams.as_mut().filter(|_| self.bus.sinks.own == COORDINATOR) {
            let peers: Vec<NodeId> = nodes.addresses.keys().copied().collect();
            // Beside JetStream, a new cluster would be empty and healthy, and hide the peer's streams.
            bridge.streams.set_peers(&peers, nodes.have_all_routes_answered && !nodes.has_jetstream_peer);
        }
        self.dial_channels(turn);
    }

    pub(super) fn dial_channels(&mut self, turn: &mut Turn<'_>) {
        let links = &mut self.bus.sinks.links;
        turn.charge(links.channels.all.len());
        turn.counters.add(Counter::ClusterFramesDropped, links.channels.expire(turn.now));
        if self.drain.finishing.is_none() {
            for attempt in links.channels.begin_attempts(turn.now) {
                turn.effects.links.push(LinkEffect::Dial(attempt.dial.clone()));
                links.attempts.insert(attempt.dial.ticket, attempt);
            }
        }
    }

    /// Closes the connections that a peer's new one replaces.
    pub(super) fn close_earlier_channels(&mut self, channel: (&str, u32), serial: u64, turn: &mut Turn<'_>) {
        turn.charge(self.bus.sinks.links.connections.len());
        self.for_each_link(|link, bus| {
            let (name, login) = (&*link.connect.name, link.connect.stream_channel);
            if login.is_some_and(|login| (name, login.number) == channel && login.serial < serial) {
                bus.close_now(link.sender.id, CloseReason::Client, turn);
            }
        });
    }

    /// Frames are never deferred: the engine only queues them, and its windows bound their amount.
    #[inline(never)]
    pub(super) fn receive_frames(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(Client::Link(link)) = self.clients.get_mut(id) else { return };
        let Some(((from, reader), bridge)) = link.frames().zip(self.streams.as_mut()) else { return };
        let mut reader = std::mem::take(reader);
        turn.allow(UNBOUNDED);
        turn.counters.add(Counter::ClusterBytesIn, input.len() as u64);
        let result = bridge.receive_frames((from, &mut reader), input, &self.clients, &mut self.bus, turn);
        let Some(Client::Link(link)) = self.clients.get_mut(id) else { return };
        match (result, link.frames()) {
            (Ok(()), Some((_, own))) => *own = reader,
            (Ok(()), None) => {}
            (Err(error), _) => link.refuse_frame(error, &mut self.bus, turn),
        }
    }
}
