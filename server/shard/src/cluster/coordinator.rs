//! The decisions that concern all links of a server: whom to dial, which of two duplicates stays, and what
//! peers are told about each other. One shard runs the coordinator. No message passes through it.

use super::dialler::{Dialler, Kind, Target};
use super::link::{LinkId, Place};
use super::notes::{Dismissal, Gossip, Nodes, Order, Peer, Report, Urls, View};
use super::settings::{LinkSettings, Url};
use crate::base::ids::{Nanos, ShardId};
use crate::base::random::Random;
use crate::monitoring::incidents::quoted;
use core::net::IpAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

pub const COORDINATOR: ShardId = 0;

/// Limit on concurrent attempts to reach discovered peers.
const DISCOVERIES_AT_ONCE: usize = 16;

/// At this interval one ringbolt peer is told of all others. That restores discovered routes after a
/// partition, which are otherwise tried only a few times.
const REMINDER_NANOS: u64 = 2_000_000_000;

/// The first failure to reach an address is logged, and then one of this many.
const FAILURES_PER_LINE: u32 = 60;

#[derive(Debug)]
struct Member {
    peer: Peer,
    routes: BTreeMap<Place, LinkId>,
    is_jetstream_logged: bool,
}

#[derive(Debug)]
struct Registration {
    /// Set if this server dialled.
    ticket: Option<u64>,
    /// The server id of a route's peer, or the identity of another link.
    name: String,
    is_route: bool,
}

#[derive(Debug)]
pub struct Coordinator {
    server_id: String,
    shards: ShardId,
    settings: Rc<LinkSettings>,
    view: View,
    nodes: Nodes,
    dialler: Dialler,
    members: BTreeMap<String, Member>,
    /// The accepted leaf links and gateways, by identity.
    accepted: BTreeMap<String, LinkId>,
    links: BTreeMap<LinkId, Registration>,
    random: Random,
    now: Nanos,
    /// When the next reminder is due, and a count that selects its recipient.
    reminder: (Nanos, usize),
    last_shard: ShardId,
    /// A bit for each shard that is much busier than the others.
    pub busy_shards: u128,
    pub is_leaving: bool,
    /// The output, which the shard takes after each call.
    pub orders: Vec<(ShardId, Order)>,
}

impl Coordinator {
    pub fn new(server_id: &str, shards: usize, view: View, seed: u64) -> Coordinator {
        Coordinator {
            server_id: server_id.to_owned(),
            shards: shards as ShardId,
            settings: Rc::default(),
            view,
            nodes: Nodes::default(),
            dialler: Dialler::default(),
            members: BTreeMap::new(),
            accepted: BTreeMap::new(),
            links: BTreeMap::new(),
            random: Random::new(seed),
            now: Nanos(0),
            reminder: (Nanos(0), usize::from(seed as u16)),
            last_shard: 0,
            busy_shards: 0,
            is_leaving: false,
            orders: Vec::new(),
        }
    }

    pub fn configure(&mut self, settings: Rc<LinkSettings>, now: Nanos) {
        self.dialler.configure(&settings, &mut self.random);
        if !settings.cluster_name.is_empty() && settings.cluster_name != self.view.name.text {
            (self.view.name.text, self.view.name.is_generated) = (settings.cluster_name.clone(), false);
            self.publish_view();
        }
        self.settings = settings;
        let is_removed = |ticket: u64| !self.dialler.targets.contains_key(&ticket);
        let removed = self.links.iter().filter(|(_, link)| link.ticket.is_some_and(is_removed));
        for link in removed.map(|(&link, _)| link).collect::<Vec<_>>() {
            self.close(link, Dismissal::Removed);
        }
        self.tick(now);
    }

    pub fn tick(&mut self, now: Nanos) {
        self.now = now;
        self.dial();
        if self.reminder.0 <= now {
            self.reminder = (Nanos(now.0 + REMINDER_NANOS), self.reminder.1 + 1);
            self.remind();
        }
    }

