//! Closing connections, lame duck mode and draining.
//!
//! A draining shard refuses new work and sends a fence on every mesh link after its last message. Once it has
//! all other fences, only answers of streams can still arrive. After those it flushes and closes its
//! connections.

use super::ShardState;
use super::drain::{Finishing, LameDuck};
use super::teardown::Teardown;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::memory_accounting::MemoryKind;
use crate::bus::mesh_input::Fenced;
use crate::clients::Client;
use crate::control::ConnectionEvent;
use crate::event::turn::Turn;
use crate::message::mesh_batch::Record;
use crate::monitoring::incidents::{Incident, Severity};

/// The longest gap between two closes in lame duck mode, so that a few clients do not take minutes.
const LEAVING_NANOS_EACH_MAX: u64 = 1_000_000_000;

impl ShardState {
    /// Starts tearing down a closed connection. Work beyond the budget continues in later turns.
    pub(super) fn begin_teardown(
        &mut self,
        id: ConnectionId,
        reason: CloseReason,
        text: &'static str,
        turn: &mut Turn<'_>,
    ) {
        if let Some(Client::Link(link)) = self.clients.get_mut(id) {
            link.closed(text, &mut self.bus, turn);
        } else {
            turn.counters.add(reason.counter(), 1);
            self.remember(id, reason, text, turn.now);
        }
        if self.bus.is_observed()
            && let Some(principal) = self.clients.get(id).map(|client| &client.sender().principal)
            && principal.is_announced
        {
            let has_lost_user = principal.is_dismissed && reason == CloseReason::Authorization;
            self.emit_connection_event(
                id,
                ConnectionEvent::Closed(if has_lost_user { CloseReason::Disowned } else { reason }),
                turn,
            );
        }
        if let Some(Client::Mqtt(client)) = self.clients.get_mut(id) {
            client.closed(reason, &mut self.bus, turn);
        }
        self.release(id, turn);
        self.bus.leave_registry(id, turn);
        let Some(receiver) = self.bus.sinks.delivery.receivers.get(id) else { return };
        debug_assert!(!receiver.open, "the connection must be closed");
        if self.teardowns.contains_key(&id) {
            return;
        }
        let mut teardown = Teardown::default();
        self.bus.sinks.delivery.resume_publishers_of(id, turn);
        if !self.budget.has_left(turn.now) || !teardown.advance(id, self.budget.share(), &mut self.bus, turn)
        {
            self.teardowns.insert(id, teardown);
            self.budget.queue_teardown(id);
        }
    }

    /// Releases the input state of a closed connection.
    fn release(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let (Some(client), bus) = (self.clients.get_mut(id), &mut self.bus) else { return };
        client.release_input(bus);
        client.sender_mut().discard_deferred(&mut bus.sinks.memory);
        client.sender_mut().release_grant(bus, turn);
        client.sender_mut().release_seat(turn);
        bus.buckets.resume(id, &mut bus.sinks.delivery, turn);
    }

    /// Removes a connection that the I/O layer has released, once its teardown is complete.
    pub(super) fn on_released(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        match self.teardowns.get_mut(&id) {
            Some(teardown) => teardown.gone = true,
            None => self.forget(id, turn),
        }
    }

    /// Continues teardowns, before the turn's other work.
    pub(super) fn continue_teardowns(&mut self, turn: &mut Turn<'_>) {
        let share = self.budget.min_share();
        let before = turn.left();
        self.bus.sinks.delivery.free_discarded(share as usize, turn);
        self.budget.spend(before - turn.left());
        let mut in_line = self.budget.leaving().len();
        let until = self.budget.left() - share;
        while in_line > 0
            && (self.bus.draining || !self.bus.sinks.mesh.is_flooded_with_interest())
            && self.budget.left() > until
            && let Some(id) = self.budget.next_teardown()
        {
            in_line -= 1;
            let Some(mut teardown) = self.teardowns.remove(&id) else { continue };
            let before = turn.left();
            let done = teardown.advance(id, self.budget.share(), &mut self.bus, turn);
            self.budget.spend(before - turn.left());
            if !done {
                self.teardowns.insert(id, teardown);
                self.budget.queue_teardown(id);
            } else if teardown.gone {
                self.forget(id, turn);
            }
        }
    }

