//! Closing connections, lame duck mode and draining.
//!
//! A draining shard refuses new work and sends a fence on every mesh link after its last message. Once it has
//! all other fences, nothing more can arrive, so it flushes and closes its connections.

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

/// The longest gap between two closes in lame duck mode, so that a few clients do not take minutes.
const LEAVING_NANOS_EACH_MAX: u64 = 1_000_000_000;

impl ShardState {
    /// Starts tearing down a closed connection. Work beyond the budget continues in later turns.
    pub(super) fn begin_to_leave(
        &mut self,
        id: ConnectionId,
        reason: CloseReason,
        words: &'static str,
        turn: &mut Turn<'_>,
    ) {
        turn.counters.add(reason.counter(), 1);
        self.remember(id, reason, words, turn.now);
        if self.bus.is_observed()
            && let Some(principal) = self.clients.get(id).map(|client| &client.sender().principal)
            && principal.is_announced
        {
            let has_lost_user = principal.is_dismissed && reason == CloseReason::Authorization;
            self.tell_of(
                id,
                ConnectionEvent::Closed(if has_lost_user { CloseReason::Disowned } else { reason }),
                turn,
            );
        }
        self.release(id, turn);
        let Some(receiver) = self.bus.outlets.delivery.receivers.get(id) else { return };
        debug_assert!(!receiver.open, "the connection must be closed");
        if self.teardowns.contains_key(&id) {
            return;
        }
        let mut teardown = Teardown::default();
        self.bus.outlets.delivery.let_publishers_go_of(id, turn);
        if !self.pace.has_left(turn.now) || !teardown.go_on(id, self.pace.share(), &mut self.bus, turn) {
            self.teardowns.insert(id, teardown);
            self.pace.line_up_to_leave(id);
        }
    }

    /// Releases the input state of a closed connection.
    fn release(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let (Some(client), bus) = (self.clients.get_mut(id), &mut self.bus) else { return };
        client.let_go(bus);
        client.sender_mut().forget_deferred(&mut bus.outlets.ledger);
        client.sender_mut().give_grant_back(bus, turn);
        bus.buckets.let_go(id, &mut bus.outlets.delivery, turn);
    }

    /// Removes a connection that the I/O layer has released, once its teardown is complete.
    pub(super) fn has_gone(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        match self.teardowns.get_mut(&id) {
            Some(teardown) => teardown.gone = true,
            None => self.forget(id, turn),
        }
    }

    /// Continues teardowns, before the turn's other work.
    pub(super) fn leave_on(&mut self, turn: &mut Turn<'_>) {
        let share = self.pace.min_share();
        let before = turn.left();
        self.bus.outlets.delivery.give_remains_back(share as usize, turn);
        self.pace.spend(before - turn.left());
        let mut in_line = self.pace.leaving().len();
        let until = self.pace.left() - share;
        while in_line > 0
            && (self.bus.draining || !self.bus.outlets.mesh.is_flooded_with_interest())
            && self.pace.left() > until
            && let Some(id) = self.pace.next_to_leave()
        {
            in_line -= 1;
            let Some(mut teardown) = self.teardowns.remove(&id) else { continue };
            let before = turn.left();
            let done = teardown.go_on(id, self.pace.share(), &mut self.bus, turn);
            self.pace.spend(before - turn.left());
            if !done {
                self.teardowns.insert(id, teardown);
                self.pace.line_up_to_leave(id);
            } else if teardown.gone {
                self.forget(id, turn);
            }
        }
    }

    fn forget(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.remove(id) else { return };
        debug_assert!(client.sender().partial().is_empty(), "unexpected partial input");
        self.bus.outlets.ledger.subtract(MemoryKind::Connections, client.own_bytes());
        self.bus.outlets.delivery.closed(id);
        turn.effects.forgotten.push(id);
        self.check_drained(turn);
    }

    /// Verifies the teardown queue.
    pub(super) fn check_teardowns(&self) {
        let mut leaving: Vec<ConnectionId> = self.pace.leaving().collect();
        leaving.sort_unstable();
        assert!(leaving.iter().eq(self.teardowns.keys()), "each teardown is queued once");
        for id in leaving {
            let receiver = self.bus.outlets.delivery.receivers.get(id);
            assert!(receiver.is_some_and(|receiver| !receiver.open), "teardown keeps the slot");
        }
    }

    /// Starts the shutdown. Input already received is processed, and new input is refused.
    pub(super) fn finish(&mut self, turn: &mut Turn<'_>) {
        if !self.bus.draining && self.drain.finishing.is_none() {
            // Once backpressure ends, a slow consumer may lose its queued output.
            let half = self.bus.limits().drain_nanos_max / 2;
            let (as_taken, at_all) = (Nanos(turn.now.0 + half / 4 * 3), Nanos(turn.now.0 + half));
            if let Some(bridge) = &mut self.streams {
                bridge.leave(&self.clients, &mut self.bus, turn);
            }
            self.drain.finishing = Some(Finishing { as_taken, at_all, is_over: false });
            self.finish_further(turn);
        }
    }

