//! Deferred input and background work. Once a client's or the turn's budget is spent, the remaining input is
//! queued for a later turn.

use super::ShardState;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::budget::steps::TurnLength;
use crate::clients::Client;
use crate::clients::sender::Stage;
use crate::event::turn::{Turn, UNBOUNDED};
use crate::metrics::Counter;
use bytes::Bytes;

impl ShardState {
    /// Processes input buffered during verification, ahead of any later input.
    #[cold]
    pub(super) fn process_buffered_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.sender().is_deferred() {
            let memory = &mut self.bus.sinks.memory;
            client.sender_mut().defer_again(Bytes::copy_from_slice(input), memory);
        } else if self.is_paused(id) {
            self.defer_input(id, input, turn);
        } else {
            self.process_input(id, input, turn);
        }
    }

    /// Defers input that was in transit when its client was paused.
    #[cold]
    #[inline(never)]
    pub(super) fn on_paused_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        // Streams need their channels to finish writes and to hand over leadership.
        let is_channel = |client: &Client| matches!(client, Client::Link(link) if link.is_channel());
        if self.drain.finishing.is_some() && !self.clients.get(id).is_some_and(is_channel) {
            return self.refuse_input(id, input, turn);
        }
        if !self.is_paused(id) {
            return self.process_input(id, input, turn);
        }
        if let Some(client) = self.clients.get_mut(id) {
            client.sender_mut().record_input(turn.now);
        }
        self.defer_input(id, input, turn);
    }

    /// Rejects input during shutdown. NATS clients get no reply, since the protocol has no such error and any
    /// reply would imply success. Nor do clients with deferred input.
    fn refuse_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let is_paused = self.is_paused(id);
        let Some(client) = self.clients.get_mut(id) else { return };
        let is_told = matches!(client, Client::Native(_)) && !is_paused && !client.sender().is_deferred();
        if !is_told || client.sender().has_lost_input {
            client.sender_mut().has_lost_input = true;
            return;
        }
        let is_over = std::mem::replace(&mut self.bus.draining, true);
        self.process_input(id, input, turn);
        self.bus.draining = is_over;
        if let Some(client) = self.clients.get_mut(id)
            && client.sender().deferred_bytes() > 0
        {
            client.sender_mut().has_lost_input = true;
            client.sender_mut().discard_deferred(&mut self.bus.sinks.memory);
        }
    }

    /// Whether input must be deferred. Input during verification is instead buffered by the parser.
    fn is_paused(&self, id: ConnectionId) -> bool {
        let publisher = PublisherId { shard: self.bus.sinks.own, connection: id };
        self.bus.sinks.delivery.is_paused(id)
            && (!self.bus.ignores_backpressure || self.bus.fan_outs.has_queued(publisher))
            && self.clients.get(id).is_some_and(|client| client.sender().stage != Stage::Verifying)
    }

    /// Schedules a client that was resumed.
    #[cold]
    pub(super) fn reschedule(&mut self, id: ConnectionId) {
        if self.clients.get_mut(id).is_some_and(|client| client.sender_mut().unpark()) {
            self.budget.schedule(id, false);
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn change_turns(&mut self, length: TurnLength) {
        self.budget.change_length(length, self.bus.limits());
        self.bus.sinks.mesh.change_turns(length);
        self.bus.sinks.delivery.turns = length;
    }

    /// Handles input after the budget is spent: small input uses the reserve, and the rest is deferred.
    #[cold]
    #[inline(never)]
    pub(super) fn on_late_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let is_first = self.clients.get(id).is_some_and(|client| !client.sender().is_deferred());
        if is_first && self.budget.open_reserve(id) {
            self.bus.sinks.delivery.is_late = true;
            self.process_input(id, input, turn);
            self.bus.sinks.delivery.is_late = false;
            self.budget.close_reserve();
        } else {
            self.defer_input(id, input, turn);
        }
    }

    /// Defers all of `input`.
    #[cold]
    pub(super) fn defer_input(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id).filter(|_| !input.is_empty()) else { return };
        let sender = client.sender_mut();
        if sender.is_deferred() {
            sender.defer(Bytes::copy_from_slice(input), &mut self.bus.sinks.memory);
            return self.shed_deferred(turn);
        }
        turn.allow(0);
        self.defer_remainder(id, input, turn);
    }

    /// Defers the remaining input of a client that has used up its budget, and records its debt.
    #[cold]
    pub(super) fn defer_remainder(&mut self, id: ConnectionId, rest: &[u8], turn: &mut Turn<'_>) {
        let over = self.budget.debt(turn.overspent());
        if !self.bus.sinks.delivery.is_open(id) || over == 0 && rest.is_empty() {
            return;
        }
        let is_paused = self.is_paused(id);
        let Some(client) = self.clients.get_mut(id) else { return };
        let sender = client.sender_mut();
        debug_assert!(!sender.is_deferred(), "the client already has deferred input");
        if !rest.is_empty() {
            sender.defer(Bytes::copy_from_slice(rest), &mut self.bus.sinks.memory);
        }
        sender.add_debt(over);
        if is_paused {
            sender.park(&mut self.bus.sinks.memory);
        } else if !turn.lacks_memory() {
            self.budget.schedule(id, over > 0);
        }
        turn.counters.add(Counter::ClientsDeferred, 1);
        self.bus.sinks.delivery.receive_later(id, turn);
        self.shed_deferred(turn);
    }

    /// Starts a turn and runs deferred work within the budget.
    pub(super) fn advance(&mut self, turn: &mut Turn<'_>) {
        let (mut fresh, mut over_budget) = self.budget.begin_with_waiting(turn.now);
        self.recheck_grants(turn);
        self.bus.sinks.delivery.resume_throttled(turn);
        self.continue_teardowns(turn);
        let before = turn.left();
        self.bus.catch_up(turn);
        self.budget.spend(before - turn.left());
        if !self.bus.mqtt.ready.is_empty() || !self.bus.mqtt.timers.is_empty() {
            self.serve_mqtt(turn);
        }
        self.budget.restore_min_share();
        while !self.budget.is_spent()
            && let Some(id) = self.budget.next(&mut fresh, &mut over_budget)
        {
            self.run_deferred_client(id, turn);
        }
        self.bus.buckets.wake(&mut self.bus.sinks.delivery, turn);
        self.continue_fan_outs(turn);
        self.budget.restore_min_share();
        self.continue_sweep(turn);
        self.continue_link_jobs(turn);
        if self.bus.registry.is_behind {
            turn.allow(self.budget.share());
            self.bus.run_registry(turn);
            self.budget.spend(turn.taken());
            turn.allow(UNBOUNDED);
        }
        let steps = self.bus.accounts.give_back(self.bus.sinks.delivery.turns);
        turn.charge(steps);
        self.budget.spend(steps as i64);
        // Clients that the turn did not reach still pay off debt and keep their position.
        let share = self.budget.share();
        for id in self.budget.over_budget().take(over_budget) {
            if let Some(client) = self.clients.get_mut(id) {
                client.sender_mut().pay(share);
            }
        }
    }

    /// Continues large fan-outs with the rest of the budget, or at least their guaranteed fraction.
    fn continue_fan_outs(&mut self, turn: &mut Turn<'_>) {
        if self.bus.fan_outs.is_empty() {
            return;
        }
        turn.allow(UNBOUNDED);
        self.bus.continue_fan_outs(self.budget.left().max(self.budget.min_share()), turn);
        self.budget.spend(turn.taken());
    }

    /// Whether any work waits for the next turn.
    pub(super) fn is_behind(&self) -> bool {
        let has_waiters = self.budget.is_behind() || !self.bus.fan_outs.is_empty() || self.bus.is_behind();
        has_waiters
            || self.sweep.is_some()
            || self.bus.registry.is_behind
            || !self.bus.mqtt.ready.is_empty()
            || !self.bus.sinks.links.jobs.is_empty()
            || !self.pending_rechecks.is_empty()
            || self.bus.accounts.are_behind()
    }

    fn run_deferred_client(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if self.is_paused(id) {
            return self.park(id);
        }
        let share = self.budget.share();
        if self.clients.get_mut(id).is_some_and(|client| client.sender_mut().pay(share) > 0) {
            return self.budget.schedule(id, true);
        }
        self.process_deferred_input(id, share, turn);
    }

    fn park(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.get_mut(id) {
            client.sender_mut().park(&mut self.bus.sinks.memory);
        }
    }

    /// Schedules the clients whose large messages now fit in memory.
    #[cold]
    pub(super) fn schedule_memory_waiters(&mut self) {
        let most = self.bus.limits().gathered_bytes_max;
        while let Some(id) = self.bus.sinks.memory.admit_next(most) {
            self.budget.schedule(id, false);
        }
    }

    fn process_deferred_input(&mut self, id: ConnectionId, share: i64, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        // The socket is not read while input is deferred.
        turn.received = client.sender().received_at;
        turn.allow(share);
        while self.bus.sinks.delivery.is_open(id)
            && turn.has_budget()
            && let Some(rest) = client.sender_mut().deferred(&mut self.bus.sinks.memory)
        {
            self.bus.sinks.delivery.begun = client.sender().begun();
            let left = client.receive(&rest, &mut self.bus, turn);
            if left > 0 {
                let memory = &mut self.bus.sinks.memory;
                client.sender_mut().defer_again(end_of(&rest, left), memory);
            }
            self.bus.update_memory_pressure(turn);
            // Run each chunk's follow-ups before the next chunk.
            if !turn.follow_ups.is_empty() {
                break;
            }
        }
        self.budget.spend(turn.taken());
        turn.received = turn.now;
        let open = self.bus.sinks.delivery.is_open(id);
        let over = turn.overspent();
        client.sender_mut().add_debt(over);
        if !open || !client.sender().is_deferred() {
            self.finish_deferred_input(id, turn);
        } else if self.is_paused(id) {
            self.park(id);
        } else if !turn.lacks_memory() {
            self.budget.schedule(id, over > 0);
        }
    }

    /// Resumes reading from a client whose deferred input is processed.
    fn finish_deferred_input(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        client.sender_mut().discard_deferred(&mut self.bus.sinks.memory);
        client.change_limits(&mut self.bus, turn);
        self.bus.sinks.delivery.receive_again(id, turn);
    }

    /// Near the drain deadline, schedules all clients that wait for memory or a subscriber.
    pub(super) fn schedule_all_waiters(&mut self) {
        let parked = self.clients.iter().filter(|client| client.sender().is_parked()).map(Client::id);
        let aside: Vec<ConnectionId> = parked.chain(self.bus.sinks.memory.waiting()).collect();
        for id in aside {
            if !self.is_paused(id)
                && let Some(client) = self.clients.get_mut(id)
            {
                client.sender_mut().cancel_waits(&mut self.bus.sinks.memory);
                self.budget.schedule(id, false);
            }
        }
    }

    /// Discards all deferred input.
    pub(super) fn discard_all_deferred(&mut self) {
        let waiting = self.clients.iter().filter(|client| client.sender().is_deferred()).map(Client::id);
        for id in waiting.collect::<Vec<ConnectionId>>() {
            if let Some(client) = self.clients.get_mut(id) {
                client.sender_mut().has_lost_input = true;
                client.sender_mut().discard_deferred(&mut self.bus.sinks.memory);
            }
        }
    }

    /// Verifies the queues of deferred clients.
    pub(super) fn check_deferred(&self) {
        let mut waiting: Vec<ConnectionId> = self.budget.waiting().collect();
        waiting.extend(self.bus.sinks.memory.waiting());
        let parked = self.clients.iter().map(Client::sender).filter(|sender| sender.is_parked());
        waiting.extend(parked.map(|sender| sender.id));
        let all = waiting.len();
        waiting.sort_unstable();
        waiting.dedup();
        assert_eq!(all, waiting.len(), "a client is queued twice");
        for client in self.clients.iter().map(Client::sender).filter(|sender| sender.is_deferred()) {
            assert!(waiting.binary_search(&client.id).is_ok(), "a deferred client is not queued");
            assert!(!client.is_parked() || self.is_paused(client.id), "a resumed client is parked");
        }
    }
}

/// The tail of a chunk. It is copied at each power of two, so it retains at most twice its size.
fn end_of(piece: &Bytes, bytes: usize) -> Bytes {
    let end = piece.slice(piece.len() - bytes..);
    if bytes.ilog2() < piece.len().ilog2() { Bytes::copy_from_slice(&end) } else { end }
}
