//! What the log says of clients: a line each, in the words of nats-server where it has some.

use crate::config::TRACED;
use crate::io::log::Seldom;
use crate::io::trace::{Speaker, Traces};
use ringbolt_shard::monitoring::incidents::{Incident, Severity};
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Nanos, Shard};
use std::fmt::Arguments;
use std::time::Duration;

/// Whether what clients say and are told is logged.
#[inline]
pub(super) fn is_traced() -> bool {
    tracing::enabled!(target: TRACED, tracing::Level::TRACE)
}

/// Logs the operations that end in these bytes.
#[cold]
#[inline(never)]
pub(super) fn trace(traces: &mut Traces, shard: &Shard, id: ConnectionId, speaker: Speaker, bytes: &[u8]) {
    traces.hear(id, speaker, bytes, |words| {
        tracing::trace!(target: TRACED, "{} - {words}", shard.who(id));
    });
}

pub(super) fn log_incident(shard: &Shard, incident: &Incident) {
    let who = incident.connection.map(|id| shard.who(id) + " - ").unwrap_or_default();
    match incident.severity {
        Severity::Error => tracing::error!("{who}{}", incident.words),
        Severity::Notice => tracing::info!("{who}{}", incident.words),
    }
}

pub(super) fn log_opened(shard: &Shard, id: ConnectionId) {
    tracing::debug!("{} - Client connection created", shard.who(id));
}

pub(super) fn log_closed(shard: &Shard, id: ConnectionId, reason: CloseReason) {
    tracing::debug!("{} - Client connection closed: {}", shard.who(id), reason.name());
}

/// The client left by itself, unless the shard had it go.
pub(super) fn log_departure(shard: &Shard, id: ConnectionId, departure: Departure) {
    if tracing::enabled!(tracing::Level::DEBUG) && shard.is_open(id) {
        log_closed(shard, id, departure.reason());
    }
}

/// Of something that happens as often as strangers choose.
pub(super) fn log_seldom(seldom: &mut Seldom, now: Nanos, words: Arguments<'_>) {
    match seldom.happened(Duration::from_nanos(now.0)) {
        Some(times) if times > 1 => tracing::error!("{words} ({times} such since the last line)"),
        Some(_) => tracing::error!("{words}"),
        None => tracing::debug!("{words}"),
    }
}
