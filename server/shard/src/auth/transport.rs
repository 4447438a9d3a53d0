//! Transports, dialects and source addresses of connections.

use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// A connection's transport, determined by its listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transport {
    Tcp,
    /// A Unix socket, which has no peer address.
    Unix,
    WebSocket,
}

/// A set of transports, as nats-server distinguishes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Transports {
    pub websocket: bool,
    /// TCP and Unix sockets.
    pub plain: bool,
}

impl Transports {
    pub const ALL: Transports = Transports { websocket: true, plain: true };
    pub const NONE: Transports = Transports { websocket: false, plain: false };

    pub fn has(self, transport: Transport) -> bool {
        if transport == Transport::WebSocket { self.websocket } else { self.plain }
    }
}

/// A connection's protocol, determined by its listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Dialect {
    Native,
    Nats,
}

/// Groups IPv6 addresses by /64, because one host controls the whole prefix.
pub fn source(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}
