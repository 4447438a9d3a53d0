//! A shard's state about links: all links of the server, its own in more detail, and background work.

use super::backlog::Backlog;
use super::peer_memory::SharedInterest;
use crate::ack_groups::peer_offers::PeerOffers;
use crate::base::ids::{AccountId, ConnectionId, Nanos, ShardId, ShardSet};
use crate::cluster::LeafRemote;
use crate::cluster::channels::Channels;
use crate::cluster::gateway::{NameHash, RecentInterest, ReplyPrefix};
use crate::cluster::ledger::{Holder, Ledger, Topic};
use crate::cluster::link::{Link, LinkId, Place};
use crate::cluster::notes::{Attempt, View};
use crate::cluster::remote_streams::{RemotePattern, RemoteStreams};
use crate::cluster::task_homes::TaskHomes;
use crate::cluster::{LinkSettings, Role};
use crate::event::turn::Turn;
use crate::metrics::{Counter, Counters};
use ringbolt_protocol::nats::link::{is_word, pool_index};
use ringbolt_protocol::subject::Pattern;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::rc::Rc;

#[derive(Debug, Default)]
pub struct Links {
    pub is_enabled: bool,
    pub settings: Rc<LinkSettings>,
    pub server_name: String,
    pub view: View,
    /// Whether a peer has ever announced a URL for TCP clients, and one for WebSocket clients.
    pub has_had_peer_urls: [bool; 2],
    /// Since when an account lacks a leaf link on which the leadership of its streams depends.
    pub cut_off: BTreeMap<String, crate::base::ids::Nanos>,
    /// The links of all shards.
    pub directory: BTreeMap<LinkId, Rc<Link>>,
    /// The outbound gateways among them that are up.
    pub outbound_gateways: Vec<Rc<Link>>,
    /// This shard's connections to servers in any state, and those that were established.
    pub connections: BTreeSet<ConnectionId>,
    pub ports: BTreeMap<ConnectionId, Port>,
    /// This shard's links that are up, by the place that decides what they announce.
    pub by_place: BTreeMap<Place, Vec<Rc<Link>>>,
    /// The number of such links on each shard that has some.
    shards_by_place: BTreeMap<Place, BTreeMap<ShardId, usize>>,
    routes: u64,
    leaves: u64,
    outbound: u64,
    inbound: u64,
    /// The prefix that leads to this server, if it has gateways.
    pub reply_prefix: Option<ReplyPrefix>,
    pub recent: RecentInterest,
    /// One route to each server with an MQTT listener.
    pub mqtt_routes: Vec<Rc<Link>>,
    /// The JetStream domain of this server, or empty.
    pub domain: String,
    pub remote_streams: RemoteStreams,
    pub regions: Regions,
    pub(super) task_homes: TaskHomes,
    /// The leaf nodes that have had tasks, each as the `cluster` of its entry.
    pub task_leaves: BTreeSet<RemotePattern>,
    /// This server has streams, and knows all those of its cluster.
    pub knows_all_streams: bool,
    /// This shard's dials that have no result yet.
    pub attempts: BTreeMap<u64, Attempt>,
    pub channels: Channels,
    /// The subjects that this shard has marked for their slow readers.
    pub slow_subjects: BTreeSet<Topic>,
    /// Whether clients may use clustered streams, and the ticks that shard 0 has waited for that.
    pub have_streams_started: bool,
    pub start_ticks: u32,
    pub ledger: Ledger,
    pub shared: SharedInterest,
    /// The interest of the server itself.
    pub server_interest: BTreeMap<AccountId, Vec<(String, Holder)>>,
    /// Account names by number, including removed accounts, and the numbers of current accounts.
    pub names: Vec<Box<str>>,
    pub numbers: BTreeMap<Box<str>, AccountId>,
    pub jobs: VecDeque<Job>,
    /// Jobs that wait for an outbox or for other shards, and when they are tried again.
    pub waiting: Vec<Job>,
    pub retry_at: Option<Nanos>,
    /// Ack group messages on offer to a peer.
    pub offers: PeerOffers,
    /// The entries and memory of all ports' interest.
    pub interest_count: usize,
    pub interest_bytes: usize,
    pub is_leaving: bool,
    /// The shards that have no clients left in lame duck mode.
    pub emptied_shards: usize,
    /// Scratch space for a line, for the frames of a run and for a mesh record.
    pub line: Vec<u8>,
    pub frames: Vec<u8>,
    pub record: Vec<u8>,
}

