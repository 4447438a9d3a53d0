//! Events and reports of links to other servers, and the coordinator's connection to the shards.

use super::{Shard, ShardState};
use crate::auth::{Delegation, Protocol};
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::CONNECT_STEPS;
use crate::bus::Bus;
use crate::clients::Client;
use crate::clients::link::LinkClient;
use crate::clients::sender::{Sender, Stage};
use crate::cluster::coordinator::{COORDINATOR, Coordinator};
use crate::cluster::filter::Filter;
use crate::cluster::gateway::{NameHash, ReplyPrefix};
use crate::cluster::link::Place;
use crate::cluster::notes::{Attempt, ClusterName, Dismissal, Gossip, Note, Order, Peer, Report, View};
use crate::cluster::{
    ClusterStatus, DialTarget, Endpoint, LinkEffect, LinkEvent, LinkOpening, LinkReport, LinkSettings,
};
use crate::delivery::receiver::Receiver;
use crate::event::turn::{Turn, UNBOUNDED};
use crate::event::{Dialect, Opening};
use crate::metrics::Counter;
use crate::monitoring::incidents::{Incident, Severity};
use ringbolt_protocol::nats::link::{CompressionMode, is_word};
use std::collections::BTreeSet;
use std::rc::Rc;

impl Shard {
    /// Up to `most` links starting at slot `from`, and the cursor for the next page. Each report lists up to
    /// `interest_max` subscriptions.
    pub fn report_links(
        &self,
        from: u32,
        most: usize,
        interest_max: usize,
    ) -> (Vec<LinkReport>, Option<u32>) {
        let ports = self.state.bus.sinks.links.ports.range(ConnectionId { slot: from, generation: 0 }..);
        let mut ids = ports.filter(|(_, port)| port.link.is_up.get()).map(|(&id, _)| id);
        let reports =
            ids.by_ref().take(most).filter_map(|id| self.state.report_link(id, interest_max)).collect();
        (reports, ids.next().map(|id| id.slot))
    }

    pub fn cluster_status(&self) -> ClusterStatus {
        let links = &self.state.bus.sinks.links;
        let up = links.directory.values().filter(|link| link.is_up.get());
        let routes: Vec<_> = up.clone().filter(|link| link.is_route()).collect();
        let texts = |urls: &[Endpoint]| urls.iter().map(Endpoint::to_string).collect();
        let peer_ids: BTreeSet<String> = routes.iter().map(|link| link.server_id.clone()).collect();
        let expected = links.settings.routes.as_ref().map_or(0, |routes| routes.expected_nodes);
        ClusterStatus {
            is_whole: if expected > 1 {
                peer_ids.len() + 1 >= expected
            } else {
                self.state.have_all_routes_answered
            },
            name: links.view.name.text.clone(),
            peers: peer_ids.len(),
            peer_ids,
            routes: routes.len(),
            leaves: up.filter(|link| link.is_leaf()).count(),
            gateways: links.view.clusters.iter().map(|(name, urls)| (name.clone(), texts(urls))).collect(),
            gateway_urls: links.view.urls.gateways.clone(),
            remote_streams: links
                .remote_streams
                .counts()
                .map(|(name, count)| (name.to_owned(), count))
                .collect(),
            task_leaves: links.task_leaves.iter().map(|key| key.cluster.clone()).collect(),
            connect_urls: links.connect_urls(false, links.is_leaving),
            websocket_urls: links.connect_urls(true, links.is_leaving),
        }
    }
}

