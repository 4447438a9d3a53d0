//! Log lines about clients, in the wording of nats-server where it has one.

use crate::config::TRACED;
use crate::io::telemetry::log::LogLimiter;
use crate::io::telemetry::trace::{Direction, Traces};
use ringbolt_shard::monitoring::incidents::{Incident, Severity};
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Nanos, Shard};
use std::fmt::Arguments;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

const ACCEPT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(10);
const CLIENT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(1);

pub struct ClientLog {
    accept_failures: LogLimiter,
    layer_errors: LogLimiter,
    refusals: LogLimiter,
    traces: Traces,
}

impl ClientLog {
    pub fn new(traced_payload_bytes_max: usize) -> ClientLog {
        ClientLog {
            accept_failures: LogLimiter::new(ACCEPT_ERROR_LOG_INTERVAL),
            layer_errors: LogLimiter::new(CLIENT_ERROR_LOG_INTERVAL),
            refusals: LogLimiter::new(CLIENT_ERROR_LOG_INTERVAL),
            traces: Traces::new(traced_payload_bytes_max),
        }
    }

    pub fn accept_failed(&mut self, now: Nanos, error: &io::Error) {
        if let Some(times) = self.accept_failures.record(Duration::from_nanos(now.0)) {
            tracing::warn!(%error, times, "accepting paused: check `ulimit -Hn` and connections_max");
        }
    }

    pub fn refused(&mut self, now: Nanos, address: IpAddr, reason: &str) {
        log_limited(&mut self.refusals, now, format_args!("{address} - connection refused: {reason}"));
    }

    pub fn layer_failed(&mut self, now: Nanos, client: &str, error: &str) {
        log_limited(&mut self.layer_errors, now, format_args!("{client} - {error}"));
    }

    /// Logs the operations that end in these bytes. The frames of a channel are binary and hold stored data.
    #[cold]
    #[inline(never)]
    pub fn trace(&mut self, shard: &Shard, id: ConnectionId, direction: Direction, bytes: &[u8]) {
        if shard.is_channel(id) {
            return;
        }
        self.traces.feed(id, direction, bytes, |text| {
            tracing::trace!(target: TRACED, "{} - {text}", shard.who(id));
        });
    }

    pub fn forget(&mut self, id: ConnectionId) {
        self.traces.forget(id);
    }

    /// Frees the trace state if a reload has turned tracing off.
    pub fn tick(&mut self) {
        if !is_traced() {
            self.traces.forget_all();
        }
    }
}

/// Whether protocol tracing is on.
#[inline]
pub fn is_traced() -> bool {
    tracing::enabled!(target: TRACED, tracing::Level::TRACE)
}

pub fn log_incident(shard: &Shard, incident: &Incident) {
    let who = incident.connection.map(|id| shard.who(id) + " - ").unwrap_or_default();
    match incident.severity {
        Severity::Error => tracing::error!("{who}{}", incident.words),
        Severity::Warning => tracing::warn!("{who}{}", incident.words),
        Severity::Notice => tracing::info!("{who}{}", incident.words),
    }
}

pub fn log_opened(shard: &Shard, id: ConnectionId) {
    tracing::debug!("{} - Client connection created", shard.who(id));
}

pub fn log_closed(shard: &Shard, id: ConnectionId, reason: CloseReason) {
    tracing::debug!("{} - Client connection closed: {}", shard.who(id), reason.name());
}

/// Logs a disconnect, unless the core closed the connection and has logged that already.
pub fn log_departure(shard: &Shard, id: ConnectionId, departure: Departure) {
    if tracing::enabled!(tracing::Level::DEBUG) && shard.is_open(id) {
        log_closed(shard, id, departure.reason());
    }
}

/// Logs, at a limited rate, an error that unauthenticated clients can cause at will.
fn log_limited(limiter: &mut LogLimiter, now: Nanos, text: Arguments<'_>) {
    match limiter.record(Duration::from_nanos(now.0)) {
        Some(times) if times > 1 => tracing::error!("{text} ({times} such since the last line)"),
        Some(_) => tracing::error!("{text}"),
        None => tracing::debug!("{text}"),
    }
}
