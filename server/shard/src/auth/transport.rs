//! The ways by which clients come.

use core::net::IpAddr;
use serde::{Deserialize, Serialize};

/// What carries the bytes of a connection; its listener says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Transport {
    Tcp,
    /// A socket of this host; it has no address.
    Unix,
    /// Frames over TCP.
    WebSocket,
}

/// Some transports, as nats-server tells them apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Transports {
    pub websocket: bool,
    /// Otherwise.
    pub plain: bool,
}

impl Transports {
    pub const ALL: Transports = Transports { websocket: true, plain: true };
    pub const NONE: Transports = Transports { websocket: false, plain: false };

    pub fn has(self, transport: Transport) -> bool {
        if transport == Transport::WebSocket { self.websocket } else { self.plain }
    }
}

/// What a connection speaks; its listener says so.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Dialect {
    Native,
    Nats,
}

/// Whoever has one address of IPv6 has all that begin with the same 64 bits.
pub fn source(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}
