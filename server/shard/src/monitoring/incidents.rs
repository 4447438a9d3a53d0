//! What clients did that whoever runs the server is told of: a line each for the edge to write, bounded
//! whatever they do.

use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use ringbolt_protocol::nats::encode;
use std::time::Duration;

/// Lines a second: of a shard, and of a connection that goes on.
pub const LINES_MAX: u32 = 50;
const LINES_OF_ONE_MAX: u32 = 10;
/// Of a text that a client sent.
const TEXT_BYTES_MAX: usize = 256;

#[derive(PartialEq, Eq, Debug)]
pub struct Incident {
    /// Whose it is; [`crate::Shard::who`] says who that is.
    pub connection: Option<ConnectionId>,
    pub severity: Severity,
    pub words: String,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Severity {
    Error,
    Notice,
}

/// Why a connection was cut.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlowConsumerCause {
    /// More waits for it than may.
    Pending { bytes_max: usize },
    /// It took nothing for too long.
    Stalled { time_max: Duration, pending_bytes: usize },
    /// Others need the memory that what it does not take holds.
    Memory,
    /// Too many answers wait until other shards have the interest that they promise.
    Answers,
}

impl SlowConsumerCause {
    /// As lists of closed connections name it.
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

/// The line about a connection that the server ends, where the reason is all there is to say.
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
        // Reported where they are found, with what was sent or claimed.
        CloseReason::ProtocolError
        | CloseReason::ClientError
        | CloseReason::LineTooLong
        | CloseReason::PayloadTooLarge
        | CloseReason::Authorization
        | CloseReason::Tls
        | CloseReason::SlowConsumer => None,
        // Nobody did wrong.
        CloseReason::Client | CloseReason::SocketError | CloseReason::Shutdown => None,
    }
}

/// How many lines there may be.
#[derive(Default, Debug)]
pub struct LogLimiter {
    /// Of the clock's, as far as it fits.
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

    /// Of one connection.
    pub fn take_one(&mut self, now: Nanos) -> bool {
        self.take(now, LINES_OF_ONE_MAX)
    }
}

/// What a client sent, without what ends a line; the beginning of what is long.
pub fn bare(text: &[u8]) -> String {
    let beginning = &text[..text.len().min(TEXT_BYTES_MAX)];
    let more = if beginning.len() < text.len() { "..." } else { "" };
    format!("{}{more}", String::from_utf8_lossy(beginning).escape_debug())
}

/// Likewise, in quotation marks.
pub fn quoted(text: &[u8]) -> String {
    match text.get(..TEXT_BYTES_MAX) {
        Some(beginning) if text.len() > TEXT_BYTES_MAX => format!("{}...", encode::quoted(beginning)),
        _ => encode::quoted(text),
    }
}
