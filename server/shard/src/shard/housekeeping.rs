//! The timer tick: pings, timeouts and periodic cleanup.

use super::ShardState;
use crate::auth::Protocol;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, TICK_NANOS};
use crate::clients::Client;
use crate::clients::sender::Stage;
use crate::event::Transport;
use crate::event::turn::Turn;
use crate::monitoring::incidents::SlowConsumerCause;
use std::time::Duration;

/// Each connection is checked at this interval, spread over the ticks.
const SCAN_NANOS: u64 = 1_000_000_000;
/// With a short ping interval, the checks per interval and the cap on connections per tick.
const SCANS_PER_PING: u64 = 4;
const SCANNED_FOR_PINGS_MAX: u64 = 1024;
/// Cached subjects are evicted after one to two such idle periods.
const UNUSED_NANOS: u64 = 2_000_000_000;

enum Liveness {
    /// A ping is due.
    Silent,
    /// A paused client cannot answer a ping, but must be able to tell that the server is alive.
    Paused,
    /// The client has stopped reading.
    Stalled(SlowConsumerCause),
    Over(CloseReason),
}

impl ShardState {
    pub(super) fn tick(&mut self, turn: &mut Turn<'_>) {
        self.bus.sinks.tick(turn);
        self.bus.requests.tick(turn);
        self.bus.expire_traces(turn);
        let is_loaded = self.streams.as_ref().is_some_and(|bridge| bridge.streams.is_loaded());
        self.bus.review_mqtt_stores(is_loaded, turn);
        self.bus.prune_shared_index(turn);
        self.bus.traffic.tick();
        self.bus.sinks.delivery.latency.tick(turn.now);
        self.bus.account_other_memory(self.closed.bytes());
        self.bus.buckets.sweep(turn);
        self.shed_stalled_clients(turn);
        self.shed_stalled_reassemblies(turn);
        debug_assert!(self.scanned_at <= turn.now, "time went backwards");
        let elapsed = turn.now.since(self.scanned_at).min(SCAN_NANOS);
        if turn.now.0 / SCAN_NANOS != self.scanned_at.0 / SCAN_NANOS {
            self.bus.accounts.count_subjects(turn.counters);
        }
        if turn.now.0 / UNUSED_NANOS != self.scanned_at.0 / UNUSED_NANOS {
            self.bus.accounts.begin_eviction();
        }
        self.bus.sinks.delivery.pool.tick(turn.now);
        self.bus.fan_outs.spare.tick(turn.now, &mut self.bus.sinks.memory);
        // A shard that is never idle still reads each of its sockets between two ticks.
        let delivery = &mut self.bus.sinks.delivery;
        delivery.polled_at = delivery.polled_at.max(self.scanned_at);
        self.scanned_at = turn.now;
        self.bus.incidents.catch_up(turn);
        self.continue_lame_duck(turn);
        self.tick_links(turn);
        self.bus.tick_registry(turn);
        self.tick_leases(turn);
        self.tick_outboxes(turn);
        self.mqtt_relay.review_withdrawals(&mut self.bus, turn);
        if let Some(bridge) = &mut self.streams {
            bridge.report_problems(&self.clients, &mut self.bus, turn);
        }
        let due = self.slots_due(elapsed);
        let clients = self.clients.around(self.scanned, due).filter(|client| !client.is_link());
        let found = clients.filter_map(|client| Some((client.id(), self.liveness(client, turn)?)));
        let found: Vec<(ConnectionId, Liveness)> = found.collect();
        self.scanned = (self.scanned + due) % self.clients.slots().max(1);
        found.into_iter().for_each(|(id, liveness)| self.act_on(id, &liveness, turn));
    }

