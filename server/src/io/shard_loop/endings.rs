//! How a connection ends: flushed and lingering so that the peer reads our last words, or at once.

use super::super::connection::{Connection, Ending, FLUSH_TIME_MAX, LINGER_TIME_MAX, Receiving};
use super::ShardLoop;
use super::client_log::log_departure;
use crate::io::platform::{Platform, Ring};
use ringbolt_ring::Slot;
use ringbolt_shard::{CloseReason, ConnectionId, Event, Nanos};
use std::io;

/// Each takes the kernel microseconds.
const CLOSES_A_TURN: usize = 32;
/// After [`FLUSH_TIME_MAX`], a half-closed client must read something this often to stay connected.
const FLUSH_IDLE_NANOS_MAX: u64 = 1_000_000_000;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn flush_then_close(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        reason: CloseReason,
    ) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if connection.ending != Ending::No {
            return Ok(());
        }
        if connection.layered {
            self.layers.end(id, reason);
        }
        connection.ending = Ending::Flushing;
        if let Some(place) = connection.place.take() {
            self.orders.nats_clients.leave(place);
        }
        connection.ends_at = Nanos(now.0 + FLUSH_TIME_MAX.as_nanos() as u64);
        connection.closed_by_client = reason == CloseReason::Client;
        self.ending.push(id);
        let slot = Slot(id.slot);
        self.arm(slot)?;
        self.advance_ending(now, slot)
    }

    /// Gives a client that ended its own input more time, because a send to it has made progress.
    pub(super) fn extend_flush(&mut self, now: Nanos, slot: Slot) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.ending == Ending::Flushing && connection.closed_by_client {
            connection.ends_at = connection.ends_at.max(Nanos(now.0 + FLUSH_IDLE_NANOS_MAX));
        }
    }

    pub(super) fn cut(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if self.connections.get(id).is_none() {
            return Ok(());
        }
        self.shut_down(now, Slot(id.slot))
    }

    /// Cuts connections that the shard does not know of, as their layers are not open yet: a drain would
    /// wait for them in vain.
    pub(super) fn cut_unknown(&mut self, now: Nanos) -> io::Result<()> {
        let is_unknown = |connection: &&Connection| {
            connection.is_open() && !connection.announced && !connection.looking_up
        };
        let unknown: Vec<ConnectionId> =
            self.connections.iter().filter(is_unknown).map(|connection| connection.id).collect();
        unknown.into_iter().try_for_each(|id| self.cut(now, id))
    }

    /// Shuts both sides; what the kernel holds ends soon, and then the socket is closed.
    pub(super) fn shut_down(&mut self, now: Nanos, slot: Slot) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        if matches!(connection.ending, Ending::ShutDown | Ending::Forgetting | Ending::Closing) {
            return self.advance_ending(now, slot);
        }
        connection.ending = Ending::ShutDown;
        if let Some(place) = connection.place.take() {
            self.orders.nats_clients.leave(place);
        }
        if !connection.is_quiet() {
            self.ring.shut_down(slot)?;
        }
        // A multishot receive that has more than 32 buffers to fill before it comes to the end may never
        // report that end.
        if connection.receiving != Receiving::Idle {
            connection.receiving = Receiving::Cancelling;
            self.ring.cancel_receive(slot)?;
        }
        self.advance_ending(now, slot)
    }

    /// Takes the next step of an ending whose turn has come.
    pub(super) fn advance_ending(&mut self, now: Nanos, slot: Slot) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        match connection.ending {
            Ending::Flushing if !connection.sending => {
                let (id, layered) = (connection.id, connection.layered);
                let flushed = if layered { self.is_layer_flushed(id) } else { self.shard.is_flushed(id) };
                let Some(connection) = self.connections.at(slot).filter(|_| flushed) else { return Ok(()) };
                if connection.input_ended {
                    return self.shut_down(now, slot);
                }
                connection.ending = Ending::Lingering;
                connection.ends_at = Nanos(now.0 + LINGER_TIME_MAX.as_nanos() as u64);
                self.ring.shut_down_writes(slot)
            }
            Ending::ShutDown if connection.is_quiet() => {
                connection.ending = Ending::Forgetting;
                match connection.announced {
                    true => self.quiet.push(connection.id),
                    false => self.forgotten.push_back(slot),
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Tells the shard of connections that the kernel holds nothing of any more.
    #[cold]
    pub(super) fn tell_of_quiet(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(id) = self.quiet.pop() {
            let Some(connection) = self.connections.get(id) else { continue };
            let departure = connection.departure;
            log_departure(&self.shard, id, departure);
            self.handle(now, Event::Closed(id, departure))?;
        }
        Ok(())
    }

    /// Closes sockets that the shard has forgotten, whose slots may then be others': more, the more wait.
    #[cold]
    pub(super) fn close_forgotten(&mut self) -> io::Result<()> {
        let waiting = self.forgotten.len();
        let most = self.tempo.length.of(CLOSES_A_TURN) + waiting * 1024 / self.connections_max;
        for slot in self.forgotten.drain(..waiting.min(most)) {
            let connection = self.connections.at(slot).expect("it is there until it is closed");
            debug_assert_eq!(connection.ending, Ending::Forgetting, "it was told that nothing is left");
            connection.ending = Ending::Closing;
            self.ring.close(slot)?;
        }
        Ok(())
    }

    pub(super) fn overdue_endings(&mut self, now: Nanos) -> io::Result<()> {
        for id in std::mem::take(&mut self.ending) {
            let Some(connection) = self.connections.get(id) else { continue };
            if connection.overdue(now) {
                self.shut_down(now, Slot(id.slot))?;
            } else {
                self.ending.push(id);
            }
        }
        Ok(())
    }
}
