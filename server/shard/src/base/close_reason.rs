//! Why a connection ends: one list for what the client reads, the metrics and the log.

use crate::metrics::Counter;
use ringbolt_protocol::native::control::CloseCode;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CloseReason {
    /// The client said or did so.
    Client,
    /// The socket failed.
    SocketError,
    /// TLS did not come about, or could not go on.
    Tls,
    /// What it sent is not its dialect.
    ProtocolError,
    /// It said that this side made an error.
    ClientError,
    /// A line of it was too long.
    LineTooLong,
    /// It speaks a version that nobody knows.
    ProtocolVersion,
    /// It wants answers that it could not read.
    NoHeaders,
    /// It does not take what is sent to it.
    SlowConsumer,
    /// Pings were not answered.
    Stale,
    /// It did not say who it is in time.
    AdmissionTimeout,
    /// It may not be here.
    Authorization,
    /// There is no room for what it sent before it was admitted.
    UnadmittedBytes,
    /// Others need the memory that it holds and does nothing with.
    Memory,
    /// There is no room for another connection.
    ConnectionsMax,
    /// Too many wait to be admitted, or its address has tried too often: it may come again later.
    Throttled,
    /// It sent more than it was allowed at once.
    PayloadTooLarge,
    Shutdown,
    /// Its credentials have expired, or its time of day is over.
    Expired,
    /// Its account has expired, or was deleted.
    AccountExpired,
    Revoked,
    /// Who vouched for it does not any more, or on other terms.
    Disowned,
    /// Its account has as many connections as it may.
    AccountConnectionsMax,
    /// It has more subscriptions than it may by now.
    SubscriptionsMax,
    /// An operator said so.
    Kicked,
    /// It sent more than a rate allows.
    Rate,
}

