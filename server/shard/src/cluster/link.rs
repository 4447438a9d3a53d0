//! An established link as every shard knows it, and the rules for what may cross it.

use super::filter::Filter;
use super::gateway::GatewayState;
use super::remote_streams::{TASK_LEAF_PATTERN, stays_in_cluster};
use super::reports::Role;
use super::settings::Endpoint;
use crate::base::ids::{AccountId, PublisherId, ShardId};
use crate::base::reserved;
use ringbolt_protocol::nats::link::Framing;
use ringbolt_streams::{Lane, NodeId};
use serde::{Deserialize, Serialize};
use std::cell::Cell;
use std::fmt;

/// The prefix of queue names that servers use among themselves. Clients' groups of such a name stay local.
pub const RESERVED_GROUPS: &str = "$RB.";

/// On routes and gateways, streams appear as this queue group, so that one server stores each message.
pub const STREAMS_GROUP: &str = "$RB.streams";

/// Interest in this group tells the consumers of other nodes to wait. It receives no messages.
pub const SLOW_GROUP: &str = "$RB.slow";

/// Whether a group is [`STREAMS_GROUP`], or that of a leaf cluster, which appends its name.
pub fn is_streams_group(name: &str) -> bool {
    name.starts_with(STREAMS_GROUP)
}

/// To leaf nodes and nats-server peers, the agent registry appears as this queue group.
pub const REGISTRY_GROUP: &str = "$RB.registry";

/// Followed by a gateway's prefix, this group marks the reply subject of a request that had the prefix. It
/// exists only within a server, whose links announce it as plain interest.
pub const REPLY_GROUP: &str = "$RB.reply.";

/// Followed by the name of a cluster, this group tells other nodes of its streams. It receives no messages.
pub const REMOTE_GROUP: &str = "$RB.remote.";

/// Followed by the name of a leaf node with tasks, this group tells other servers of it. Version 0.6.0 would
/// reject a reserved group that is no [streams group](is_streams_group).
pub const TASK_LEAF_GROUP: &str = "$RB.streams.leaf.";

/// Whether a name has the form of this server id. A cluster or a leaf node without a name takes such an id.
pub fn is_generated_name(name: &str, server_id: &str) -> bool {
    name.len() == server_id.len()
        && name.starts_with('N')
        && name.bytes().all(|byte| byte.is_ascii_uppercase() || byte.is_ascii_digit())
}

/// The group in which MQTT stores are announced, and in which their frames are sent.
pub const MQTT_STORE_GROUP: &str = "$RB.mqtt.store";

/// Stands in the queue list of a replayed job for the groups that get it by an offer. A peer that maps the
/// subject then does not choose groups itself.
pub const OFFERED_GROUPS: &str = "$RB.offered";

/// Added to the weight of a queue group whose members include those of an in-memory ack group. Unlike their
/// capacity, this travels as far as their interest.
pub const ACK_WEIGHT: u32 = 1 << 29;

/// The prefix of a [`CapacityName`].
const CAPACITY_GROUP: &str = "$RB.capacity.";

/// The queue group under which a shard announces the capacity of an ack group. It receives no messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CapacityName<'a> {
    pub shard: ShardId,
    /// The hash of the server's zone.
    pub zone: u32,
    pub group: &'a str,
}

impl<'a> CapacityName<'a> {
    pub fn parse(name: &'a str) -> Option<CapacityName<'a>> {
        let (shard, rest) = name.strip_prefix(CAPACITY_GROUP)?.split_once('.')?;
        let (zone, group) = rest.split_once('.')?;
        Some(CapacityName { shard: shard.parse().ok()?, zone: u32::from_str_radix(zone, 16).ok()?, group })
    }
}

impl fmt::Display for CapacityName<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{CAPACITY_GROUP}{}.{:x}.{}", self.shard, self.zone, self.group)
    }
}

/// The queue group that permissions apply to: for an announcement of capacity, the ack group itself.
pub fn permitted_group(name: &str) -> &str {
    CapacityName::parse(name).map_or(name, |name| name.group)
}

/// The limit of nats-server on a link's control lines.
pub const LINE_BYTES_MAX: usize = 64 << 10;

/// The subjects that a JetStream domain stands for.
pub const JETSTREAM_PREFIXES: [&str; 3] = ["$JS.API.", "$KV.", "$OBJ."];