/// An established link on its own shard. It remains until the peer's interest is withdrawn.
#[derive(Debug)]
pub struct Port {
    pub link: Rc<Link>,
    /// The peer's interest by account name, pattern, group and origin, which spaces separate. The value is
    /// the weight and the account's number. Interest in an unknown account waits here for that account.
    pub interest: BTreeMap<Box<str>, (u32, Option<AccountId>)>,
    pub bytes: usize,
    /// The peer's `$SYS` requests that the control plane is answering.
    pub requests: u32,
    /// The keys of `interest` that stand for requesters beyond a gateway, each with its expiry, oldest first.
    pub gateway_replies: VecDeque<(Nanos, Box<str>)>,
    /// A [`Job::Expire`] is queued.
    pub is_expiring: bool,
    pub backlog: Backlog,
}

impl Port {
    pub fn new(link: Rc<Link>) -> Port {
        Port {
            link,
            interest: BTreeMap::new(),
            bytes: 0,
            requests: 0,
            gateway_replies: VecDeque::new(),
            is_expiring: false,
            backlog: Backlog::default(),
        }
    }
}

/// Work that proceeds by one item at a time. Each job holds its cursor.
#[derive(Debug)]
pub enum Job {
    /// Sends the ledger to a new link.
    Announce(Rc<Link>, Topic),
    /// Offers the agent registry to a new link, from this account on.
    Registry(Rc<Link>, AccountId),
    /// Withdraws the interest of a closed link.
    Withdraw(ConnectionId),
    /// Withdraws the expired interest of requesters beyond a gateway.
    Expire(ConnectionId),
    /// Updates the server's own interest in an account, and starts the next two jobs.
    Account {
        account: AccountId,
        is_new: bool,
    },
    /// Applies an account's imports, or its removal, to its topics.
    Review {
        after: Topic,
        is_new: bool,
    },
    /// Applies the interest that a route or a gateway announced before the account existed.
    Adopt(ConnectionId, AccountId, Box<str>),
    /// Sends a peer's interest in the shared index to a shard that has begun to pass it on.
    List(ShardId, ConnectionId, Box<str>),
    /// Reports when a congested outbox has drained.
    Watch(Rc<Link>),
    /// Marks a slow reader's subject, and removes the mark when its outbox has drained.
    MarkSlow(ConnectionId, Topic),
    UnmarkSlow(ConnectionId, Topic),
}

/// What this server knows of its own cluster as a part of a supercluster.
#[derive(Debug, Default)]
pub struct Regions {
    /// The tags of each node with streams in this cluster, once they are known.
    pub own_nodes: Vec<Vec<String>>,
    /// This server has configured routes, and all lead to itself.
    pub has_only_own_routes: bool,
    /// The other clusters that last reported further nodes in this one.
    pub witnesses: BTreeSet<String>,
    /// Since when this server has had an outbound gateway and only its own routes.
    pub alone_since: Option<Nanos>,
    pub is_wait_logged: bool,
}

impl Links {
    #[inline]
    pub fn name_of(&self, account: AccountId) -> &str {
        self.names.get(usize::from(account.0)).map_or("", |name| name)
    }