impl ShardState {
    fn report_link(&self, id: ConnectionId, interest_max: usize) -> Option<LinkReport> {
        let Client::Link(client) = self.clients.get(id)? else { return None };
        let (port, mut connection) = (self.bus.sinks.links.ports.get(&id)?, self.report_of(id)?);
        match &port.link.place {
            Place::Leaf(_) => {}
            Place::Pinned(account) => connection.account = account.into(),
            Place::Only | Place::Pooled(_) | Place::Inbound | Place::Outbound => connection.account.clear(),
        }
        (connection.subscriptions, connection.round_trip_nanos) =
            (port.interest.len(), client.round_trip_nanos);
        let interest = port.interest.keys().take(interest_max).map(|key| {
            let mut parts = key.split(' ');
            let [account, pattern, group] =
                [(); 3].map(|()| parts.next().filter(|part| !part.is_empty()).map(str::to_owned));
            (account.unwrap_or_else(|| connection.account.to_string()), pattern.unwrap_or_default(), group)
        });
        Some(LinkReport {
            interest: interest.collect(),
            connection,
            role: port.link.role,
            server_id: port.link.server_id.clone(),
            cluster: (if client.is_gateway { &client.info.gateway } else { &client.info.cluster }).clone(),
            compression: client.compression.map_or(CompressionMode::Off, CompressionMode::Level),
            is_dialled: client.attempt.is_some(),
            is_configured: client.attempt.as_ref().is_some_and(|attempt| !attempt.dial.is_discovered),
            is_isolated: port.link.is_isolated,
            import: Filter::from_wire(&client.info.import).0,
            export: Filter::from_wire(&client.info.export).0,
        })
    }

    #[cold]
    #[inline(never)]
    pub(super) fn on_link_event(&mut self, event: &LinkEvent, turn: &mut Turn<'_>) {
        match event {
            LinkEvent::Configure(settings) => self.configure_links(settings, turn),
            &LinkEvent::DialFailed { ticket, ref error } => {
                match self.bus.sinks.links.attempts.remove(&ticket).and_then(|attempt| attempt.channel) {
                    Some(id) => self.bus.sinks.channel_ended(id, error, turn),
                    None => {
                        self.bus.tell_coordinator(Report::DialFailed { ticket, error: error.clone() }, turn);
                    }
                }
            }
            &LinkEvent::Load { cpu_percent, memory_bytes, queued_bytes } => {
                self.set_load(cpu_percent, memory_bytes, queued_bytes);
            }
            LinkEvent::Discovered(endpoint) => {
                // The address stands in for the server's id until the dial reveals that.
                let (id, endpoint) = (endpoint.to_string(), Some(endpoint.clone()));
                let peer = Peer { id, endpoint, gossip: Gossip::Always, ..Peer::default() };
                self.bus.tell_coordinator(Report::Discovered(peer), turn);
            }
            LinkEvent::ForgetCluster(name) => {
                self.bus.tell_all_shards(Note::Order(Box::new(Order::ForgetCluster(name.clone()))), turn);
            }
            LinkEvent::Signed { connection, jwt, nkey, signature } => {
                self.with_link(*connection, |link, bus| {
                    link.send_leaf_login([jwt, nkey, signature], bus, turn);
                });
            }
        }
    }

    fn configure_links(&mut self, settings: &LinkSettings, turn: &mut Turn<'_>) {
        let mut settings = settings.clone();
        if let (Some(gateways), Some(before)) =
            (&mut settings.gateways, &self.bus.sinks.links.settings.gateways)
        {
            gateways.remember_removed(before);
        }
        let settings = Rc::new(settings);
        let before = std::mem::replace(&mut self.bus.sinks.links.settings, Rc::clone(&settings));
        if !self.bus.sinks.links.is_enabled {
            self.enable_links(turn);
        }
        self.for_each_link(|link, bus| link.change_settings(&before, bus, turn));
        self.coordinate(turn, |coordinator, now| coordinator.configure(settings, now));
    }