    pub fn handle(&mut self, report: Report, now: Nanos) {
        self.now = now;
        match report {
            Report::Dialled { link, ticket, peer } => self.place_dialled(link, ticket, peer),
            Report::Accepted { link, place, peer } => self.place_accepted(link, place, peer),
            Report::Registered { link, ticket, identity } => self.register(link, ticket, identity),
            Report::Closed { ticket: Some(ticket), is_fatal, .. } => self.fail(ticket, is_fatal),
            Report::Closed { link, is_fatal, .. } => self.unregister(link, is_fatal),
            Report::DialFailed { ticket, error } => {
                self.log_failure(ticket, &error);
                self.fail(ticket, false);
            }
            Report::Name(name) if self.view.name.yields_to(&name) => {
                self.view.name = name;
                self.publish_view();
            }
            Report::Discovered(peer) if peer.id != self.server_id && !self.members.contains_key(&peer.id) => {
                self.dialler.discover(peer);
                self.dial();
            }
            Report::Name(_) | Report::Discovered(_) => {}
            Report::Updated(peer) => {
                if let Some(member) = self.members.get_mut(&peer.id) {
                    (member.peer.is_leaving, member.peer.urls) = (peer.is_leaving, peer.urls);
                    self.collect_urls();
                }
            }
            Report::HubUrls { ticket, urls } => {
                if let Some(target) = self.dialler.targets.get_mut(&ticket) {
                    target.learn_hub_urls(urls, &mut self.random);
                    self.collect_clusters();
                }
            }
            // A reload may have overtaken the report.
            Report::Cluster { name, urls } => {
                if self.settings.gateways.as_ref().is_some_and(|gateways| gateways.allows(&name)) {
                    self.dialler.discover_cluster(&name, urls, now, &mut self.random);
                    self.dial();
                }
            }
        }
    }

    /// Starts the attempts that are due, at most one per peer.
    fn dial(&mut self) {
        let busy = || self.dialler.targets.values().filter(|target| target.is_busy);
        let mut discoveries = busy().filter(|target| target.is_discovered()).count();
        let mut reached: BTreeSet<&str> = busy().filter_map(|target| target.peer.as_deref()).collect();
        let mut due = Vec::new();
        for (&ticket, target) in &self.dialler.targets {
            let may_start = !self.is_leaving && !target.is_busy && target.due <= self.now;
            if may_start
                && (discoveries < DISCOVERIES_AT_ONCE || !target.is_discovered())
                && target.peer.as_deref().is_none_or(|peer| self.lacks_route_to(peer) && reached.insert(peer))
            {
                discoveries += usize::from(target.is_discovered());
                due.push(ticket);
            }
        }
        for ticket in due {
            let target = self.dialler.targets.get_mut(&ticket).expect("the target was just found");
            let in_turn = (1..=self.shards).map(|step| (self.last_shard + step) % self.shards);
            self.last_shard = in_turn.min_by_key(|shard| self.busy_shards >> shard & 1).unwrap_or(0);
            self.orders
                .push((self.last_shard, Order::Dial(target.begin_attempt(ticket, &self.settings).into())));
        }
    }

    fn lacks_route_to(&self, id: &str) -> bool {
        let is_incomplete = |member: &Member| {
            let (pool_size, pinned) = self.pool_with(&member.peer);
            member.routes.len() < usize::from(pool_size) + pinned.len()
        };
        id != self.server_id && self.members.get(id).is_none_or(is_incomplete)
    }

    /// The pool size and the pinned accounts, or neither unless both servers pool.
    fn pool_with(&self, peer: &Peer) -> (u16, &[String]) {
        let routes =
            self.settings.routes.as_ref().filter(|routes| routes.pool_size > 0 && peer.pool_size > 0);
        routes.map_or((0, &[]), |routes| (routes.pool_size.max(peer.pool_size), &routes.pinned_accounts))
    }

    /// Pinned accounts come last and in random order, because the peer may refuse some of them.
    fn free_place(&mut self, peer: &Peer) -> Option<Place> {
        let start = self.random.below(1 << 16) as usize;
        let (pool_size, pinned) = self.pool_with(peer);
        let pinned =
            (0..pinned.len()).map(|step| Place::Pinned(pinned[(start + step) % pinned.len()].clone()));
        let mut places =
            (0..pool_size).map(Place::Pooled).chain(pinned).chain((pool_size == 0).then_some(Place::Only));
        places.find(|place| self.route(&peer.id, place).is_none())
    }