    /// The places of the links that announce an account's interest.
    pub fn places_of(&self, account: AccountId) -> impl Iterator<Item = Place> + use<> {
        let name = self.name_of(account);
        let routes = self.settings.routes.as_ref().filter(|_| is_word(name.as_bytes())).map(|routes| {
            let pinned = routes.pinned_accounts.iter().find(|pinned| *pinned == name).cloned();
            [
                Place::Only,
                pinned.map_or_else(|| Place::Pooled(pool_index(name, routes.pool_size)), Place::Pinned),
            ]
        });
        let gateways = (self.reply_prefix.is_some() && is_word(name.as_bytes())).then_some(Place::Inbound);
        routes.into_iter().flatten().chain(gateways).chain([Place::Leaf(account)])
    }

    /// Counts a link of any shard that has come up or gone down.
    pub fn count_place(&mut self, link: &Link, is_up: bool) {
        let shards = self.shards_by_place.entry(link.place.clone()).or_default();
        let count = shards.entry(link.id.shard).or_default();
        *count = if is_up { *count + 1 } else { *count - 1 };
        shards.retain(|_, count| *count > 0);
        if shards.is_empty() {
            self.shards_by_place.remove(&link.place);
        }
    }

    /// The shards with a link that announces an account's interest, in a place that `counts`. A link that
    /// this shard has yet to hear of is missing, but confirming that news wakes its shard.
    pub fn shards_announcing(&self, account: AccountId, counts: impl Fn(&Place) -> bool) -> ShardSet {
        let mut found = ShardSet::default();
        if !self.shards_by_place.is_empty() {
            let places = self.places_of(account).filter(counts);
            let shards = places.filter_map(|place| self.shards_by_place.get(&place)).flat_map(BTreeMap::keys);
            shards.for_each(|&shard| found.insert(shard));
        }
        found
    }

    /// The gateway on which this server sends to a cluster.
    pub fn outbound_to(&self, cluster: &str) -> Option<&Rc<Link>> {
        self.outbound_gateways.iter().find(|link| link.gateway.cluster == cluster)
    }

    pub fn outbound_with(&self, cluster: NameHash) -> Option<&Rc<Link>> {
        self.outbound_gateways.iter().find(|link| link.gateway.hash == cluster)
    }

    /// A route that carries an account to a server with gateways.
    pub fn route_to(&self, server: NameHash, account: AccountId) -> Option<&Rc<Link>> {
        let leads_there = |link: &&Rc<Link>| {
            link.is_route()
                && link.is_up.get()
                && link.gateway.is_in_supercluster
                && link.gateway.hash == server
        };
        let mut routes = self.directory.values().filter(leads_there);
        routes.find(|link| self.places_of(account).any(|place| place == link.place))
    }

    /// Whether this server is configured as a leaf node in an account.
    pub fn has_hub(&self, account: AccountId) -> bool {
        self.remotes_of(account).next().is_some()
    }

    pub fn remotes_of(&self, account: AccountId) -> impl Iterator<Item = &LeafRemote> {
        self.settings.leaf_remotes.iter().filter(move |LeafRemote { account: name, .. }| {
            name == self.name_of(account) || name.is_empty() && account == AccountId::GLOBAL
        })
    }

    /// The URLs for a client's `INFO`. As in nats-server, there are none until a peer has announced one.
    /// Afterwards the server's own remains, because clients ignore an empty list.
    pub fn connect_urls(&self, is_websocket: bool, is_leaving: bool) -> Vec<String> {
        match self.has_had_peer_urls[usize::from(is_websocket)] {
            true => self.cluster_urls(is_websocket, is_leaving),
            false => Vec::new(),
        }
    }

    /// The client URLs of all nodes. A server that is leaving omits its own.
    pub fn cluster_urls(&self, is_websocket: bool, is_leaving: bool) -> Vec<String> {
        let Some(routes) = self.settings.routes.as_ref().filter(|routes| !routes.no_advertise) else {
            return Vec::new();
        };
        let (own, others) = match is_websocket {
            true => (&routes.websocket_urls, &self.view.urls.websocket),
            false => (&routes.connect_urls, &self.view.urls.clients),
        };
        own.iter().filter(|url| !is_leaving && !others.contains(url)).chain(others).cloned().collect()
    }

