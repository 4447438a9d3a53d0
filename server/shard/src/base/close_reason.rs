//! Close reasons, with their texts for clients, metrics and the log.

use crate::metrics::Counter;
use ringbolt_protocol::native::control::CloseCode;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum CloseReason {
    /// The client closed the connection.
    Client,
    /// The socket failed.
    SocketError,
    /// The TLS handshake or session failed.
    Tls,
    /// The input is not valid in the client's dialect.
    ProtocolError,
    /// The client reported an error.
    ClientError,
    /// A control line exceeded the limit.
    LineTooLong,
    /// The client's protocol version is not supported.
    ProtocolVersion,
    /// The client asked for no-responders replies without supporting headers.
    NoHeaders,
    /// The client does not read fast enough.
    SlowConsumer,
    /// Pings were not answered.
    Stale,
    /// The client did not authenticate in time.
    AdmissionTimeout,
    /// Authentication failed.
    Authorization,
    /// The buffer limit for unauthenticated clients is reached.
    UnadmittedBytes,
    /// The client held idle memory under memory pressure.
    Memory,
    /// The connection limit is reached.
    ConnectionsMax,
    /// Too many logins are pending, or the address made too many attempts. The client may retry.
    Throttled,
    /// A message exceeded the payload limit.
    PayloadTooLarge,
    Shutdown,
    /// The credentials expired, or their permitted time of day ended.
    Expired,
    /// The account expired or was deleted.
    AccountExpired,
    Revoked,
    /// The issuer withdrew or changed the client's authorization.
    Disowned,
    /// The account has reached its connection limit.
    AccountConnectionsMax,
    /// The subscription limit was lowered below the client's count.
    SubscriptionsMax,
    /// An administrator disconnected the client.
    Kicked,
    /// The client exceeded a rate limit.
    Rate,
}

impl CloseReason {
    /// The name in the log, which matches nats-server where it has the same reason.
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

    /// The code and default message of a native CLOSE frame.
    pub fn native(self) -> (CloseCode, &'static str) {
        match self {
            CloseReason::Client => (CloseCode::Normal, "closed by the client"),
            CloseReason::SocketError => (CloseCode::Normal, "the socket failed"),
            CloseReason::Tls => (CloseCode::ProtocolError, "the TLS session failed"),
            CloseReason::ProtocolError
            | CloseReason::ClientError
            | CloseReason::LineTooLong
            | CloseReason::ProtocolVersion
            | CloseReason::NoHeaders => {
                (CloseCode::ProtocolError, "the input is not valid in the native protocol")
            }
            CloseReason::SlowConsumer => {
                (CloseCode::SlowConsumer, "slow consumer: the client did not read messages in time")
            }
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
            CloseReason::Kicked => (CloseCode::Kicked, "closed by an administrator"),
            CloseReason::Rate => (CloseCode::RateLimited, "a rate limit was exceeded"),
            CloseReason::UnadmittedBytes => {
                (CloseCode::Limit, "too much input from unauthenticated clients is buffered")
            }
            CloseReason::Memory => {
                (CloseCode::Limit, "the server is low on memory and this connection held too much")
            }
            CloseReason::ConnectionsMax => (CloseCode::Limit, "this shard has reached connections_max"),
            CloseReason::Throttled => (CloseCode::Limit, "too many connection attempts: try again later"),
            CloseReason::PayloadTooLarge => (CloseCode::Limit, "the payload exceeds payload_bytes_max"),
            CloseReason::Shutdown => (CloseCode::ShuttingDown, "the server is shutting down"),
        }
    }

    /// The error sent to a NATS client. `None` where nats-server sends none or lacks the reason, because
    /// nats.go and nats-py never reconnect after an error that they do not know.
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
