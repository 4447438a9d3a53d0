//! Records the outcome of a request for shared memory.

use super::ShardLoop;
use crate::io::platform::Platform;
use ringbolt_ring::Slot;
use ringbolt_shard::control::ControlCommand;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, Departure, Event, Nanos};
use std::io::{self, ErrorKind};

impl<P: Platform> ShardLoop<P> {
    /// Without an error, the connection now uses shared memory. Otherwise the server has declined, or the
    /// client has broken the rules of the transport.
    #[cold]
    pub(super) fn shm_changed(&mut self, now: Nanos, slot: Slot, error: Option<io::Error>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let id = connection.id;
        let Some(error) = error else {
            return self.handle(now, Event::Decree(&ControlCommand::SharedMemory(id)));
        };
        if error.kind() == ErrorKind::InvalidData {
            connection.departure = Departure::Layer(CloseReason::ProtocolError);
            self.log.layer_failed(now, &self.shard.who(id), &error.to_string());
        } else {
            self.shard.counters_mut().add(Counter::ShmDeclined, 1);
            if error.kind() != ErrorKind::Unsupported {
                self.log.layer_failed(now, &self.shard.who(id), &format!("shared memory declined: {error}"));
            }
        }
        self.shut_down(now, slot)
    }
}