    fn enable_links(&mut self, turn: &mut Turn<'_>) {
        assert_eq!(self.opened, 0, "links are enabled before the first connection");
        let Bus { identity, accounts, sinks, stream_hooks, .. } = &mut self.bus;
        sinks.links.domain = stream_hooks.as_ref().map(|hooks| hooks.domain.clone()).unwrap_or_default();
        let (settings, is_unnamed) = (&sinks.links.settings, sinks.links.settings.cluster_name.is_empty());
        let is_generated = is_unnamed && settings.routes.is_some();
        // A lone leaf node is a cluster too, so that a hub cluster never returns its interest to it.
        let is_lone_leaf = is_unnamed && !settings.leaf_remotes.is_empty();
        let text = match is_lone_leaf && !is_generated && is_word(identity.server_name.as_bytes()) {
            true => &identity.server_name,
            false if is_lone_leaf || is_generated => &identity.server_id,
            false => &settings.cluster_name,
        };
        sinks.links.view.name = ClusterName { text: text.clone(), is_generated };
        (sinks.links.is_enabled, sinks.links.server_name) = (true, identity.server_name.clone());
        sinks.links.reply_prefix = sinks.links.settings.gateways.as_ref().map(|_| ReplyPrefix {
            cluster: NameHash::of(&sinks.links.settings.cluster_name),
            server: NameHash::of(&identity.server_id),
        });
        accounts.imports.name_server(&identity.server_id);
        accounts.enable_links();
        if sinks.own == COORDINATOR {
            let (view, seed) = (sinks.links.view.clone(), turn.random.number());
            self.coordinator =
                Some(Box::new(Coordinator::new(&identity.server_id, sinks.limits.shards, view, seed)));
        }
        self.bus.review_accounts(std::iter::empty());
        if let Some(bridge) = &mut self.streams {
            bridge.register_again(&mut self.bus, turn);
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn open_link(
        &mut self,
        id: ConnectionId,
        opening: &Opening,
        how: LinkOpening,
        turn: &mut Turn<'_>,
    ) {
        let (number, bus) = (self.next_number(), &mut self.bus);
        assert!(bus.sinks.links.is_enabled && opening.dialect == Dialect::Nats, "links are configured first");
        let attempt = match how {
            LinkOpening::Dialled(ticket) => {
                Some(bus.sinks.links.attempts.remove(&ticket).expect("a dial is answered once"))
            }
            LinkOpening::AcceptedRoute | LinkOpening::AcceptedGateway | LinkOpening::AcceptedLeaf => None,
        };
        let mut sender = Sender::new(id, number, Stage::AwaitingHello, opening, turn.now);
        sender.is_route =
            attempt.as_ref().map_or(how != LinkOpening::AcceptedLeaf, |attempt| attempt.remote.is_none());
        let is_gateway =
            attempt.as_ref().map_or(how == LinkOpening::AcceptedGateway, |attempt| attempt.cluster.is_some());
        // Clients and leaf nodes must not be able to keep a server out of its cluster.
        let is_full = how == LinkOpening::AcceptedLeaf
            && bus.sinks.delivery.receivers.len() >= bus.limits().connections_max;
        bus.sinks.delivery.receivers.insert(Receiver::new(id, Protocol::Nats));
        bus.sinks.links.connections.insert(id);
        let mut link = Box::new(LinkClient::new(sender, attempt, opening.nonce));
        link.is_gateway = is_gateway;
        bus.sinks.memory.add(MemoryKind::Connections, link.own_bytes());
        link.begin(bus, turn);
        if is_full || bus.draining {
            let reason = if is_full { CloseReason::ConnectionsMax } else { CloseReason::Shutdown };
            link.close(reason, reason.nats(), bus, turn);
        }
        self.clients.insert(Client::Link(link));
    }

    fn with_link(&mut self, id: ConnectionId, act: impl FnOnce(&mut LinkClient, &mut Bus)) {
        if let Some(Client::Link(link)) =
            self.clients.get_mut(id).filter(|_| self.bus.sinks.delivery.is_open(id))
        {
            act(link, &mut self.bus);
        }
    }

    pub(super) fn for_each_link(&mut self, mut act: impl FnMut(&mut LinkClient, &mut Bus)) {
        let ids: Vec<ConnectionId> = self.bus.sinks.links.connections.iter().copied().collect();
        ids.into_iter().for_each(|id| self.with_link(id, &mut act));
    }

    /// Calls the coordinator, if this shard runs it, and sends its orders.
    pub(super) fn coordinate(&mut self, turn: &mut Turn<'_>, act: impl FnOnce(&mut Coordinator, Nanos)) {
        let Some(coordinator) = &mut self.coordinator else { return };
        turn.charge(CONNECT_STEPS);
        coordinator.is_leaving = self.drain.finishing.is_some();
        act(coordinator, turn.now);
        if self.bus.sinks.links.channels.node.is_some() {
            coordinator.log_jetstream_peers();
        }
        // Clustered streams, a full resolver and MQTT publishers all wait for the configured routes.
        let has_operator = self.bus.accounts.access().delegation == Delegation::Operator;
        if self.bus.sinks.links.channels.node.is_some() || has_operator || self.bus.limits().mqtt.is_enabled {
            coordinator.publish_nodes();
        }
        for (shard, order) in coordinator.orders.drain(..) {
            self.bus.tell_shard(shard, Note::Order(Box::new(order)), turn);
        }
    }

    #[inline(never)]
    pub(super) fn follow_order(&mut self, order: Order, turn: &mut Turn<'_>) {
        match order {
            Order::Dial(attempt) => self.dial(*attempt, turn),
            Order::Admit(id, place) => self.with_link(id, |link, bus| link.admit_route(place, bus, turn)),
            Order::Close(id, why) => self.with_link(id, |link, bus| link.dismiss(why, bus, turn)),
            Order::Gossip(id, peers, account) => {
                self.with_link(id, |link, bus| {
                    peers.into_iter().for_each(|peer| link.gossip(peer, &account, bus, turn));
                });
            }
            // Its routes close first, but clients and leaf nodes of a stopping server need the other URLs.
            Order::View(_) if self.drain.finishing.is_some() => {}
            Order::View(view) => self.change_view(view, turn),
            Order::Nodes(nodes) => {
                self.have_all_routes_answered = nodes.have_all_routes_answered;
                self.bus.mqtt.peers.knows_cluster = nodes.is_whole || !nodes.addresses.is_empty();
                if self.bus.sinks.links.channels.node.is_some() {
                    self.change_nodes(&nodes, turn);
                }
            }
            Order::ChannelAccepted { server_id, node, number, serial } => {
                self.bus.sinks.links.channels.retry_now(node);
                self.close_earlier_channels((&server_id, number), serial, turn);
            }
            Order::ForgetCluster(name) => {
                self.for_each_link(|link, bus| link.ask_to_forget(&name, bus, turn));
                self.bus.apply_note(Note::ForgetCluster(name), turn);
            }
            Order::Log(words) => {
                turn.effects.incidents.push(Incident { connection: None, severity: Severity::Error, words });
            }
        }
    }

    fn dial(&mut self, mut attempt: Attempt, turn: &mut Turn<'_>) {
        let ticket = attempt.dial.ticket;
        if let Some(remote) = &attempt.remote {
            // During a reload, this shard's settings may differ from the coordinator's.
            let index = self.bus.sinks.links.settings.leaf_remotes.iter().position(|other| other == remote);
            match LinkClient::find_account(&remote.account, &self.bus)
                .and(index.ok_or("a reload is under way".into()))
            {
                Ok(index) => attempt.dial.target = DialTarget::Leaf(index),
                Err(error) => return self.bus.tell_coordinator(Report::DialFailed { ticket, error }, turn),
            }
        }
        if let Some((cluster, gateways)) =
            attempt.cluster.as_ref().zip(self.bus.sinks.links.settings.gateways.as_ref())
        {
            attempt.dial.target = DialTarget::Gateway(gateways.position(cluster));
        }
        if self.drain.finishing.is_none() {
            turn.counters.add(Counter::LinkDials, 1);
            turn.effects.links.push(LinkEffect::Dial(attempt.dial.clone()));
            self.bus.sinks.links.attempts.insert(ticket, attempt);
        }
    }

    fn change_view(&mut self, view: View, turn: &mut Turn<'_>) {
        let View { name, urls, clusters } = std::mem::replace(&mut self.bus.sinks.links.view, view.clone());
        let [tcp, websocket] = &mut self.bus.sinks.links.has_had_peer_urls;
        *tcp |= !view.urls.clients.is_empty();
        *websocket |= !view.urls.websocket.is_empty();
        if view.clusters.iter().any(|cluster| !clusters.contains(cluster)) {
            self.for_each_link(|link, bus| link.gossip_clusters(bus, turn));
        }
        self.for_each_link(|link, bus| match link.sender.is_route {
            true if link.is_gateway && urls.gateways != view.urls.gateways => link.send_update(bus, turn),
            true if name != view.name => link.send_update(bus, turn),
            // The peer knows this cluster by its old name.
            false if name.text != view.name.text => link.dismiss(Dismissal::Removed, bus, turn),
            false if (&urls.leaves, &urls.websocket) != (&view.urls.leaves, &view.urls.websocket) => {
                link.send_update(bus, turn);
            }
            _ => {}
        });
        let links = &self.bus.sinks.links;
        let advertises = links.settings.routes.as_ref().is_some_and(|routes| !routes.no_advertise);
        let [old, new] = [urls, view.urls].map(|urls| (urls.clients, urls.websocket, urls.native));
        if advertises && old != new {
            let sweep = self.sweep.get_or_insert_default();
            (sweep.next_slot, sweep.has_new_urls) = (0, true);
        }
    }

    pub(super) fn tick_links(&mut self, turn: &mut Turn<'_>) {
        if self.bus.sinks.links.is_enabled && self.drain.finishing.is_none() {
            turn.charge(self.bus.sinks.links.connections.len());
            self.for_each_link(|link, bus| link.tick(bus, turn));
            self.bus.sinks.expire_offers(turn);
            self.coordinate(turn, Coordinator::tick);
            self.dial_channels(turn);
            self.continue_start(turn);
            self.watch_region(turn);
            self.migrate_streams(turn);
            if self.drain.awaits_hand_over {
                self.hand_over_and_finish(turn);
            }
        } else {
            self.for_each_link(|link, bus| {
                if link.is_channel() {
                    link.tick(bus, turn);
                }
            });
        }
    }

    pub(super) fn continue_link_jobs(&mut self, turn: &mut Turn<'_>) {
        if self.bus.sinks.links.is_enabled {
            turn.allow(self.budget.min_share());
            self.bus.run_link_jobs(turn);
            self.budget.spend(turn.taken());
            turn.allow(UNBOUNDED);
        }
    }

    /// Starts a drain. Members of ack groups are closed first, while links can still carry their messages.
    #[cold]
    #[inline(never)]
    pub(super) fn hand_over_and_finish(&mut self, turn: &mut Turn<'_>) {
        let delivery = &self.bus.sinks.delivery;
        if self.bus.sinks.has_peer_for_offers() {
            turn.charge(delivery.subscriptions.len());
            let members = delivery.subscriptions.iter().filter(|(_, own)| own.ack_group().is_some());
            let ids = members.filter_map(|(_, own)| delivery.receivers.id_at(own.details.slot));
            for id in ids.collect::<BTreeSet<_>>() {
                if self.clients.get(id).is_some_and(|client| !client.sender().is_deferred()) {
                    self.close_client(id, CloseReason::Shutdown, turn);
                }
            }
        }
        self.drain.awaits_hand_over = !self.release_links(turn);
        if !self.drain.awaits_hand_over {
            self.finish(turn);
        }
    }

    /// Asks the peers to stop advertising this server.
    pub(super) fn announce_lame_duck(&mut self, turn: &mut Turn<'_>) {
        self.bus.sinks.links.is_leaving = true;
        self.for_each_link(|link, bus| link.send_update(bus, turn));
    }

    /// Reports that this shard has no clients left. Returns whether no other shard needs its links.
    pub(super) fn release_links(&mut self, turn: &mut Turn<'_>) -> bool {
        if !self.bus.sinks.links.is_enabled {
            return true;
        }
        // The last clients' messages may still have to cross the mesh or be handed to a peer.
        let waited = turn.now.since(*self.drain.emptied_at.get_or_insert(turn.now));
        let hands_over =
            self.bus.sinks.is_handing_over() || !self.teardowns.is_empty() || self.bus.is_behind();
        let is_done = waited > 0 && !hands_over || waited > self.bus.limits().drain_nanos_max / 4;
        if is_done && !std::mem::replace(&mut self.drain.is_emptied, true) {
            self.bus.tell_all_shards(Note::Emptied, turn);
        }
        self.bus.sinks.links.emptied_shards == self.bus.limits().shards
    }
}
