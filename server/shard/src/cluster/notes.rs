//! What the shards of one server tell each other about links.

use super::events::Dial;
use super::link::{ChannelId, Link, LinkId, Place};
use super::settings::{Endpoint, LeafRemote, Url};
use super::task_homes::TaskHome;
use crate::auth::Permissions;
use crate::base::ids::{AccountId, ConnectionId, PublisherId, ShardId};
use crate::monitoring::traces::TracePart;
use ringbolt_streams::NodeId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The answer of another shard or server to the offer of an ack group's message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum OfferAnswer {
    /// The receiver now owns the message.
    Taken,
    /// The receiver has no eligible member.
    Unwanted,
    /// The receiver has no capacity.
    Full,
    /// The receiver has no free member for the message.
    Busy,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Note {
    /// A link's shard sends these to all shards, in this order.
    Up(Box<Link>),
    /// `key` is the pattern, the queue group and the origin cluster, separated by spaces.
    Interest {
        link: LinkId,
        account: AccountId,
        key: String,
        weight: u32,
    },
    Congested(LinkId, bool),
    Down(LinkId),
    /// All interest of a closed link was withdrawn.
    Gone(LinkId),
    /// For the shard that offered an ack group's message.
    OfferAnswered {
        link: LinkId,
        task: u64,
        answer: OfferAnswer,
    },
    /// A shard in lame duck mode has closed its last client.
    Emptied,
    SlowReader {
        shard: ShardId,
        account: AccountId,
        subject: String,
        is_slow: bool,
    },
    /// Clustered streams are ready for clients, or have had their time.
    StreamsStarted,
    /// This node has the current list of its cluster's streams.
    StreamsKnown,
    /// The peer of an outbound gateway has announced all streams of its cluster.
    StreamsListed(LinkId),
    /// A peer without streams has announced the same ones for a while.
    StreamsSettled(LinkId),
    ForgetCluster(String),
    /// The nodes of the cluster with this name, which may be this one.
    Region(String, RegionReport),
    RoundTrip(LinkId, u64),
    /// These two notes are also sent by a server without links.
    MqttClaim(AccountId, Box<MqttClaim>),
    MqttClaimAnswer(ClaimAnswer),
    Report(Box<Report>),
    Order(Box<Order>),
    /// For the shard that reports a message trace. This note is also sent by a server without links.
    Trace(Box<TracePart<String>>),
    /// The capacity of a shard's members of an ack group, or 0. This too is sent without links.
    Capacity {
        shard: ShardId,
        account: AccountId,
        name: String,
        pattern: String,
        weight: u32,
    },
    /// The stored wills of the account may have been published or removed. This too is sent without links.
    MqttLeaseLapse(AccountId),
    MqttFrame(MqttFrame),
    /// Only asks for a confirmation.
    Barrier,
    /// A member with this filter has joined (true) or left. This too is sent without links.
    MemberFilter(Box<MemberFilter>, bool),
    /// A shard with push consumers is woken for each subscription. This too is sent without links.
    PushConsumers {
        shard: ShardId,
        has_some: bool,
    },
    /// From now on, this shard's ledger includes the interest that peers have in the shared index.
    PassesOnInterest(ShardId),
    /// For that shard: one such pattern, which may be older than its request.
    SharedInterest {
        link: LinkId,
        account: AccountId,
        pattern: String,
    },
    TaskHome(AccountId, Box<TaskHome>),
}

/// The permissions of a queue group's member that may not receive all subjects of its pattern.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct MemberFilter {
    pub shard: ShardId,
    pub account: AccountId,
    pub group: String,
    pub pattern: String,
    pub permissions: Permissions,
}

/// A request to another server's MQTT store, or an answer.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MqttFrame {
    pub stage: FrameStage,
    pub link: LinkId,
    pub account: AccountId,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum FrameStage {
    /// For the shard of the link, which sends it.
    Outgoing,
    /// A part of a frame, as it has arrived.
    Piece,
    /// An answer, for the shard that has asked.
    Whole,
}

/// A new MQTT connection wants its client id for itself. Routes carry this type, so its fields keep their
/// order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MqttClaim {
    pub client_id: String,
    pub token: u64,
    pub starts_clean: bool,
    /// The connection, on its own server.
    pub claimant: PublisherId,
    /// The route by which the claim has arrived.
    pub route: Option<LinkId>,
}

/// A shard has no earlier connection with the claimed id, or that one has published its last message. Routes
/// carry this type too.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ClaimAnswer {
    pub claimant: PublisherId,
    pub token: u64,
    /// The shard's part of its server's answer.
    pub share: u32,
}