    /// Advances the shutdown when pending work is done or a deadline has passed.
    #[inline]
    pub(super) fn finish_further(&mut self, turn: &mut Turn<'_>) {
        if let Some(finishing) = self.drain.finishing {
            self.end_if_all_is_heard(finishing, turn);
        }
    }

    #[cold]
    #[inline(never)]
    fn end_if_all_is_heard(&mut self, finishing: Finishing, turn: &mut Turn<'_>) {
        if self.bus.draining {
            return self.close_everyone_if_quiet(turn);
        }
        // The last input may have produced messages for other shards.
        self.settle(turn);
        if turn.now >= finishing.as_taken && !self.bus.hurries {
            self.bus.hurries = true;
            self.call_everyone();
        }
        if turn.now >= finishing.at_all {
            if !finishing.is_over {
                self.drain.finishing = Some(Finishing { is_over: true, ..finishing });
                self.hear_no_more();
            }
            // Queued fan-outs may send to other shards, which must happen before the fence.
            if self.bus.wide.is_empty() {
                self.begin_drain(turn);
            }
            return;
        }
        let unpublished = !self.bus.outlets.work.unpublished.is_empty();
        let is_storing = self
            .streams
            .as_ref()
            .is_some_and(|bridge| bridge.has_input(&self.bus) || bridge.streams.is_busy());
        if !unpublished
            && !is_storing
            && !self.is_behind()
            && !self.clients.iter().any(|client| client.sender().waits())
        {
            self.begin_drain(turn);
        }
    }

    pub(super) fn begin_drain(&mut self, turn: &mut Turn<'_>) {
        if self.bus.draining {
            return;
        }
        self.bus.draining = true;
        while self.bus.has_letters_to_publish() {
            self.bus.publish_letters(usize::MAX, turn);
        }
        if self.drain.leaving.is_none() {
            self.tell_everyone_to_leave(turn);
        }
        self.bus.outlets.mesh.broadcast(&Record::Fence, turn);
        self.close_everyone_if_quiet(turn);
    }

    pub(super) fn begin_leaving(&mut self, turn: &mut Turn<'_>) {
        if self.bus.draining || self.drain.leaving.is_some() {
            return;
        }
        let limits = self.bus.limits();
        let from = Nanos(turn.now.0 + limits.lame_duck_grace_nanos);
        let clients = self.bus.outlets.delivery.receivers.len();
        let at_leisure = clients.saturating_sub(1) as u64 * LEAVING_NANOS_EACH_MAX;
        let nanos = limits.lame_duck_nanos.min(at_leisure).max(1);
        self.drain.leaving = Some(LameDuck { from, nanos, clients });
        self.begin_news(true, turn);
        self.leave_further(turn);
    }

    /// Closes the clients that are due in lame duck mode.
    pub(super) fn leave_further(&mut self, turn: &mut Turn<'_>) {
        let Some(leaving) = self.drain.leaving else { return };
        let is_over = turn.now.since(leaving.from) >= leaving.nanos;
        // Until then, retained messages are retried for members on other shards.
        self.bus.outlets.work.hears &= !is_over;
        if self.bus.draining {
            return;
        }
        let open = self.bus.outlets.delivery.receivers.len();
        debug_assert_eq!(self.clients.ids().count(), open, "every client has a receiver");
        let due = open.saturating_sub(leaving.clients_at(turn.now));
        // As in a drain, received input is processed, so clients with deferred input are closed later.
        let heard = self.clients.iter().filter(|client| !client.sender().waits());
        let due: Vec<ConnectionId> = heard.map(Client::id).take(due).collect();
        due.into_iter().for_each(|id| self.close_client(id, CloseReason::Shutdown, turn));
        // Retained messages may still move to other shards, which is impossible after the fence.
        let is_done = open == 0 && self.bus.outlets.work.counts().0 == 0;
        if is_done || is_over {
            // Still process mesh traffic and deferred input.
            self.finish(turn);
        }
    }

    pub(super) fn fence(&mut self, Fenced(from): Fenced, turn: &mut Turn<'_>) {
        self.drain.fenced(from);
        self.close_everyone_if_quiet(turn);
    }

    pub(super) fn check_drained(&mut self, turn: &mut Turn<'_>) {
        if self.drain.closing && self.bus.outlets.delivery.receivers.is_empty() {
            debug_assert_eq!(self.clients.ids().count(), 0, "every client has a receiver");
            debug_assert!(self.drain.is_fenced(), "a fence is missing");
            let (delivery, bus) = (&self.bus.outlets.delivery, &self.bus);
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
    fn tell_everyone_to_leave(&mut self, turn: &mut Turn<'_>) {
        for client in self.clients.iter() {
            if let Client::Nats(client) = client {
                client.send_info_again(true, &mut self.bus, turn);
            }
        }
    }

    fn close_everyone_if_quiet(&mut self, turn: &mut Turn<'_>) {
        let quiet = self.drain.is_fenced() && self.bus.wide.is_empty();
        if !self.bus.draining || self.drain.closing || !quiet {
            return;
        }
        self.drain.closing = true;
        let everyone: Vec<ConnectionId> = self.clients.ids().collect();
        everyone.into_iter().for_each(|id| self.close_client(id, CloseReason::Shutdown, turn));
        self.check_drained(turn);
    }
}