    fn forget(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.remove(id) else { return };
        debug_assert!(client.sender().partial().is_empty(), "unexpected partial input");
        self.bus.sinks.memory.subtract(MemoryKind::Connections, client.own_bytes());
        if let Client::Mqtt(client) = client {
            self.keep_departed(client, turn);
        }
        self.bus.sinks.delivery.closed(id);
        self.bus.sinks.links.connections.remove(&id);
        turn.effects.forgotten.push(id);
        self.check_drained(turn);
    }

    /// Verifies the teardown queue.
    pub(super) fn check_teardowns(&self) {
        let mut leaving: Vec<ConnectionId> = self.budget.leaving().collect();
        leaving.sort_unstable();
        assert!(leaving.iter().eq(self.teardowns.keys()), "each teardown is queued once");
        for id in leaving {
            let receiver = self.bus.sinks.delivery.receivers.get(id);
            assert!(receiver.is_some_and(|receiver| !receiver.open), "teardown keeps the slot");
        }
    }

    /// Starts the shutdown. Input already received is processed, and new input is refused.
    pub(super) fn finish(&mut self, turn: &mut Turn<'_>) {
        if !self.bus.draining && self.drain.finishing.is_none() {
            // Once backpressure ends, a slow consumer may lose its queued output.
            let half = self.bus.limits().drain_nanos_max / 2;
            let (backpressure_until, input_until) =
                (Nanos(turn.now.0 + half / 4 * 3), Nanos(turn.now.0 + half));
            self.excuse_workers();
            if let Some(bridge) = &mut self.streams {
                bridge.leave(&self.clients, &mut self.bus, turn);
            }
            self.drain.finishing = Some(Finishing { backpressure_until, input_until, is_over: false });
            self.continue_shutdown(turn);
        }
    }

    /// Advances the shutdown when pending work is done or a deadline has passed.
    #[inline]
    pub(super) fn continue_shutdown(&mut self, turn: &mut Turn<'_>) {
        if let Some(finishing) = self.drain.finishing {
            self.drain_when_idle(finishing, turn);
        }
    }

    #[cold]
    #[inline(never)]
    fn drain_when_idle(&mut self, finishing: Finishing, turn: &mut Turn<'_>) {
        if self.bus.draining {
            return self.close_everyone_if_quiet(turn);
        }
        // The last input may have produced messages for other shards.
        self.run_follow_ups(turn);
        if turn.now >= finishing.backpressure_until && !self.bus.ignores_backpressure {
            self.bus.ignores_backpressure = true;
            self.schedule_all_waiters();
        }
        if turn.now >= finishing.input_until {
            if !finishing.is_over {
                self.drain.finishing = Some(Finishing { is_over: true, ..finishing });
                self.discard_all_deferred();
            }
            // Queued fan-outs may send to other shards, which must happen before the fence.
            if self.bus.fan_outs.is_empty() {
                self.begin_drain(turn);
            }
            return;
        }
        let unpublished = !self.bus.sinks.ack_groups.unpublished.is_empty();
        let is_storing = self
            .streams
            .as_ref()
            .is_some_and(|bridge| bridge.has_input(&self.bus) || bridge.streams.is_busy());
        if !unpublished
            && !is_storing
            && !self.is_settling_wills(turn)
            && !self.bus.registry.has_pending()
            && !self.is_behind()
            && !self.clients.iter().any(|client| client.sender().is_deferred())
        {
            self.begin_drain(turn);
        }
    }

    pub(super) fn begin_drain(&mut self, turn: &mut Turn<'_>) {
        if self.bus.draining {
            return;
        }
        self.mqtt_relay.flush(&mut self.bus, turn);
        self.bus.draining = true;
        while self.bus.has_dead_letters_to_publish() {
            self.bus.publish_dead_letters(usize::MAX, turn);
        }
        if self.drain.leaving.is_none() {
            self.announce_shutdown(turn);
        }
        self.bus.sinks.mesh.broadcast(&Record::Fence, turn);
        self.close_everyone_if_quiet(turn);
    }

    pub(super) fn begin_lame_duck(&mut self, turn: &mut Turn<'_>) {
        if self.bus.draining || self.drain.leaving.is_some() {
            return;
        }
        let limits = self.bus.limits();
        let from = Nanos(turn.now.0 + limits.lame_duck_grace_nanos);
        let clients = self.bus.client_count();
        let at_leisure = clients.saturating_sub(1) as u64 * LEAVING_NANOS_EACH_MAX;
        let nanos = limits.lame_duck_nanos.min(at_leisure).max(1);
        self.drain.leaving = Some(LameDuck { from, nanos, clients });
        self.excuse_workers();
        self.announce_lame_duck(turn);
        self.begin_sweep(true, turn);
        self.continue_lame_duck(turn);
    }

