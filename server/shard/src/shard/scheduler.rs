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
    pub(super) fn hear_what_waited(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.sender().waits() {
            let ledger = &mut self.bus.outlets.ledger;
            client.sender_mut().defer_again(Bytes::copy_from_slice(input), ledger);
        } else if self.is_held_back(id) {
            self.wait_turn(id, input, turn);
        } else {
            self.take_in(id, input, turn);
        }
    }

    /// Defers input that was in transit when its client was paused.
    #[cold]
    #[inline(never)]
    pub(super) fn hear_held_back(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        if self.drain.finishing.is_some() {
            return self.refuse_to_hear(id, input, turn);
        }
        if !self.is_held_back(id) {
            return self.take_in(id, input, turn);
        }
        if let Some(client) = self.clients.get_mut(id) {
            client.sender_mut().heard(turn.now);
        }
        self.wait_turn(id, input, turn);
    }

    /// Rejects input during shutdown. NATS clients get no reply, since the protocol has no such error and any
    /// reply would imply success. Nor do clients with deferred input.
    fn refuse_to_hear(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let is_held_back = self.is_held_back(id);
        let Some(client) = self.clients.get_mut(id) else { return };
        let is_told = matches!(client, Client::Native(_)) && !is_held_back && !client.sender().waits();
        if !is_told || client.sender().missed {
            client.sender_mut().missed = true;
            return;
        }
        let is_over = std::mem::replace(&mut self.bus.draining, true);
        self.take_in(id, input, turn);
        self.bus.draining = is_over;
        if let Some(client) = self.clients.get_mut(id)
            && client.sender().deferred_bytes() > 0
        {
            client.sender_mut().missed = true;
            client.sender_mut().forget_deferred(&mut self.bus.outlets.ledger);
        }
    }

    /// Whether input must be deferred. Input during verification is instead buffered by the parser.
    fn is_held_back(&self, id: ConnectionId) -> bool {
        let publisher = PublisherId { shard: self.bus.outlets.own, connection: id };
        self.bus.outlets.delivery.holds_back(id)
            && (!self.bus.hurries || self.bus.wide.concerns(publisher))
            && self.clients.get(id).is_some_and(|client| client.sender().stage != Stage::Verifying)
    }

    /// Schedules a client that was resumed.
    #[cold]
    pub(super) fn line_up_again(&mut self, id: ConnectionId) {
        if self.clients.get_mut(id).is_some_and(|client| client.sender_mut().unpark()) {
            self.pace.line_up(id, false);
        }
    }

    #[cold]
    #[inline(never)]
    pub(super) fn change_turns(&mut self, length: TurnLength) {
        self.pace.change_length(length, self.bus.limits());
        self.bus.outlets.mesh.change_turns(length);
        self.bus.outlets.delivery.turns = length;
    }

    /// Handles input after the budget is spent: small input uses the reserve, and the rest is deferred.
    #[cold]
    #[inline(never)]
    pub(super) fn hear_late(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let is_first = self.clients.get(id).is_some_and(|client| !client.sender().waits());
        if is_first && self.pace.open_reserve(id) {
            self.bus.outlets.delivery.is_late = true;
            self.take_in(id, input, turn);
            self.bus.outlets.delivery.is_late = false;
            self.pace.close_reserve();
        } else {
            self.wait_turn(id, input, turn);
        }
    }

    /// Defers all of `input`.
    #[cold]
    pub(super) fn wait_turn(&mut self, id: ConnectionId, input: &[u8], turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id).filter(|_| !input.is_empty()) else { return };
        let sender = client.sender_mut();
        if sender.waits() {
            sender.defer(Bytes::copy_from_slice(input), &mut self.bus.outlets.ledger);
            return self.shed_deferred(turn);
        }
        turn.allow(0);
        self.fall_behind(id, input, turn);
    }

    /// Defers the remaining input of a client that has used up its budget, and records its debt.
    #[cold]
    pub(super) fn fall_behind(&mut self, id: ConnectionId, rest: &[u8], turn: &mut Turn<'_>) {
        let over = self.pace.debt(turn.overdrawn());
        if !self.bus.outlets.delivery.is_open(id) || over == 0 && rest.is_empty() {
            return;
        }
        let is_held_back = self.is_held_back(id);
        let Some(client) = self.clients.get_mut(id) else { return };
        let sender = client.sender_mut();
        debug_assert!(!sender.waits(), "the client already has deferred input");
        if !rest.is_empty() {
            sender.defer(Bytes::copy_from_slice(rest), &mut self.bus.outlets.ledger);
        }
        sender.owe(over);
        if is_held_back {
            sender.park(&mut self.bus.outlets.ledger);
        } else if !turn.lacks_room() {
            self.pace.line_up(id, over > 0);
        }
        turn.counters.add(Counter::ClientsDeferred, 1);
        self.bus.outlets.delivery.receive_later(id, turn);
        self.shed_deferred(turn);
    }

    /// Starts a turn and runs deferred work within the budget.
    pub(super) fn go_on(&mut self, turn: &mut Turn<'_>) {
        let (mut fresh, mut debtors) = self.pace.begin_with_waiting(turn.now);
        self.go_on_with_grants(turn);
        self.bus.outlets.delivery.let_go_in_time(turn);
        self.leave_on(turn);
        let before = turn.left();
        self.bus.catch_up(turn);
        self.pace.spend(before - turn.left());
        self.pace.leave_a_part();
        while !self.pace.is_spent()
            && let Some(id) = self.pace.next(&mut fresh, &mut debtors)
        {
            self.go_on_with(id, turn);
        }
        self.bus.buckets.wake(&mut self.bus.outlets.delivery, turn);
        self.deliver_on(turn);
        self.pace.leave_a_part();
        self.go_on_with_news(turn);
        let steps = self.bus.accounts.give_back(self.bus.outlets.delivery.turns);
        turn.charge(steps);
        self.pace.spend(steps as i64);
        // Clients that the turn did not reach still pay off debt and keep their position.
        let share = self.pace.share();
        for id in self.pace.debtors().take(debtors) {
            if let Some(client) = self.clients.get_mut(id) {
                client.sender_mut().pay(share);
            }
        }
    }

    /// Continues large fan-outs with the rest of the budget, or at least their guaranteed fraction.
    fn deliver_on(&mut self, turn: &mut Turn<'_>) {
        if self.bus.wide.is_empty() {
            return;
        }
        turn.allow(UNBOUNDED);
        self.bus.deliver_on(self.pace.left().max(self.pace.min_share()), turn);
        self.pace.spend(turn.taken());
    }

    /// Whether any work waits for the next turn.
    pub(super) fn is_behind(&self) -> bool {
        let is_waited_for = self.pace.is_behind() || !self.bus.wide.is_empty() || self.bus.is_behind();
        is_waited_for || self.news.is_some() || !self.unjudged.is_empty() || self.bus.accounts.are_behind()
    }

    fn go_on_with(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if self.is_held_back(id) {
            return self.park(id);
        }
        let share = self.pace.share();
        if self.clients.get_mut(id).is_some_and(|client| client.sender_mut().pay(share) > 0) {
            return self.pace.line_up(id, true);
        }
        self.hear_further(id, share, turn);
    }

    fn park(&mut self, id: ConnectionId) {
        if let Some(client) = self.clients.get_mut(id) {
            client.sender_mut().park(&mut self.bus.outlets.ledger);
        }
    }

    /// Schedules the clients whose large messages now fit in memory.
    #[cold]
    pub(super) fn call_for_messages(&mut self) {
        let most = self.bus.limits().gathered_bytes_max;
        while let Some(id) = self.bus.outlets.ledger.call(most) {
            self.pace.line_up(id, false);
        }
    }

    fn hear_further(&mut self, id: ConnectionId, share: i64, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        turn.allow(share);
        while self.bus.outlets.delivery.is_open(id)
            && turn.may_go_on()
            && let Some(rest) = client.sender_mut().deferred(&mut self.bus.outlets.ledger)
        {
            let left = client.receive(&rest, &mut self.bus, turn);
            if left > 0 {
                let ledger = &mut self.bus.outlets.ledger;
                client.sender_mut().defer_again(end_of(&rest, left), ledger);
            }
            self.bus.look_at_memory(turn);
            // Run each chunk's follow-ups before the next chunk.
            if !turn.outcomes.is_empty() {
                break;
            }
        }
        self.pace.spend(turn.taken());
        let open = self.bus.outlets.delivery.is_open(id);
        let over = turn.overdrawn();
        client.sender_mut().owe(over);
        if !open || !client.sender().waits() {
            self.has_been_heard(id, turn);
        } else if self.is_held_back(id) {
            self.park(id);
        } else if !turn.lacks_room() {
            self.pace.line_up(id, over > 0);
        }
    }

    /// Resumes reading from a client whose deferred input is processed.
    fn has_been_heard(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        client.sender_mut().forget_deferred(&mut self.bus.outlets.ledger);
        client.change_limits(&mut self.bus, turn);
        self.bus.outlets.delivery.receive_again(id, turn);
    }

    /// Near the drain deadline, schedules all clients that wait for memory or a subscriber.
    pub(super) fn call_everyone(&mut self) {
        let parked = self.clients.iter().filter(|client| client.sender().is_parked()).map(Client::id);
        let aside: Vec<ConnectionId> = parked.chain(self.bus.outlets.ledger.waiting()).collect();
        for id in aside {
            if !self.is_held_back(id)
                && let Some(client) = self.clients.get_mut(id)
            {
                client.sender_mut().come_back(&mut self.bus.outlets.ledger);
                self.pace.line_up(id, false);
            }
        }
    }

    /// Discards all deferred input.
    pub(super) fn hear_no_more(&mut self) {
        let waiting = self.clients.iter().filter(|client| client.sender().waits()).map(Client::id);
        for id in waiting.collect::<Vec<ConnectionId>>() {
            if let Some(client) = self.clients.get_mut(id) {
                client.sender_mut().missed = true;
                client.sender_mut().forget_deferred(&mut self.bus.outlets.ledger);
            }
        }
    }

    /// Verifies the queues of deferred clients.
    pub(super) fn check_pace(&self) {
        let mut waiting: Vec<ConnectionId> = self.pace.waiting().collect();
        waiting.extend(self.bus.outlets.ledger.waiting());
        let parked = self.clients.iter().map(Client::sender).filter(|sender| sender.is_parked());
        waiting.extend(parked.map(|sender| sender.id));
        let all = waiting.len();
        waiting.sort_unstable();
        waiting.dedup();
        assert_eq!(all, waiting.len(), "a client is queued twice");
        for client in self.clients.iter().map(Client::sender).filter(|sender| sender.waits()) {
            assert!(waiting.binary_search(&client.id).is_ok(), "a deferred client is not queued");
            assert!(!client.is_parked() || self.is_held_back(client.id), "a resumed client is parked");
        }
    }
}

/// The tail of a chunk. It is copied at each power of two, so it retains at most twice its size.
fn end_of(piece: &Bytes, bytes: usize) -> Bytes {
    let end = piece.slice(piece.len() - bytes..);
    if bytes.ilog2() < piece.len().ilog2() { Bytes::copy_from_slice(&end) } else { end }
}
