//! Connection, subscription and agent snapshots for monitoring.

use crate::auth::tls::TlsInfo;
use crate::auth::{Dialect, Method, Protocol, Transport};
use crate::base::ids::{ConnectionId, PublisherId};
use compact_str::CompactString;
use core::net::SocketAddr;

/// A snapshot of a connection, taken at its close if it has ended. Times are Unix nanoseconds.
#[derive(Clone, Debug)]
pub struct ConnectionReport {
    pub at: PublisherId,
    pub number: u64,
    pub dialect: Dialect,
    pub transport: Transport,
    pub uses_shm: bool,
    /// The name of an MQTT client is its client id.
    pub is_mqtt: bool,
    pub peer: Option<SocketAddr>,
    /// The times of opening and of the last input.
    pub opened: u64,
    pub heard: u64,
    pub ended: Option<Ended>,
    /// The last round-trip time, or 0 before the first measurement.
    pub round_trip_nanos: u64,
    pub pending_bytes: usize,
    pub traffic: Traffic,
    pub name: CompactString,
    pub lang: CompactString,
    pub version: CompactString,
    /// The authenticated or claimed user.
    pub user: CompactString,
    pub method: Method,
    /// The issuer and expiry of the grant.
    pub issuer: CompactString,
    pub expires: Option<u64>,
    /// Messages and bytes in the last second, for a rate-limited client.
    pub rate: Option<[u64; 2]>,
    pub secured: Option<Box<TlsInfo>>,
    /// Empty if the client was not admitted.
    pub account: CompactString,
    pub subscriptions: usize,
}

/// Limit on client-supplied strings in stored or queued reports.
pub const TEXT_BYTES_MAX: usize = 256;

impl ConnectionReport {
    #[doc(hidden)]
    pub fn protocol(&self) -> Protocol {
        if self.is_mqtt { Protocol::Mqtt } else { self.dialect.into() }
    }

    /// The `type` field in monitoring pages.
    pub fn kind(&self) -> &'static str {
        match (self.protocol(), self.transport) {
            (Protocol::Mqtt, _) => "mqtt",
            (Protocol::Native, _) => "native",
            (_, Transport::WebSocket) => "websocket",
            _ => "nats",
        }
    }

    /// The `transport` field, which only native clients have.
    pub fn native_transport(&self) -> Option<&'static str> {
        (self.dialect == Dialect::Native).then_some(match self.transport {
            Transport::Tcp => "tcp",
            Transport::Unix if self.uses_shm => "shm",
            Transport::Unix => "unix",
            Transport::WebSocket => "websocket",
        })
    }

    pub fn shorten(&mut self) {
        for text in [&mut self.name, &mut self.lang, &mut self.version, &mut self.user, &mut self.issuer] {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
            text.shrink_to_fit();
        }
    }
}

/// When a connection ended, and why.
#[derive(Clone, Copy, Debug)]
pub struct Ended {
    pub unix_nanos: u64,
    pub reason: &'static str,
}

/// One subscription of a NATS client.
#[derive(Clone, Debug)]
pub struct PatternReport {
    pub connection: ConnectionId,
    /// The connection id shown to clients and in monitoring.
    pub number: u64,
    pub account: String,
    pub pattern: String,
    pub group: Option<String>,
    pub id: String,
    pub delivered: u64,
    pub deliveries_max: Option<u64>,
}

/// Messages and their payload bytes, as the client sees them.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traffic {
    pub messages_in: u64,
    pub messages_out: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

impl Traffic {
    pub fn add(&mut self, more: &Traffic) {
        self.messages_in += more.messages_in;
        self.messages_out += more.messages_out;
        self.bytes_in += more.bytes_in;
        self.bytes_out += more.bytes_out;
    }
}

/// An account's name and a row of its table. The default is the start.
pub type AgentCursor = (String, usize);

#[derive(Default, Debug)]
pub struct AgentPage {
    pub agents: Vec<AgentReport>,
    pub next: Option<AgentCursor>,
}

#[derive(Debug)]
pub struct AgentReport {
    pub account: String,
    pub id: String,
    pub name: String,
    pub zone: String,
    /// Separated by spaces.
    pub capabilities: String,
    pub load: f64,
    pub is_healthy: bool,
}