    /// The number of connections to check after this much time.
    fn slots_due(&self, elapsed_nanos: u64) -> usize {
        let slots = self.clients.slots() as u64;
        let all_within = |nanos: u64| (slots * elapsed_nanos).div_ceil(nanos.max(1)).min(slots);
        let for_pings = all_within(self.bus.limits().ping_interval_nanos / SCANS_PER_PING);
        all_within(SCAN_NANOS).max(for_pings.min(SCANNED_FOR_PINGS_MAX)) as usize
    }

    fn liveness(&self, client: &Client, turn: &Turn<'_>) -> Option<Liveness> {
        let (limits, sender) = (self.bus.limits(), client.sender());
        let receiver = self.bus.sinks.delivery.receivers.get(sender.id).filter(|receiver| receiver.open)?;
        if receiver.outbox.stuck_nanos(turn.now) > limits.send_stall_nanos_max {
            let time_max = Duration::from_nanos(limits.send_stall_nanos_max);
            let pending_bytes = receiver.outbox.held_bytes();
            return Some(Liveness::Stalled(SlowConsumerCause::Stalled { time_max, pending_bytes }));
        }
        let own = |nanos: Option<u64>| nanos.filter(|_| sender.transport == Transport::WebSocket);
        let of_mqtt = limits.mqtt.hello_timeout_nanos.filter(|_| sender.protocol == Protocol::Mqtt);
        let hello_timeout =
            of_mqtt.or(own(limits.websocket_hello_timeout_nanos)).unwrap_or(limits.hello_timeout_nanos);
        let ping_interval = own(limits.websocket_ping_interval_nanos).unwrap_or(limits.ping_interval_nanos);
        if sender.awaits_tls() {
            // The I/O layer enforces the handshake timeout.
            return None;
        }
        if sender.stage != Stage::Ready {
            let late = turn.now.since(sender.admitting_since) > hello_timeout;
            // Deferred input may contain the login.
            return (late && !sender.is_deferred()).then_some(Liveness::Over(CloseReason::AdmissionTimeout));
        }
        if let Client::Mqtt(client) = client {
            let allowed = u64::from(client.keep_alive_seconds) * 1_500_000_000;
            let is_heard = receiver.pauses == 0 && !sender.is_deferred();
            let silent = turn.now.since(sender.received_at.max(receiver.received_since));
            return (allowed > 0 && is_heard && silent > allowed)
                .then_some(Liveness::Over(CloseReason::Stale));
        }
        if receiver.pauses > 0 && receiver.flow {
            let is_due = turn.now.since(sender.pinged_at.max(sender.received_at)) >= ping_interval;
            return is_due.then_some(Liveness::Paused);
        }
        // A further ping is due an interval after the last.
        let ping_due = ping_interval * (u64::from(sender.pings_outstanding) + 1);
        // Round to the nearest tick, because the last pong arrived just after one.
        let silent = turn.now.since(sender.received_at) + TICK_NANOS.min(ping_interval) / 2;
        if silent < ping_due || receiver.pauses > 0 || sender.is_deferred() {
            return None;
        }
        // After a stall, backpressure or a reload, several pings are overdue. Each needs time for its reply.
        if sender.pings_outstanding > 0 && turn.now.since(sender.pinged_at) < ping_interval / 2 {
            return None;
        }
        let unanswered = sender.pings_outstanding >= limits.ping_outstanding_max;
        Some(if unanswered { Liveness::Over(CloseReason::Stale) } else { Liveness::Silent })
    }

    fn act_on(&mut self, id: ConnectionId, liveness: &Liveness, turn: &mut Turn<'_>) {
        match liveness {
            Liveness::Stalled(disconnect) => self.bus.sinks.delivery.disconnect(id, *disconnect, turn),
            Liveness::Over(reason) => self.close_client(id, *reason, turn),
            Liveness::Silent | Liveness::Paused => {
                if let Some(client) = self.clients.get_mut(id) {
                    client.ping(&mut self.bus, turn);
                    client.sender_mut().pings_outstanding -= u8::from(matches!(liveness, Liveness::Paused));
                }
            }
        }
    }
}
