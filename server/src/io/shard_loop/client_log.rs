//! What the log says of clients: a line each, in the words of nats-server where it has some.

use super::ShardLoop;
use crate::config::TRACED;
use crate::io::platform::Platform;
use crate::io::trace::{Speaker, Traces};
use ringbolt_shard::incidents::Severity;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Shard};
use std::net::SocketAddr;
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

impl<P: Platform> ShardLoop<P> {
    /// Forgets what was heard of operations that no line will be of.
    pub(super) fn end_traces(&mut self) {
        if !is_traced() {
            self.traces.forget_all();
        }
    }

    pub(super) fn log_incidents(&mut self) {
        for incident in self.effects.incidents.drain(..) {
            let who = incident.connection.map(|id| self.shard.who(id) + " - ").unwrap_or_default();
            match incident.severity {
                Severity::Error => tracing::error!("{who}{}", incident.words),
                Severity::Notice => tracing::info!("{who}{}", incident.words),
            }
        }
    }

    pub(super) fn log_opened(&self, id: ConnectionId) {
        tracing::debug!("{} - Client connection created", self.shard.who(id));
    }

    pub(super) fn log_closed(&self, id: ConnectionId, reason: CloseReason) {
        tracing::debug!("{} - Client connection closed: {}", self.shard.who(id), reason.name());
    }

    /// A layer of a connection could not go on. Strangers choose how often that is.
    pub(super) fn log_fault(&mut self, id: ConnectionId, peer: Option<SocketAddr>, fault: &str) {
        let who = match peer {
            _ if self.shard.is_open(id) => self.shard.who(id),
            Some(peer) => peer.to_string(),
            None => "unix".to_owned(),
        };
        match self.layer_faults.happened(Duration::from_nanos(self.platform.now().0)) {
            Some(times) if times > 1 => tracing::error!("{who} - {fault} ({times} such since the last line)"),
            Some(_) => tracing::error!("{who} - {fault}"),
            None => tracing::debug!("{who} - {fault}"),
        }
    }

    /// The client left by itself, unless the shard had it go.
    pub(super) fn log_departure(&self, id: ConnectionId, departure: Departure) {
        if tracing::enabled!(tracing::Level::DEBUG) && self.shard.is_open(id) {
            self.log_closed(id, departure.reason());
        }
    }
}