impl CloseReason {
    /// As the log names it; the words of nats-server where it has some.
    pub fn name(self) -> &'static str {
        match self {
            CloseReason::Client => "Client Closed",
            CloseReason::SocketError => "Read Error",
            CloseReason::Tls => "TLS Handshake Failure",
            CloseReason::ProtocolError => "Protocol Violation",
            CloseReason::ClientError => "Parse Error",
            CloseReason::LineTooLong => "Maximum Control Line Exceeded",
            CloseReason::ProtocolVersion => "Bad Client Protocol Version",
            CloseReason::NoHeaders => "No Responders Requires Headers",
            CloseReason::SlowConsumer => "Slow Consumer",
            CloseReason::Stale => "Stale Connection",
            CloseReason::AdmissionTimeout => "Authentication Timeout",
            CloseReason::Authorization | CloseReason::Disowned => "Authentication Failure",
            CloseReason::Expired | CloseReason::AccountExpired => "Authentication Expired",
            CloseReason::Revoked => "Credentials Revoked",
            CloseReason::AccountConnectionsMax => "Maximum Account Connections Exceeded",
            CloseReason::SubscriptionsMax => "Maximum Subscriptions Exceeded",
            CloseReason::Kicked => "Kicked",
            CloseReason::Rate => "Rate Limit Exceeded",
            CloseReason::UnadmittedBytes => "Maximum Unauthenticated Bytes Exceeded",
            CloseReason::Memory => "Memory Needed By Others",
            CloseReason::ConnectionsMax => "Maximum Connections Exceeded",
            CloseReason::Throttled => "Connection Throttled",
            CloseReason::PayloadTooLarge => "Maximum Message Payload Exceeded",
            CloseReason::Shutdown => "Server Shutdown",
        }
    }

    pub fn counter(self) -> Counter {
        match self {
            CloseReason::Client => Counter::ConnectionsClosedClient,
            CloseReason::SocketError => Counter::ConnectionsClosedError,
            CloseReason::Tls => Counter::ConnectionsClosedTls,
            CloseReason::ProtocolError
            | CloseReason::ClientError
            | CloseReason::LineTooLong
            | CloseReason::ProtocolVersion
            | CloseReason::NoHeaders => Counter::ConnectionsClosedProtocolError,
            CloseReason::SlowConsumer => Counter::ConnectionsClosedSlowConsumer,
            CloseReason::Stale => Counter::ConnectionsClosedStale,
            CloseReason::AdmissionTimeout => Counter::ConnectionsClosedHelloTimeout,
            CloseReason::Authorization => Counter::ConnectionsClosedAuthorization,
            CloseReason::UnadmittedBytes => Counter::ConnectionsClosedUnadmittedBytes,
            CloseReason::Memory => Counter::ConnectionsClosedMemory,
            CloseReason::Expired | CloseReason::AccountExpired => Counter::ConnectionsClosedExpired,
            CloseReason::Revoked | CloseReason::Disowned => Counter::ConnectionsClosedRevoked,
            CloseReason::Kicked => Counter::ConnectionsClosedKicked,
            CloseReason::Rate => Counter::ConnectionsClosedRate,
            CloseReason::ConnectionsMax
            | CloseReason::AccountConnectionsMax
            | CloseReason::SubscriptionsMax
            | CloseReason::Throttled
            | CloseReason::PayloadTooLarge => Counter::ConnectionsClosedLimit,
            CloseReason::Shutdown => Counter::ConnectionsClosedShutdown,
        }
    }

    /// The code of a native client's CLOSE frame, and its words where there are no better ones.
    pub fn native(self) -> (CloseCode, &'static str) {
        match self {
            CloseReason::Client => (CloseCode::Normal, "closed by the client"),
            CloseReason::SocketError => (CloseCode::Normal, "the socket failed"),
            CloseReason::Tls => (CloseCode::ProtocolError, "TLS could not go on"),
            CloseReason::ProtocolError
            | CloseReason::ClientError
            | CloseReason::LineTooLong
            | CloseReason::ProtocolVersion
            | CloseReason::NoHeaders => (CloseCode::ProtocolError, "this is not the native dialect"),
            CloseReason::SlowConsumer => (CloseCode::SlowConsumer, "deliveries were not taken in time"),
            CloseReason::Stale => (CloseCode::Stale, "pings were not answered"),
            CloseReason::AdmissionTimeout => (CloseCode::HelloTimeout, "no HELLO came in time"),
            CloseReason::Authorization => (CloseCode::Unauthorized, "not authorized"),
            CloseReason::Expired => (CloseCode::Expired, "the credentials have expired"),
            CloseReason::AccountExpired => (CloseCode::Expired, "the account has expired"),
            CloseReason::Revoked | CloseReason::Disowned => {
                (CloseCode::Revoked, "the credentials were revoked")
            }
            CloseReason::AccountConnectionsMax => (CloseCode::Limit, "the account has too many connections"),
            CloseReason::SubscriptionsMax => (CloseCode::Limit, "the connection has too many subscriptions"),
            CloseReason::Kicked => (CloseCode::Kicked, "closed by an operator"),
            CloseReason::Rate => (CloseCode::RateLimited, "a rate limit was exceeded"),
            CloseReason::UnadmittedBytes => {
                (CloseCode::Limit, "too much waits of clients that were not admitted")
            }
            CloseReason::Memory => (CloseCode::Limit, "others need the memory that it holds"),
            CloseReason::ConnectionsMax => (CloseCode::Limit, "this shard has reached connections_max"),
            CloseReason::Throttled => (CloseCode::Limit, "too many come at once: try again later"),
            CloseReason::PayloadTooLarge => (CloseCode::Limit, "the payload exceeds payload_bytes_max"),
            CloseReason::Shutdown => (CloseCode::ShuttingDown, "the server is shutting down"),
        }
    }

    /// The error that a NATS client reads, that of nats-server where it has one; nothing where it just
    /// closes, or has no such reason: at words that they do not know, nats.go and nats-py never connect
    /// again.
    pub fn nats(self) -> Option<&'static str> {
        match self {
            CloseReason::ConnectionsMax => Some("maximum connections exceeded"),
            CloseReason::AdmissionTimeout => Some("Authentication Timeout"),
            CloseReason::Stale => Some("Stale Connection"),
            CloseReason::Authorization => Some("Authorization Violation"),
            CloseReason::PayloadTooLarge => Some("Maximum Payload Violation"),
            CloseReason::LineTooLong => Some("maximum control line exceeded"),
            CloseReason::ProtocolVersion => Some("invalid client protocol"),
            CloseReason::NoHeaders => Some("no responders requires headers support"),
            CloseReason::Expired => Some("User Authentication Expired"),
            CloseReason::AccountExpired => Some("Account Authentication Expired"),
            CloseReason::Revoked => Some("User Authentication Revoked"),
            CloseReason::AccountConnectionsMax => Some("maximum account active connections exceeded"),
            CloseReason::SubscriptionsMax => Some("maximum subscriptions exceeded"),
            CloseReason::Client
            | CloseReason::Disowned
            | CloseReason::Kicked
            | CloseReason::Rate
            | CloseReason::SocketError
            | CloseReason::Tls
            | CloseReason::ProtocolError
            | CloseReason::ClientError
            | CloseReason::SlowConsumer
            | CloseReason::UnadmittedBytes
            | CloseReason::Memory
            | CloseReason::Throttled
            | CloseReason::Shutdown => None,
        }
    }
}