    fn route(&self, peer: &str, place: &Place) -> Option<LinkId> {
        self.members.get(peer)?.routes.get(place).copied()
    }

    fn place_dialled(&mut self, link: LinkId, ticket: u64, mut peer: Peer) {
        let place = self.free_place(&peer).filter(|_| peer.id != self.server_id);
        let Some(target) = self.dialler.targets.get_mut(&ticket) else {
            return self.close(link, Dismissal::Removed);
        };
        (target.is_busy, target.failures, target.is_own) = (false, 0, peer.id == self.server_id);
        // A name may lead to another server each time, so only an address is given up as this server's own.
        let is_own_name = peer.id == self.server_id && target.url.endpoint.host.parse::<IpAddr>().is_err();
        let before = std::mem::replace(&mut target.peer, (!is_own_name).then(|| peer.id.clone()));
        if place.is_none() {
            target.postpone(
                self.now,
                is_own_name && !self.members.is_empty(),
                &self.settings,
                &mut self.random,
            );
        }
        if matches!(target.kind, Kind::Discovered(_, mode) if mode != Gossip::Always) {
            peer.gossip = Gossip::Never;
        }
        if let Some(unfinished) = before.filter(|id| *id != peer.id).and_then(|id| self.members.get(&id)) {
            self.dialler.discover(unfinished.peer.clone());
        }
        match place {
            Some(place) => self.register_route(link, Some(ticket), place, peer),
            None => self.close(link, Dismissal::Duplicate),
        }
        self.dial();
    }

    /// A peer asks only for a place that is free on its side. So either both sides dialled at once, or the
    /// peer has lost the connection that holds the place here.
    fn place_accepted(&mut self, link: LinkId, place: Place, peer: Peer) {
        let has_precedence = peer.is_ringbolt && self.server_id < peer.id;
        if let Some(holder) = self.route(&peer.id, &place) {
            // nats-server may ask for a place outside the pool before it has checked its own side.
            let is_unchecked = !peer.is_ringbolt && !matches!(place, Place::Pooled(_));
            let keeps = if self.links[&holder].ticket.is_some() { has_precedence } else { is_unchecked };
            if keeps {
                return self.close(link, Dismissal::Duplicate);
            }
            self.links.remove(&holder);
            self.close(holder, Dismissal::Duplicate);
        }
        if !has_precedence {
            // The peer is filling the pool.
            self.postpone_routes_to(&peer.id);
        }
        self.register_route(link, None, place, peer);
    }

    fn register_route(&mut self, link: LinkId, ticket: Option<u64>, place: Place, peer: Peer) {
        self.orders.push((link.shard, Order::Admit(link.connection, place.clone())));
        self.links.insert(link, Registration { ticket, name: peer.id.clone(), is_route: true });
        let is_new = !self.members.contains_key(&peer.id);
        let member = self.members.entry(peer.id.clone());
        let member = member.or_insert_with(|| Member {
            peer: peer.clone(),
            routes: BTreeMap::new(),
            is_jetstream_logged: false,
        });
        member.peer.pool_size = peer.pool_size;
        if member.routes.insert(place.clone(), link).is_none() && peer.gossip != Gossip::Never {
            match place {
                Place::Pinned(account) => self.gossip(&peer, ticket, &account),
                Place::Only | Place::Pooled(0) => self.gossip(&peer, ticket, ""),
                _ => {}
            }
        }
        if is_new && peer.node.is_some() {
            // A new cluster waits for all configured routes, and one of them probably leads to this peer.
            let unanswered = self.dialler.targets.values_mut().filter(|target| target.peer.is_none());
            let routes = unanswered.filter(|target| matches!(target.kind, Kind::Route(_)));
            routes.for_each(|target| target.due = self.now);
        }
        if is_new {
            self.collect_urls();
        }
    }

