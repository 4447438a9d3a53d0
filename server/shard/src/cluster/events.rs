//! What the core and the I/O layer tell each other about links. Bytes and closes use the events of clients.

use super::settings::{Endpoint, LinkSettings};
use crate::base::ids::ConnectionId;
use ringbolt_protocol::nats::link::CompressionLevel;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkEvent {
    /// Enables links if it is a shard's first event. Later ones reload the settings.
    Configure(Box<LinkSettings>),
    /// No connection came of a [`Dial`].
    DialFailed { ticket: u64, error: String },
    /// The load of all shards together, for shard 0.
    Load { cpu_percent: u8, memory_bytes: u64, queued_bytes: u64 },
    /// DNS or multicast has found a route listener, which may be this server's own.
    Discovered(Endpoint),
    /// Answers [`LinkEffect::Sign`]. Either `jwt` or `nkey` is set.
    Signed { connection: ConnectionId, jwt: String, nkey: String, signature: String },
    /// An operator says that this cluster will not return. All nodes forget its streams.
    ForgetCluster(String),
}

/// How a link's connection came about.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum LinkOpening {
    AcceptedRoute,
    AcceptedLeaf,
    /// The result of the [`Dial`] with this ticket.
    Dialled(u64),
    AcceptedGateway,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LinkEffect {
    /// Answered exactly once, on this shard: by a connection or by [`LinkEvent::DialFailed`].
    Dial(Dial),
    /// Sign a nonce with the credentials of the leaf remote at this index.
    Sign { connection: ConnectionId, remote: usize, nonce: String },
    /// Send `plain`, and from then on compress in both directions, starting with `compressed`. The outbox is
    /// empty, and the peer waits.
    Compress { connection: ConnectionId, level: CompressionLevel, plain: Vec<u8>, compressed: Vec<u8> },
    /// Changes the level of a compressed link.
    SetCompression(ConnectionId, CompressionLevel),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Dial {
    pub ticket: u64,
    pub target: DialTarget,
    pub endpoint: Endpoint,
    /// A peer announced the endpoint. It is not in the settings.
    pub is_discovered: bool,
    /// The host name in the certificate with which the node at this address has opened a route.
    pub certified_name: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum DialTarget {
    Route,
    /// An index into [`LinkSettings::leaf_remotes`].
    Leaf(usize),
    /// An index into [`super::GatewaySettings::remotes`], unless the cluster was discovered.
    Gateway(Option<usize>),
}