    /// The URLs for a native client's WELCOME, separated by commas.
    pub fn native_urls(&self) -> String {
        let routes = self.settings.routes.iter().filter(|routes| !routes.no_advertise);
        let urls = routes.flat_map(|routes| {
            routes.native_urls.iter().filter(|_| !self.is_leaving).chain(&self.view.urls.native)
        });
        urls.map(String::as_str).collect::<Vec<_>>().join(",")
    }

    /// Approximate memory use outside the routers.
    pub fn bytes(&self) -> usize {
        let ledger = self.ledger.bytes().saturating_sub(self.shared.in_ledger_bytes);
        ledger + self.shared.own_part_bytes + self.interest_bytes + self.remote_streams.bytes()
    }

    #[inline(never)]
    pub fn refresh_gauges(&self, counters: &mut Counters) {
        counters.set(Counter::Routes, self.routes);
        counters.set(Counter::Leaves, self.leaves);
        counters.set(Counter::GatewaysOutbound, self.outbound);
        counters.set(Counter::GatewaysInbound, self.inbound);
        counters.set(Counter::ClusterStarted, self.have_streams_started.into());
        let channels = self.channels.all.values().filter(|channel| channel.connection.is_some());
        counters.set(Counter::ClusterChannels, channels.count() as u64);
        counters.set(Counter::LinkInterest, self.interest_count as u64);
    }

    /// The count of this shard's links of that kind.
    pub fn count_of(&mut self, link: &Link) -> &mut u64 {
        match link.role {
            Role::Route => &mut self.routes,
            Role::Hub | Role::Spoke => &mut self.leaves,
            Role::Outbound => &mut self.outbound,
            Role::Inbound => &mut self.inbound,
        }
    }

    pub fn check(&self) {
        self.ledger.check();
        self.offers.check();
        let sum = |of: fn(&Port) -> usize| self.ports.values().map(of).sum::<usize>();
        assert_eq!(self.interest_count, sum(|port| port.interest.len()), "interest of peers");
        assert_eq!(self.interest_bytes, sum(|port| port.bytes), "memory of peers' interest");
        assert_eq!(
            self.by_place.values().flatten().count(),
            sum(|port| port.link.is_up.get().into()),
            "links"
        );
        assert_eq!(self.waiting.is_empty(), self.retry_at.is_none(), "waiting jobs have a timer");
    }

    /// Starts the job that withdraws a link's expired replies, if it has any.
    pub fn expire_gateway_replies(&mut self, id: ConnectionId, now: Nanos) {
        let Some(port) = self.ports.get_mut(&id) else { return };
        if !port.is_expiring && port.gateway_replies.front().is_some_and(|&(expiry, _)| expiry <= now) {
            port.is_expiring = true;
            self.jobs.push_back(Job::Expire(id));
        }
    }

    pub(super) fn groups_of(&self, leaf: ConnectionId, pattern: Pattern<'_>, turn: &mut Turn<'_>) -> usize {
        let first = format!(" {} ", pattern.as_str());
        let keys = self.ports[&leaf].interest.range::<str, _>((Bound::Included(&*first), Bound::Unbounded));
        let count = keys.take_while(|(key, _)| key.starts_with(&first)).count();
        turn.charge(count / 4);
        count
    }

    /// The next key of a port, with its weight.
    pub(super) fn peer_interest_after(&self, id: ConnectionId, key: &str) -> Option<(Box<str>, u32)> {
        let interest = &self.ports.get(&id)?.interest;
        let (key, &(weight, _)) =
            interest.range::<str, _>((Bound::Excluded(key), Bound::Unbounded)).next()?;
        Some((key.clone(), weight))
    }
}
