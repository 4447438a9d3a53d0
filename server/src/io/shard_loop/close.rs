//! Closes connections, either at once or after flushing and lingering so that the peer can read the final
//! error.

use super::ShardLoop;
use super::state::client_log::log_departure;
use crate::io::platform::{Platform, Transport};
use crate::io::transport::connection::{
    CloseState, Connection, FLUSH_TIME_MAX, LINGER_TIME_MAX, ReceiveState,
};
use ringbolt_ring::Slot;
use ringbolt_shard::{CloseReason, ConnectionId, Event, Nanos};
use std::io;

/// After [`FLUSH_TIME_MAX`], a half-closed client must read something this often to stay connected.
const FLUSH_IDLE_NANOS_MAX: u64 = 1_000_000_000;

/// Clients disconnected per turn after the connection limit was lowered.
const EXCESS_PER_TURN: usize = 256;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn flush_then_close(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        reason: CloseReason,
    ) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if connection.close_state != CloseState::Open {
            return Ok(());
        }
        if connection.layered {
            self.layers.end(id, reason);
        }
        connection.close_state = CloseState::Flushing;
        if let Some(ticket) = connection.ticket.take() {
            self.commands.nats_clients().leave(ticket);
        }
        connection.close_deadline = Nanos(now.0 + FLUSH_TIME_MAX.as_nanos() as u64);
        connection.closed_by_client = reason == CloseReason::Client;
        self.closing.watch(id);
        let slot = Slot(id.slot);
        self.arm(slot)?;
        self.advance_close(now, slot)
    }

    /// Gives a client that ended its own input more time, because a send to it has made progress.
    pub(super) fn extend_flush(&mut self, now: Nanos, slot: Slot) {
        let Some(connection) = self.connections.at(slot) else { return };
        if connection.close_state == CloseState::Flushing && connection.closed_by_client {
            connection.close_deadline = connection.close_deadline.max(Nanos(now.0 + FLUSH_IDLE_NANOS_MAX));
        }
    }

    pub(super) fn disconnect(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if self.connections.get(id).is_none() {
            return Ok(());
        }
        self.shut_down(now, Slot(id.slot))
    }

    /// Disconnects connections whose layer is not open yet. The core does not know them, so a drain would
    /// never close them.
    pub(super) fn disconnect_unannounced(&mut self, now: Nanos) -> io::Result<()> {
        let is_unknown = |connection: &&Connection| {
            connection.is_open() && !connection.announced && !connection.looking_up
        };
        let unknown: Vec<ConnectionId> =
            self.connections.iter().filter(is_unknown).map(|connection| connection.id).collect();
        unknown.into_iter().try_for_each(|id| self.disconnect(now, id))
    }

    /// Shuts down both directions. The socket is closed once its operations have completed.
    pub(super) fn shut_down(&mut self, now: Nanos, slot: Slot) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        if matches!(
            connection.close_state,
            CloseState::ShutDown | CloseState::Releasing | CloseState::Closing
        ) {
            return self.advance_close(now, slot);
        }
        connection.close_state = CloseState::ShutDown;
        if let Some(ticket) = connection.ticket.take() {
            self.commands.nats_clients().leave(ticket);
        }
        if !connection.is_idle() {
            self.ring.shut_down(slot)?;
        }
        // A multishot receive with more than 32 buffers of data ahead of the end of stream may never report
        // that end.
        if connection.receiving != ReceiveState::Idle {
            connection.receiving = ReceiveState::Cancelling;
            self.ring.cancel_receive(slot)?;
        }
        self.advance_close(now, slot)
    }

    /// Moves a closing connection to its next state, if it is ready.
    pub(super) fn advance_close(&mut self, now: Nanos, slot: Slot) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        match connection.close_state {
            CloseState::Flushing if !connection.sending => {
                let (id, layered) = (connection.id, connection.layered);
                let flushed = if layered { self.is_layer_flushed(id) } else { self.shard.is_flushed(id) };
                let Some(connection) = self.connections.at(slot).filter(|_| flushed) else { return Ok(()) };
                if connection.input_ended {
                    return self.shut_down(now, slot);
                }
                connection.close_state = CloseState::Lingering;
                connection.close_deadline = Nanos(now.0 + LINGER_TIME_MAX.as_nanos() as u64);
                self.ring.shut_down_writes(slot)
            }
            CloseState::ShutDown if connection.is_idle() => {
                connection.close_state = CloseState::Releasing;
                match connection.announced {
                    true => self.closing.push_idle(connection.id),
                    false => self.closing.release(slot),
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Notifies the core of closed connections that have no operation in flight.
    #[cold]
    pub(super) fn report_closed(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(id) = self.closing.pop_idle() {
            let Some(connection) = self.connections.get(id) else { continue };
            let departure = connection.departure;
            log_departure(&self.shard, id, departure);
            self.handle(now, Event::Closed(id, departure))?;
        }
        Ok(())
    }

    /// Closes sockets that the core has released, which frees their slots.
    #[cold]
    pub(super) fn close_released(&mut self) -> io::Result<()> {
        for slot in self.closing.take_released(self.turn_mode.length()) {
            let connection = self.connections.at(slot).expect("a released connection keeps its slot");
            debug_assert_eq!(
                connection.close_state,
                CloseState::Releasing,
                "only idle connections are released"
            );
            connection.close_state = CloseState::Closing;
            self.ring.close(slot)?;
        }
        Ok(())
    }

    pub(super) fn expire_closes(&mut self, now: Nanos) -> io::Result<()> {
        for id in self.closing.take_timed() {
            let Some(connection) = self.connections.get(id) else { continue };
            if connection.overdue(now) {
                self.shut_down(now, Slot(id.slot))?;
            } else {
                self.closing.watch(id);
            }
        }
        Ok(())
    }

    #[cold]
    pub(super) fn closed(&mut self, slot: Slot) {
        if self.connections.at(slot).is_none_or(|connection| connection.close_state != CloseState::Closing) {
            return;
        }
        let Some(connection) = self.connections.remove(slot) else { return };
        self.count_closed(&connection);
        self.log.forget(connection.id);
        self.links.signers.remove(&connection.id);
        self.admission.forget(connection.id, connection.accepted);
        if connection.layered {
            self.layers.remove(slot);
        }
    }

    /// Disconnects some of the newest NATS clients while there are more than the limit allows.
    pub(super) fn close_excess(&mut self, now: Nanos) -> io::Result<()> {
        let Some(first) = self.commands.nats_clients().excess(self.admission.nats_connections_max()) else {
            return Ok(());
        };
        let is_excess = |connection: &&Connection| connection.is_open() && connection.ticket >= Some(first);
        let excess: Vec<ConnectionId> = self
            .connections
            .iter()
            .filter(is_excess)
            .map(|connection| connection.id)
            .take(EXCESS_PER_TURN)
            .collect();
        excess.into_iter().try_for_each(|id| self.handle(now, Event::Excess(id)))
    }
}
