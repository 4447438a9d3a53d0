//! When memory runs short: who holds much of it, and has done nothing about that for a while, gives it back.

use super::ShardState;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::memory_accounting::MemoryKind;
use crate::clients::Client;
use crate::clients::sender::{Sender, Stage};
use crate::event::turn::Turn;
use crate::monitoring::incidents::SlowConsumerCause;

/// From this share of the memory on, holders give back until it is the other, in percent.
const SHORT_PERCENT: usize = 75;
const ENOUGH_PERCENT: usize = 65;

/// Who has taken or sent something since then is not idle.
const IDLE_NANOS: u64 = 1_000_000_000;

/// Who holds less than this is not worth it.
const HELD_BYTES_MIN: usize = 4 << 10;

/// Holders that are ended with one tick.
const SHED_AT_ONCE: usize = 1024;

/// While others wait for room, a large message may take this long to arrive, and from the second second on it
/// must have come at this rate.
const GATHER_NANOS_MAX: u64 = 10_000_000_000;
const GATHER_BYTES_A_SECOND: u64 = 64 << 10;

const _: () = assert!(ENOUGH_PERCENT < SHORT_PERCENT);

impl ShardState {
    /// Ends connections that take nothing of what is sent to them, or do not go on with what they have begun:
    /// those that hold most come first.
    pub(super) fn shed_holders(&mut self, turn: &mut Turn<'_>) {
        let most = self.bus.limits().memory_bytes_max / 100;
        // What was queued for those who have ended is given back soon.
        let delivery = &self.bus.outlets.delivery;
        let mut left = self.bus.memory_bytes().saturating_sub(delivery.own_part(delivery.remains.bytes()));
        if left < most * SHORT_PERCENT {
            return;
        }
        let held = |client| self.idle_bytes(client, turn.now).filter(|&(bytes, _)| bytes >= HELD_BYTES_MIN);
        let found = self.clients.iter().filter_map(|client| Some((held(client)?, client.id())));
        let mut holders: Vec<_> = found.collect();
        holders.sort_unstable();
        // So is what was handed over to be sent.
        for ((bytes, unread), id) in holders.into_iter().rev().take(SHED_AT_ONCE) {
            if left < most * ENOUGH_PERCENT {
                break;
            }
            left = left.saturating_sub(self.bus.outlets.delivery.own_part(bytes));
            self.shed(id, unread, turn);
        }
    }

    /// Ends connections that do not go on with large messages while others wait to begin theirs.
    pub(super) fn shed_gatherers(&mut self, turn: &mut Turn<'_>) {
        if !self.bus.outlets.ledger.is_waited_for() {
            return;
        }
        let idle = self.clients.iter().filter(|client| self.gathers_in_vain(client, turn.now));
        let idle = idle.map(|client| (client.id(), client.sender().partial_bytes())).take(SHED_AT_ONCE);
        for (id, bytes) in idle.collect::<Vec<_>>() {
            self.bus.outlets.ledger.note_stalled(bytes);
            self.shed(id, false, turn);
        }
    }

    /// Closes those of whom most waits, if too much does: they were not read from, but for what was on its
    /// way, which is what many say at once.
    #[inline]
    pub(super) fn shed_deferred(&mut self, turn: &mut Turn<'_>) {
        let most = self.bus.limits().deferred_bytes_max;
        if self.bus.outlets.ledger.of(MemoryKind::Deferred) > most {
            self.shed_deferred_to(most / 2, turn);
        }
    }

    #[cold]
    fn shed_deferred_to(&mut self, most: usize, turn: &mut Turn<'_>) {
        // Those who wait for room do so for long, those who wait for a turn do not.
        let waits = |sender: &Sender| (sender.is_in_line(), sender.deferred_bytes(), sender.id);
        let open = |sender: &&Sender| self.bus.outlets.delivery.is_open(sender.id);
        let mut waiting: Vec<_> = self.clients.iter().map(Client::sender).filter(open).map(waits).collect();
        waiting.retain(|&(_, bytes, _)| bytes > 0);
        waiting.sort_unstable();
        while self.bus.outlets.ledger.of(MemoryKind::Deferred) > most
            && let Some((_, _, id)) = waiting.pop()
        {
            self.close_client(id, CloseReason::Memory, turn);
        }
    }

    fn shed(&mut self, id: ConnectionId, unread: bool, turn: &mut Turn<'_>) {
        if unread {
            self.bus.outlets.delivery.cut(id, SlowConsumerCause::Memory, turn);
        } else {
            self.close_client(id, CloseReason::Memory, turn);
        }
    }

    /// What an idle client holds, and whether most of it is what it does not take.
    fn idle_bytes(&self, client: &Client, now: Nanos) -> Option<(usize, bool)> {
        let sender = client.sender();
        let receiver = self.bus.outlets.delivery.receivers.get(sender.id).filter(|receiver| receiver.open)?;
        let (begun, unread) = (sender.held_bytes(), receiver.outbox.held_bytes());
        if unread >= begun {
            return (receiver.outbox.stuck_nanos(now) >= IDLE_NANOS).then_some((unread + begun, true));
        }
        let is_silent = now.since(sender.received_at) >= IDLE_NANOS;
        // Whose bytes are not taken by us is not silent.
        let is_heard = receiver.pauses == 0 && !sender.waits() && sender.stage == Stage::Ready;
        (is_silent && is_heard).then_some((unread + begun, false))
    }

    fn gathers_in_vain(&self, client: &Client, now: Nanos) -> bool {
        let sender = client.sender();
        let Some(since) = sender.gathers_since() else { return false };
        let Some(receiver) = self.bus.outlets.delivery.receivers.get(sender.id) else { return false };
        // It cannot go on while it is not received from.
        let could = now.since(since.max(receiver.received_since));
        let due = could.saturating_sub(IDLE_NANOS) * GATHER_BYTES_A_SECOND / 1_000_000_000;
        let silent = now.since(sender.received_at.max(receiver.received_since));
        let is_slow = due > sender.partial().len() as u64 || silent >= IDLE_NANOS;
        now.since(since) >= GATHER_NANOS_MAX || is_slow && receiver.pauses == 0 && !sender.waits()
    }
}