/// The connection of a link.
pub type LinkId = PublisherId;

/// The accounts whose interest this server announces on a link.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Place {
    /// The only route to a peer, because one side does not pool.
    Only,
    Pooled(u16),
    Pinned(String),
    Leaf(AccountId),
    /// A gateway announces all accounts, or none.
    Inbound,
    Outbound,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Link {
    pub id: LinkId,
    /// The connection id shown in monitoring.
    pub number: u64,
    pub role: Role,
    pub place: Place,
    pub framing: Framing,
    pub server_id: String,
    pub server_name: String,
    /// The cluster and account at the other end of a leaf link. Empty for other links.
    pub origin: String,
    pub remote_account: String,
    pub is_ringbolt: bool,
    /// The peer knows [`ACK_WEIGHT`].
    pub takes_ack_weights: bool,
    /// The peer has an MQTT listener, and this is the first route to it.
    pub takes_mqtt_claims: bool,
    /// Both ends are nodes with clustered streams, so each ingests the messages of its own clients.
    pub shares_streams: bool,
    /// The peer of a route, if its streams are clustered.
    pub node: Option<NodeId>,
    /// The queue group under which streams are announced, if the peer must choose one of several servers.
    pub streams_group: Option<String>,
    /// A leaf link announces this subject, and peers pass it on. If it comes back, the links form a loop.
    pub loop_subject: String,
    /// The peer is a member of the cluster or the supercluster, or a server that this one chose to dial.
    pub is_trusted: bool,
    /// Its remote has [`super::LeafRemote::migrate_nanos`].
    pub migrates_streams: bool,
    pub is_isolated: bool,
    /// JetStream is reached over this link only through a domain.
    pub needs_domain: bool,
    pub takes_headers: bool,
    pub takes_origins: bool,
    pub takes_traces: bool,
    pub payload_bytes_max: usize,
    pub outgoing: Filter,
    pub incoming: Filter,
    pub is_up: Cell<bool>,
    /// The outbox is so full that stream consumers wait.
    pub is_congested: Cell<bool>,
    pub gateway: GatewayState,
    pub leaf: LeafState,
}

/// What MQTT stores and tasks need to know of a leaf link.
#[derive(Clone, Default, Debug, Serialize, Deserialize)]
pub struct LeafState {
    /// The first configured address of a dialled peer, and its JetStream domain.
    pub remote: String,
    pub domain: String,
    /// The remote's configured addresses, the address that was dialled, and the one that the peer advertises.
    pub urls: Vec<Endpoint>,
    pub dialled: Endpoint,
    pub advertised: Endpoint,
    /// The peer has streams, though perhaps not in this account.
    pub has_streams: bool,
    /// The user of an accepted peer, and whether it has permissions.
    pub user: String,
    pub is_restricted: bool,
    /// The payload limit of that user.
    pub payload_bytes_max: usize,
}

impl PartialEq for Link {
    fn eq(&self, other: &Link) -> bool {
        self.id == other.id
    }
}

impl Eq for Link {}

impl Link {
    /// A link without limits and permissions, whose peer has no name and no optional abilities.
    pub fn trusted(id: LinkId, number: u64, role: Role, place: Place, framing: Framing) -> Link {
        Link {
            id,
            number,
            role,
            place,
            framing,
            server_id: String::new(),
            server_name: String::new(),
            origin: String::new(),
            remote_account: String::new(),
            is_ringbolt: false,
            takes_ack_weights: false,
            takes_mqtt_claims: false,
            shares_streams: false,
            node: None,
            streams_group: None,
            loop_subject: String::new(),
            is_trusted: true,
            migrates_streams: false,
            is_isolated: false,
            needs_domain: false,
            takes_headers: false,
            takes_origins: false,
            takes_traces: false,
            payload_bytes_max: usize::MAX,
            outgoing: Filter::default(),
            incoming: Filter::default(),
            is_up: Cell::new(true),
            is_congested: Cell::new(false),
            gateway: GatewayState::default(),
            leaf: LeafState::default(),
        }
    }

    #[inline]
    pub fn is_route(&self) -> bool {
        self.role == Role::Route
    }

    #[inline]
    pub fn is_leaf(&self) -> bool {
        self.role.is_leaf()
    }

    #[inline]
    pub fn is_gateway(&self) -> bool {
        self.role.is_gateway()
    }

