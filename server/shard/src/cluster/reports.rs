//! Snapshots of links for monitoring.

use crate::auth::Rules;
use crate::monitoring::connections::ConnectionReport;
use ringbolt_protocol::nats::link::CompressionMode;
use serde::{Deserialize, Serialize};

/// This server's role on a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Role {
    Route,
    Hub,
    Spoke,
    /// A gateway that this server has dialled. It sends messages, and receives interest.
    Outbound,
    /// A gateway that this server has accepted. It receives messages, and sends interest.
    Inbound,
}

impl Role {
    #[inline]
    pub fn is_leaf(self) -> bool {
        matches!(self, Role::Hub | Role::Spoke)
    }

    #[inline]
    pub fn is_gateway(self) -> bool {
        matches!(self, Role::Outbound | Role::Inbound)
    }
}

/// An established link.
#[derive(Clone, Debug)]
pub struct LinkReport {
    /// `name` and `version` are the peer's. `account` is empty for a pooled route.
    pub connection: ConnectionReport,
    pub role: Role,
    pub server_id: String,
    pub cluster: String,
    pub is_dialled: bool,
    /// This server dialled an address from its settings.
    pub is_configured: bool,
    pub is_isolated: bool,
    /// The mode in which this server sends.
    pub compression: CompressionMode,
    /// The permissions that the peer announced.
    pub import: Rules,
    pub export: Rules,
    /// The peer's interest, if requested: account, pattern and queue group.
    pub interest: Vec<(String, String, Option<String>)>,
}

/// The server's links as a whole.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ClusterStatus {
    pub name: String,
    /// Servers with at least one route, and the connections of each kind.
    pub peers: usize,
    pub routes: usize,
    pub leaves: usize,
    /// The URLs that clients are told.
    pub connect_urls: Vec<String>,
    pub websocket_urls: Vec<String>,
    #[doc(hidden)]
    pub peer_ids: std::collections::BTreeSet<String>,
    /// The expected number of nodes, or else every configured route, is connected. Only an operator uses it.
    #[doc(hidden)]
    pub is_whole: bool,
    /// The other clusters that this server sends to, with their gateway listeners.
    #[doc(hidden)]
    pub gateways: Vec<(String, Vec<String>)>,
    /// The gateway listeners of the other servers in this cluster.
    #[doc(hidden)]
    pub gateway_urls: Vec<String>,
    /// The other clusters that are known to have streams, with their number.
    #[doc(hidden)]
    pub remote_streams: Vec<(String, usize)>,
    /// The leaf nodes that are remembered to have tasks.
    #[doc(hidden)]
    pub task_leaves: std::collections::BTreeSet<String>,
}
