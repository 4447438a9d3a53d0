//! Disconnects stalled clients that hold much memory when the shard runs short.

use super::ShardState;
use crate::base::close_reason::CloseReason;
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::memory_accounting::MemoryKind;
use crate::clients::Client;
use crate::clients::sender::{Sender, Stage};
use crate::event::turn::Turn;
use crate::monitoring::incidents::SlowConsumerCause;

/// The memory use at which shedding starts, and at which it stops.
const SHORT_PERCENT: usize = 75;
const ENOUGH_PERCENT: usize = 65;

/// A client is stalled after this long without reading or sending.
const IDLE_NANOS: u64 = 1_000_000_000;

/// Clients that hold less are not worth disconnecting.
const HELD_BYTES_MIN: usize = 4 << 10;

/// Limit on disconnects per tick.
const SHED_AT_ONCE: usize = 1024;

/// While others wait for memory, a large message must arrive within this time and, after the first second, at
/// this rate.
const GATHER_NANOS_MAX: u64 = 10_000_000_000;
const REASSEMBLY_BYTES_PER_SECOND: u64 = 64 << 10;

const _: () = assert!(ENOUGH_PERCENT < SHORT_PERCENT);

impl ShardState {
    /// Disconnects clients that have stopped reading or stalled inside a message, largest first.
    pub(super) fn shed_stalled_clients(&mut self, turn: &mut Turn<'_>) {
        let most = self.bus.sinks.delivery.pressure.bytes_max() / 100;
        // The output of closed connections will be freed soon.
        let delivery = &self.bus.sinks.delivery;
        let mut left = self.bus.memory_bytes().saturating_sub(delivery.own_part(delivery.discarded.bytes()));
        if left < most * SHORT_PERCENT {
            return;
        }
        let held = |client| self.idle_bytes(client, turn.now).filter(|&(bytes, _)| bytes >= HELD_BYTES_MIN);
        let found = self.clients.iter().filter_map(|client| Some((held(client)?, client.id())));
        let mut holders: Vec<_> = found.collect();
        holders.sort_unstable();
        // The sends in flight of the clients closed here will also be freed soon.
        for ((bytes, unread), id) in holders.into_iter().rev().take(SHED_AT_ONCE) {
            if left < most * ENOUGH_PERCENT {
                break;
            }
            left = left.saturating_sub(self.bus.sinks.delivery.own_part(bytes));
            self.shed(id, unread, turn);
        }
    }

    /// Disconnects clients that stall inside a large message while others wait for its memory.
    pub(super) fn shed_stalled_reassemblies(&mut self, turn: &mut Turn<'_>) {
        if !self.bus.sinks.memory.has_waiters() {
            return;
        }
        // A client that waits for a stream is not at fault, and closing it would lose its messages.
        let excused = self.bus.sinks.mesh.windows.paused();
        let idle = self
            .clients
            .iter()
            .filter(|client| self.is_reassembly_stalled(client, turn.now) && !excused.contains(&client.id()));
        let idle = idle.map(|client| (client.id(), client.sender().partial_bytes())).take(SHED_AT_ONCE);
        for (id, bytes) in idle.collect::<Vec<_>>() {
            self.bus.sinks.memory.note_stalled(bytes);
            self.shed(id, false, turn);
        }
    }

    /// Disconnects the largest backlogs if deferred input exceeds its limit. Paused clients are not read, so
    /// this takes input already in transit from many clients.
    #[inline]
    pub(super) fn shed_deferred(&mut self, turn: &mut Turn<'_>) {
        let most = self.bus.limits().deferred_bytes_max;
        if self.bus.sinks.memory.of(MemoryKind::Deferred) > most {
            self.shed_deferred_to(most / 2, turn);
        }
    }

    #[cold]
    fn shed_deferred_to(&mut self, most: usize, turn: &mut Turn<'_>) {
        // Prefer clients that wait for memory, since waits for a turn are short.
        let waits = |sender: &Sender| (sender.waits_for_memory(), sender.deferred_bytes(), sender.id);
        let open = |sender: &&Sender| self.bus.sinks.delivery.is_open(sender.id);
        let mut waiting: Vec<_> = self.clients.iter().map(Client::sender).filter(open).map(waits).collect();
        waiting.retain(|&(_, bytes, _)| bytes > 0);
        waiting.sort_unstable();
        while self.bus.sinks.memory.of(MemoryKind::Deferred) > most
            && let Some((_, _, id)) = waiting.pop()
        {
            self.close_client(id, CloseReason::Memory, turn);
        }
    }

    fn shed(&mut self, id: ConnectionId, unread: bool, turn: &mut Turn<'_>) {
        if unread {
            self.bus.sinks.delivery.disconnect(id, SlowConsumerCause::Memory, turn);
        } else {
            self.close_client(id, CloseReason::Memory, turn);
        }
    }

    /// The memory of a stalled client, and whether most of it is unread output.
    fn idle_bytes(&self, client: &Client, now: Nanos) -> Option<(usize, bool)> {
        let sender = client.sender();
        let receiver = self.bus.sinks.delivery.receivers.get(sender.id).filter(|receiver| receiver.open)?;
        let (begun, unread) = (sender.held_bytes(), receiver.outbox.held_bytes());
        if unread >= begun {
            return (receiver.outbox.stuck_nanos(now) >= IDLE_NANOS).then_some((unread + begun, true));
        }
        let is_silent = now.since(sender.received_at) >= IDLE_NANOS;
        // A client that the server does not read from has not stalled.
        let is_read = receiver.pauses == 0 && !sender.is_deferred() && sender.stage == Stage::Ready;
        (is_silent && is_read).then_some((unread + begun, false))
    }

    fn is_reassembly_stalled(&self, client: &Client, now: Nanos) -> bool {
        let sender = client.sender();
        let Some(since) = sender.reassembly_start() else { return false };
        let Some(receiver) = self.bus.sinks.delivery.receivers.get(sender.id) else { return false };
        // Time during which reading was paused does not count.
        let could = now.since(since.max(receiver.received_since));
        let due = could.saturating_sub(IDLE_NANOS) * REASSEMBLY_BYTES_PER_SECOND / 1_000_000_000;
        let silent = now.since(sender.received_at.max(receiver.received_since));
        let is_slow = due > sender.partial().len() as u64 || silent >= IDLE_NANOS;
        now.since(since) >= GATHER_NANOS_MAX || is_slow && receiver.pauses == 0 && !sender.is_deferred()
    }
}