    /// Announces a new peer. The modes are those of nats-server: two clusters that one configured route joins
    /// become a full mesh, but discovered routes cause no further gossip.
    fn gossip(&mut self, peer: &Peer, ticket: Option<u64>, account: &str) {
        let configured = self.dialler.targets.values().filter(|target| !target.is_discovered());
        let configured: BTreeSet<&str> = configured.filter_map(|target| target.peer.as_deref()).collect();
        for Member { peer: other, routes, .. } in self.members.values() {
            // nats-server dials a pinned route only when it hears of one.
            let is_wanted = account.is_empty() || !other.is_ringbolt && other.pool_size > 0;
            let Some(link) = routes.values().next().filter(|_| is_wanted && other.id != peer.id) else {
                continue;
            };
            let gossip = match ticket {
                Some(_) if configured.contains(&*peer.id) => Gossip::Always,
                Some(_) => Gossip::UnlessDiscovered,
                None if configured.contains(&*other.id) => Gossip::Always,
                None => Gossip::Never,
            };
            let peers = vec![Peer { gossip, ..peer.clone() }];
            self.orders.push((link.shard, Order::Gossip(link.connection, peers, account.to_owned())));
        }
    }

    fn remind(&mut self) {
        let staying = || self.members.values().filter(|member| !member.peer.is_leaving);
        let recipients = || staying().filter(|member| member.peer.is_ringbolt);
        let Some(to) = recipients().nth(self.reminder.1 % recipients().count().max(1)) else { return };
        let others = staying().filter(|member| member.peer.id != to.peer.id);
        let peers = others.map(|member| Peer { gossip: Gossip::Never, ..member.peer.clone() }).collect();
        let link = to.routes.values().next().expect("a member has a route");
        self.orders.push((link.shard, Order::Gossip(link.connection, peers, String::new())));
    }

    fn register(&mut self, link: LinkId, ticket: Option<u64>, identity: String) {
        match ticket.map(|ticket| self.dialler.targets.get_mut(&ticket)) {
            Some(None) => return self.close(link, Dismissal::Removed),
            Some(Some(target)) => target.succeed(self.now),
            None => {
                if let Some(stale) = self.accepted.insert(identity.clone(), link) {
                    self.links.remove(&stale);
                    self.close(stale, Dismissal::Duplicate);
                }
            }
        }
        self.links.insert(link, Registration { ticket, name: identity, is_route: false });
        if ticket.is_some() {
            self.collect_clusters();
        }
    }

    fn unregister(&mut self, link: LinkId, is_fatal: bool) {
        match self.links.remove(&link) {
            None => {}
            Some(Registration { is_route: true, name, .. }) => {
                let member = self.members.get_mut(&name).expect("a route belongs to a member");
                member.routes.retain(|_, other| *other != link);
                if member.routes.is_empty() {
                    self.members.remove(&name);
                    self.collect_urls();
                }
                self.postpone_routes_to(&name);
            }
            Some(Registration { ticket: None, name, .. }) => _ = self.accepted.remove(&name),
            Some(Registration { ticket: Some(ticket), .. }) => {
                if let Some(target) = self.dialler.targets.get_mut(&ticket) {
                    target.is_busy = false;
                    target.postpone(self.now, is_fatal, &self.settings, &mut self.random);
                }
                self.collect_clusters();
            }
        }
    }

    fn postpone_routes_to(&mut self, peer: &str) {
        for target in self.dialler.targets_of(peer) {
            target.postpone(self.now, false, &self.settings, &mut self.random);
        }
    }

    fn fail(&mut self, ticket: u64, is_fatal: bool) {
        let Some(target) = self.dialler.targets.get_mut(&ticket) else { return };
        (target.is_busy, target.failures) = (false, target.failures.saturating_add(1));
        target.postpone(self.now, is_fatal, &self.settings, &mut self.random);
        let is_member = target.peer.as_ref().is_some_and(|peer| self.members.contains_key(peer));
        if target.is_exhausted(&self.settings) && !is_member {
            self.dialler.targets.remove(&ticket);
        }
    }

    fn log_failure(&mut self, ticket: u64, error: &str) {
        let Some(Target { kind, url, failures, .. }) = self.dialler.targets.get(&ticket) else { return };
        if failures.is_multiple_of(FAILURES_PER_LINE) {
            let how = match kind {
                Kind::Leaf(_) => "as leafnode to remote server".to_owned(),
                Kind::Gateway { cluster, .. } => format!("to gateway {} at", quoted(cluster.as_bytes())),
                Kind::Route(_) | Kind::Discovered(..) => "to route".to_owned(),
            };
            let line =
                format!("Error trying to connect {how} {} (attempt {}): {error}", url.endpoint, failures + 1);
            self.orders.push((COORDINATOR, Order::Log(line)));
        }
    }

