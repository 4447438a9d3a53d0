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

/// How a client connects, which decides the users that it may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionType {
    pub transport: Transport,
    pub is_mqtt: bool,
}

impl ConnectionType {
    pub const MQTT: ConnectionType = ConnectionType { transport: Transport::Tcp, is_mqtt: true };
    pub const MQTT_WEBSOCKET: ConnectionType =
        ConnectionType { transport: Transport::WebSocket, is_mqtt: true };
}

impl From<Transport> for ConnectionType {
    fn from(transport: Transport) -> ConnectionType {
        ConnectionType { transport, is_mqtt: false }
    }
}

/// A set of connection types, as nats-server distinguishes them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Transports {
    pub websocket: bool,
    /// TCP and Unix sockets.
    pub plain: bool,
    pub mqtt: bool,
    pub mqtt_websocket: bool,
}

impl Transports {
    pub const ALL: Transports = Transports { websocket: true, plain: true, mqtt: true, mqtt_websocket: true };
    pub const NONE: Transports =
        Transports { websocket: false, plain: false, mqtt: false, mqtt_websocket: false };

    pub fn has(self, how: impl Into<ConnectionType>) -> bool {
        let ConnectionType { transport, is_mqtt } = how.into();
        match (transport == Transport::WebSocket, is_mqtt) {
            (true, false) => self.websocket,
            (false, false) => self.plain,
            (false, true) => self.mqtt,
            (true, true) => self.mqtt_websocket,
        }
    }

    /// The types of this set that `keeps` accepts.
    pub(super) fn filtered(self, keeps: impl Fn(ConnectionType) -> bool) -> Transports {
        Transports {
            websocket: self.websocket && keeps(Transport::WebSocket.into()),
            plain: self.plain && keeps(Transport::Tcp.into()),
            mqtt: self.mqtt && keeps(ConnectionType::MQTT),
            mqtt_websocket: self.mqtt_websocket && keeps(ConnectionType::MQTT_WEBSOCKET),
        }
    }
}

/// A connection's protocol, determined by its listener.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Dialect {
    Native,
    Nats,
}

/// What a connection speaks. The public [`Dialect`] counts MQTT as NATS.
#[doc(hidden)]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Protocol {
    Native,
    Nats,
    Mqtt,
}

impl Protocol {
    pub fn dialect(self) -> Dialect {
        match self {
            Protocol::Native => Dialect::Native,
            Protocol::Nats | Protocol::Mqtt => Dialect::Nats,
        }
    }
}

impl From<Dialect> for Protocol {
    fn from(dialect: Dialect) -> Protocol {
        match dialect {
            Dialect::Native => Protocol::Native,
            Dialect::Nats => Protocol::Nats,
        }
    }
}

/// Groups IPv6 addresses by /64, because one host controls the whole prefix.
pub fn source(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
        address => address,
    }
}
