//! Log lines about client behaviour. Their rate and length are bounded.

use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use ringbolt_protocol::text;
use std::time::Duration;

/// Lines per second for a shard, and for one open connection.
pub const LINES_MAX: u32 = 50;
const LINES_OF_ONE_MAX: u32 = 10;
/// Limit on client-supplied text in a line.
const TEXT_BYTES_MAX: usize = 256;

#[derive(PartialEq, Eq, Debug)]
pub struct Incident {
    /// The connection concerned. [`crate::Shard::who`] returns its name for the log.
    pub connection: Option<ConnectionId>,
    pub severity: Severity,
    pub words: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    Error,
    Warning,
    Notice,
}

/// Why a connection was disconnected as a slow consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlowConsumerCause {
    /// The outbox exceeded its limit.
    Pending { bytes_max: usize },
    /// A send made no progress for too long.
    Stalled { time_max: Duration, pending_bytes: usize },
    /// The unread output was reclaimed under memory pressure.
    Memory,
    /// Too many replies wait for other shards to confirm interest.
    Answers,
}

impl SlowConsumerCause {
    /// The reason shown in the list of closed connections.
    pub fn name(self) -> &'static str {
        match self {
            SlowConsumerCause::Pending { .. } => "Slow Consumer (Pending Bytes)",
            SlowConsumerCause::Stalled { .. } => "Slow Consumer (Write Deadline)",
            SlowConsumerCause::Memory => CloseReason::Memory.name(),
            SlowConsumerCause::Answers => "Slow Consumer (Pending Answers)",
        }
    }

    pub fn words(self) -> String {
        match self {
            SlowConsumerCause::Pending { bytes_max } => {
                format!("Slow Consumer Detected: MaxPending of {bytes_max} Exceeded")
            }
            SlowConsumerCause::Stalled { time_max, pending_bytes } => format!(
                "Slow Consumer Detected: WriteDeadline of {time_max:?} exceeded with {pending_bytes} \
                 total bytes."
            ),
            SlowConsumerCause::Memory => format!("Slow Consumer Detected: {}", CloseReason::Memory.name()),
            SlowConsumerCause::Answers => "Slow Consumer Detected: Too Many Answers Pending".to_owned(),
        }
    }
}

/// The log line for a close that needs no details beyond its reason.
pub fn ending(reason: CloseReason) -> Option<(Severity, &'static str)> {
    match reason {
        CloseReason::Stale => Some((Severity::Notice, "Stale Client Connection - Closing")),
        CloseReason::AdmissionTimeout
        | CloseReason::Memory
        | CloseReason::Throttled
        | CloseReason::Expired
        | CloseReason::AccountExpired
        | CloseReason::Revoked
        | CloseReason::Disowned
        | CloseReason::Kicked
        | CloseReason::Rate => Some((Severity::Notice, reason.name())),
        CloseReason::UnadmittedBytes => {
            Some((Severity::Error, "maximum bytes of unauthenticated connections exceeded"))
        }
        CloseReason::ConnectionsMax
        | CloseReason::AccountConnectionsMax
        | CloseReason::SubscriptionsMax
        | CloseReason::ProtocolVersion
        | CloseReason::NoHeaders => reason.nats().map(|words| (Severity::Error, words)),
        // Logged where they are detected, with the offending input.
        CloseReason::ProtocolError
        | CloseReason::ClientError
        | CloseReason::LineTooLong
        | CloseReason::PayloadTooLarge
        | CloseReason::Authorization
        | CloseReason::Tls
        | CloseReason::SlowConsumer => None,
        // Normal closes are not logged.
        CloseReason::Client | CloseReason::SocketError | CloseReason::Shutdown => None,
    }
}

/// Limits log lines per second.
#[derive(Default, Debug)]
pub struct LogLimiter {
    /// The current second, truncated to 32 bits.
    second: u32,
    taken: u32,
}

impl LogLimiter {
    pub fn take(&mut self, now: Nanos, most: u32) -> bool {
        let second = (now.0 / 1_000_000_000) as u32;
        if self.second != second {
            *self = LogLimiter { second, taken: 0 };
        }
        let may = self.taken < most;
        self.taken += u32::from(may);
        may
    }

    /// Applies the limit for one connection.
    pub fn take_one(&mut self, now: Nanos) -> bool {
        self.take(now, LINES_OF_ONE_MAX)
    }
}

/// Escapes and truncates client-supplied text.
pub fn bare(text: &[u8]) -> String {
    let beginning = &text[..text.len().min(TEXT_BYTES_MAX)];
    let more = if beginning.len() < text.len() { "..." } else { "" };
    format!("{}{more}", text::line(beginning))
}

/// Escapes, truncates and quotes client-supplied text.
pub fn quoted(text: &[u8]) -> String {
    match text.get(..TEXT_BYTES_MAX) {
        Some(beginning) if text.len() > TEXT_BYTES_MAX => format!("{}...", text::quoted(beginning)),
        _ => text::quoted(text),
    }
}