    /// Whether the peer announces the capacity of ack groups, and forwards the results of their jobs.
    #[inline]
    pub fn shares_work(&self) -> bool {
        self.is_ringbolt && !self.is_gateway()
    }

    /// Whether the peer is told of other clusters. One route of a pool is enough.
    pub fn spreads_clusters(&self) -> bool {
        self.gateway.is_in_supercluster
            && matches!(self.place, Place::Inbound | Place::Only | Place::Pooled(0))
    }

    /// Whether both ends are nodes that tell each other of other clusters' streams.
    pub fn shares_remote_streams(&self) -> bool {
        self.shares_streams && self.gateway.is_in_supercluster
    }

    #[inline]
    pub fn may_send(&self, subject: &str) -> bool {
        !(subject.starts_with('$') && self.excludes(subject, self.role != Role::Spoke))
            && self.outgoing.allows(subject)
    }

    #[inline]
    pub fn may_receive(&self, subject: &str) -> bool {
        !(subject.starts_with('$') && self.excludes(subject, self.is_trusted))
            && self.incoming.allows(subject)
    }

    /// Whether the peer's clients use this server's agent registry.
    pub fn needs_registry(&self) -> bool {
        self.role == Role::Hub || self.is_route() && !self.is_ringbolt
    }

    /// Whether this server answers the task requests of the peer's clients. A hub does not use its leaf
    /// nodes.
    pub fn may_send_task_requests(&self) -> bool {
        self.role != Role::Spoke
    }

    /// Whether the peer's interest in task requests may be that of a server. A hub announces a service import
    /// as plain interest, and keeps the requests from its own subscribers.
    pub fn may_answer_task_requests(&self, group: Option<&str>) -> bool {
        match group {
            Some(name) => self.role != Role::Hub && is_streams_group(name),
            None => self.role == Role::Spoke && self.is_ringbolt,
        }
    }

    /// Whether this server may use the MQTT stores behind the link. A hub uses none of its leaf nodes.
    pub fn leads_to_mqtt_stores(&self) -> bool {
        self.is_ringbolt && self.is_trusted && self.role != Role::Hub
    }

    /// Whether the peer may use this server's MQTT stores. A leaf node uses only a hub that it has dialled.
    pub fn offers_mqtt_stores(&self) -> bool {
        self.is_ringbolt && (!self.is_leaf() || self.role == Role::Hub && !self.is_trusted)
    }

    /// Whether the peer is told of local interest.
    pub fn may_announce(&self, pattern: &str, group: Option<&str>) -> bool {
        (self.shares_streams || group != Some(SLOW_GROUP))
            && (group != Some(MQTT_STORE_GROUP) || self.offers_mqtt_stores())
            && (self.shares_work() || !group.is_some_and(|name| name.starts_with(CAPACITY_GROUP)))
            && (self.shares_remote_streams() || !group.is_some_and(|name| name.starts_with(REMOTE_GROUP)))
            && !(self.is_gateway() && group == Some(STREAMS_GROUP) && stays_in_cluster(pattern))
            && (pattern != TASK_LEAF_PATTERN || self.is_ringbolt && !self.is_leaf())
            && !self.excludes(pattern, true)
            && self.incoming.allows_interest(pattern, group.map(permitted_group), self.role)
    }

    /// A leaf node does not speak for its hub, so its dead letters and advisories stay with it.
    #[cold]
    fn excludes(&self, subject: &str, is_sender_trusted: bool) -> bool {
        let is_forged = || {
            subject == reserved::CALLOUT
                || !subject.starts_with("$SYS.") && reserved::is_server_only(subject.as_bytes())
        };
        !self.shares_streams && subject.starts_with(ringbolt_streams::GROUPS)
            || self.needs_domain && JETSTREAM_PREFIXES.iter().any(|prefix| subject.starts_with(prefix))
            || !is_sender_trusted && is_forged()
    }

    /// Whether both lead to the same account of one server, as when a link replaces a stale one.
    #[inline]
    pub fn has_same_end(&self, other: &Link) -> bool {
        self == other || self.server_id == other.server_id && self.remote_account == other.remote_account
    }
}

/// A channel of one shard.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct ChannelId {
    pub node: NodeId,
    pub is_data: bool,
}

impl ChannelId {
    pub fn new(node: NodeId, lane: Lane) -> ChannelId {
        ChannelId { node, is_data: lane == Lane::Data }
    }
}