    fn close(&mut self, link: LinkId, why: Dismissal) {
        self.orders.push((link.shard, Order::Close(link.connection, why)));
    }

    fn collect_urls(&mut self) {
        let all = |kind: fn(&Urls) -> &Vec<String>| {
            let staying = self.members.values().filter(|member| !member.peer.is_leaving);
            let urls: BTreeSet<&String> = staying.flat_map(|member| kind(&member.peer.urls)).collect();
            urls.into_iter().cloned().collect()
        };
        let urls = Urls {
            clients: all(|urls| &urls.clients),
            websocket: all(|urls| &urls.websocket),
            leaves: all(|urls| &urls.leaves),
            native: all(|urls| &urls.native),
            gateways: all(|urls| &urls.gateways),
        };
        if urls != self.view.urls {
            self.view.urls = urls;
            self.publish_view();
        }
    }

    fn collect_clusters(&mut self) {
        let dialled = self.links.values().filter_map(|link| self.dialler.targets.get(&link.ticket?));
        let mut clusters: Vec<_> = dialled
            .filter_map(|target| Some((target.cluster()?.to_owned(), target.hub_urls.clone())))
            .collect();
        clusters.sort();
        if clusters != self.view.clusters {
            self.view.clusters = clusters;
            self.publish_view();
        }
    }

    /// Tells all shards if the peers with clustered streams, or their addresses, have changed.
    pub fn publish_nodes(&mut self) {
        let Some(routes) = &self.settings.routes else { return };
        let mut nodes = Nodes { have_all_routes_answered: true, ..Nodes::default() };
        let mut add = |peer: &Peer, url: Option<Url>| {
            let Some(node) = peer.node else { return };
            let address = nodes.addresses.entry(node).or_default();
            address.name.clone_from(&peer.name);
            address.certified_name.clone_from(&peer.certified_name);
            address.urls.extend(url.filter(|url| !address.urls.contains(url)));
        };
        for target in self.dialler.targets.values().filter(|target| matches!(target.kind, Kind::Route(_))) {
            match target.peer.as_ref().and_then(|id| self.members.get(id)) {
                Some(member) => add(&member.peer, Some(target.url.clone())),
                None => nodes.have_all_routes_answered &= target.is_own,
            }
        }
        for Member { peer, .. } in self.members.values() {
            add(peer, peer.endpoint.clone().map(|endpoint| Url { endpoint, ..routes.login.clone() }));
        }
        nodes.is_whole = nodes.have_all_routes_answered && self.members.len() + 1 >= routes.expected_nodes;
        nodes.have_all_routes_answered &= nodes.addresses.len() + 1 >= routes.expected_nodes;
        nodes.has_only_own_routes =
            nodes.have_all_routes_answered && self.members.is_empty() && !routes.urls.is_empty();
        nodes.has_jetstream_peer = self.members.values().any(|member| member.peer.has_jetstream);
        if nodes != self.nodes {
            self.orders.extend((0..self.shards).map(|shard| (shard, Order::Nodes(nodes.clone()))));
            self.nodes = nodes;
        }
    }

    pub fn log_jetstream_peers(&mut self) {
        for member in self.members.values_mut() {
            if member.peer.has_jetstream && !member.is_jetstream_logged {
                member.is_jetstream_logged = true;
                let line = format!(
                    "Streams: route peer {} is a nats-server with JetStream, and ringbolt cannot share or \
                     take over its streams. No new stream cluster forms while that route is up. Disable \
                     streams on this node, or start a separate cluster and run `ringbolt migrate`",
                    quoted(member.peer.name.as_bytes())
                );
                self.orders.push((COORDINATOR, Order::Log(line)));
            }
        }
    }

    fn publish_view(&mut self) {
        self.orders.extend((0..self.shards).map(|shard| (shard, Order::View(self.view.clone()))));
    }
}