/// A server at the other end of a route.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Peer {
    pub id: String,
    pub name: String,
    /// Its route listener.
    pub endpoint: Option<Endpoint>,
    /// A host name in the certificate that it has shown on a route. Its endpoint is usually an IP address,
    /// which that certificate lacks.
    pub certified_name: Option<String>,
    pub is_ringbolt: bool,
    /// Set if its streams are clustered.
    pub node: Option<NodeId>,
    /// It is a nats-server with JetStream.
    pub has_jetstream: bool,
    pub is_leaving: bool,
    pub requires_auth: bool,
    pub pool_size: u16,
    pub gossip: Gossip,
    pub urls: Urls,
}

/// Whether a server that gains a peer announces it to the others.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub enum Gossip {
    #[default]
    UnlessDiscovered = 0,
    Never = 1,
    Always = 2,
}

/// Where clients, leaf nodes and other clusters connect.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Urls {
    pub clients: Vec<String>,
    pub websocket: Vec<String>,
    pub leaves: Vec<String>,
    pub native: Vec<String>,
    pub gateways: Vec<String>,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ClusterName {
    pub text: String,
    pub is_generated: bool,
}

impl ClusterName {
    /// A configured name replaces a generated one, and of two generated names the greater wins.
    pub fn yields_to(&self, other: &ClusterName) -> bool {
        self.is_generated && !other.text.is_empty() && (!other.is_generated || self.text < other.text)
    }

    pub fn conflicts_with(&self, other: &ClusterName) -> bool {
        !self.is_generated && !other.is_generated && !other.text.is_empty() && self.text != other.text
    }
}

/// The coordinator's view of the cluster, of which each shard has a copy.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct View {
    pub name: ClusterName,
    /// Of all peers that are not leaving.
    pub urls: Urls,
    /// The clusters with an outbound gateway, and the addresses that they announce.
    pub clusters: Vec<(String, Vec<Endpoint>)>,
}

/// The peers with clustered streams.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Nodes {
    pub addresses: BTreeMap<NodeId, NodeAddress>,
    /// Every configured route has led to a server.
    pub have_all_routes_answered: bool,
    /// The same, but the expected nodes need not have streams.
    pub is_whole: bool,
    /// A route leads to a nats-server with JetStream.
    pub has_jetstream_peer: bool,
    /// There are configured routes, all lead to this server, and no other server has dialled it.
    pub has_only_own_routes: bool,
}

#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct NodeAddress {
    pub name: String,
    /// The configured URLs that have led to the node, then the address that it advertises.
    pub urls: Vec<Url>,
    pub certified_name: Option<String>,
}

/// From a link's shard to the coordinator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Report {
    /// A dialled route asks for any free place.
    Dialled {
        link: LinkId,
        ticket: u64,
        peer: Peer,
    },
    /// An accepted route asks for the place that the peer chose.
    Accepted {
        link: LinkId,
        place: Place,
        peer: Peer,
    },
    /// A leaf link or a gateway is up. `identity` is equal for accepted links that duplicate each other.
    Registered {
        link: LinkId,
        ticket: Option<u64>,
        identity: String,
    },
    /// `ticket` is set if the link had not reported yet. `is_fatal` delays the next attempt.
    Closed {
        link: LinkId,
        ticket: Option<u64>,
        is_fatal: bool,
    },
    DialFailed {
        ticket: u64,
        error: String,
    },
    Name(ClusterName),
    Updated(Peer),
    /// A peer has announced a third server.
    Discovered(Peer),
    /// A hub or a gateway's peer has announced the listeners of its cluster.
    HubUrls {
        ticket: u64,
        urls: Vec<Endpoint>,
    },
    /// A peer has announced another cluster, or has dialled from one.
    Cluster {
        name: String,
        urls: Vec<Endpoint>,
    },
}

/// From the coordinator to a shard.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Order {
    Dial(Box<Attempt>),
    Admit(ConnectionId, Place),
    Close(ConnectionId, Dismissal),
    /// Announce these servers on a route. The account is that of a pinned route, or empty.
    Gossip(ConnectionId, Vec<Peer>, String),
    View(View),
    Nodes(Nodes),
    /// From the shard that accepted a channel, to all shards.
    ChannelAccepted {
        server_id: String,
        node: NodeId,
        number: u32,
        serial: u64,
    },
    /// From the shard that an operator has asked, to all shards and on to the other nodes.
    ForgetCluster(String),
    Log(String),
}

/// A dial, and what its handshake needs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attempt {
    pub dial: Dial,
    pub login: Url,
    pub gossip: Gossip,
    pub remote: Option<LeafRemote>,
    pub channel: Option<ChannelId>,
    /// The cluster that a gateway must lead to.
    pub cluster: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Dismissal {
    Duplicate,
    /// A reload removed the address or changed its settings.
    Removed,
}

/// What a server reports about its cluster to a server that has dialled its gateway. It is sent as JSON.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct RegionReport {
    /// The tags of each node with streams. The list is empty while the sender does not know them.
    pub nodes: Vec<Vec<String>>,
    /// The sender knows of further nodes in the receiver's cluster.
    pub knows_peers: bool,
}