    /// From now on, the end of a worker's connection costs its tasks no attempt.
    fn excuse_workers(&mut self) {
        if let Some(hooks) = &mut self.bus.stream_hooks {
            hooks.members.is_leaving = true;
        }
    }

    /// Closes the clients that are due in lame duck mode.
    pub(super) fn continue_lame_duck(&mut self, turn: &mut Turn<'_>) {
        let Some(leaving) = self.drain.leaving else { return };
        let is_over = turn.now.since(leaving.from) >= leaving.nanos;
        // Until then, retained messages are retried for members on other shards.
        self.bus.sinks.ack_groups.accepts_acks &= !is_over;
        if self.bus.draining {
            return;
        }
        let open = self.bus.client_count();
        let due = open.saturating_sub(leaving.clients_at(turn.now));
        // As in a drain, received input is processed, so clients with deferred input are closed later.
        let heard = self.clients.iter().filter(|client| !client.is_link() && !client.sender().is_deferred());
        let due: Vec<ConnectionId> = heard.map(Client::id).take(due).collect();
        due.into_iter().for_each(|id| self.close_client(id, CloseReason::Shutdown, turn));
        // Retained messages may still move to other shards, which is impossible after the fence.
        let is_done = open == 0
            && self.bus.sinks.ack_groups.counts().0 == 0
            && !self.is_settling_wills(turn)
            && !self.mqtt_relay.is_busy(&mut self.bus);
        if (is_done || is_over) && self.release_links(turn) {
            // Still process mesh traffic and deferred input.
            self.finish(turn);
        }
    }

    pub(super) fn fence(&mut self, Fenced(from): Fenced, turn: &mut Turn<'_>) {
        self.drain.fenced(from);
        self.close_everyone_if_quiet(turn);
    }

    pub(super) fn check_drained(&mut self, turn: &mut Turn<'_>) {
        if self.drain.closing && self.bus.sinks.delivery.receivers.is_empty() {
            debug_assert_eq!(self.clients.ids().count(), 0, "every client has a receiver");
            debug_assert!(self.drain.is_fenced(), "a fence is missing");
            let (delivery, bus) = (&self.bus.sinks.delivery, &self.bus);
            assert_eq!(
                (delivery.outbox_bytes(), bus.unadmitted_bytes),
                (0, 0),
                "bytes remain after the last client"
            );
            assert_eq!(
                (delivery.paused_publishers(), bus.interned_subjects),
                (0, 0),
                "counts remain after the last client"
            );
            turn.effects.drained =
                self.streams.as_mut().is_none_or(|bridge| bridge.streams.stop() && !bridge.has_input(bus));
        }
    }

    /// Runs at the very end, so it ignores the budget.
    fn announce_shutdown(&mut self, turn: &mut Turn<'_>) {
        for client in self.clients.iter() {
            if let Client::Nats(client) = client {
                client.send_info_again(true, &mut self.bus, turn);
            }
        }
    }

    fn log_lost_messages(&self, turn: &mut Turn<'_>) {
        let (retained, _) = self.bus.sinks.ack_groups.counts();
        if retained > 0 {
            let words = format!(
                "Shutdown discards {retained} ack group messages of shard {} that no member has acknowledged \
                 and no other server has taken; a durable group keeps its messages",
                self.bus.sinks.own
            );
            turn.effects.incidents.push(Incident { connection: None, severity: Severity::Warning, words });
        }
    }

    fn close_everyone_if_quiet(&mut self, turn: &mut Turn<'_>) {
        let quiet = self.drain.is_fenced() && self.bus.fan_outs.is_empty();
        if !self.bus.draining || self.drain.closing || !quiet {
            return;
        }
        if self.streams.as_mut().is_some_and(|bridge| !bridge.finish(&self.clients, &mut self.bus, turn)) {
            return;
        }
        self.mqtt_relay.flush(&mut self.bus, turn);
        self.drain.closing = true;
        self.log_lost_messages(turn);
        let everyone: Vec<ConnectionId> = self.clients.ids().collect();
        everyone.into_iter().for_each(|id| self.close_client(id, CloseReason::Shutdown, turn));
        self.check_drained(turn);
    }
}
