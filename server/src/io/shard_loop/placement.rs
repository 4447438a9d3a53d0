//! Accepts connections without a slot, gives each to the shard that the placer chooses, and adopts those that
//! this shard is given. No byte is read before that, so admission starts on the chosen shard.

use super::ShardLoop;
use super::state::hand_overs::HandOvers;
use crate::io::channels::hand_overs::Origin;
use crate::io::channels::placer::Room;
use crate::io::platform::{Mesh, Platform, Ring, Socket};
use crate::io::transport::connection::Connection;
use ringbolt_ring::AcceptOutcome;
use ringbolt_shard::Nanos;
use ringbolt_shard::metrics::Counter;
use std::io;

/// Connections accepted per turn. The others wait in the kernel's backlog.
const ACCEPTS_PER_TURN: usize = 32;
/// How long accepting pauses for a congested shard.
const CONGESTION_NANOS: u64 = 500_000;

impl<P: Platform> ShardLoop<P> {
    fn hand_overs(&mut self) -> &mut HandOvers<Socket<P>> {
        self.hand_overs.as_mut().expect("only a shard that places connections gets here")
    }

    #[inline]
    pub(super) fn note_backlogs(&mut self) {
        while let Some(listener) = self.ring.next_backlog() {
            self.hand_overs().backlogs.push_back(listener);
        }
    }

    /// Accepts this turn's share from the listener that has waited longest.
    #[cold]
    pub(super) fn accept_backlog(&mut self, now: Nanos) -> io::Result<()> {
        let Some(listener) = self.hand_overs().backlogs.pop_front() else { return Ok(()) };
        if !self.listeners.is_open(listener) {
            return Ok(());
        }
        let own = self.shard.id();
        let strained = self.commands.loads().strained(now, own, self.shard.limits().shards);
        for taken in 0..self.turn_mode.length().of(ACCEPTS_PER_TURN) {
            let room = self.hand_overs().endpoint.placer().room(own, strained);
            let accepted = match room {
                Room::Free => self.ring.accept_socket(listener),
                Room::Congested => {
                    self.hand_overs().backlogs.push_back(listener);
                    self.hand_overs().accepts_from = Nanos(now.0 + CONGESTION_NANOS);
                    return Ok(());
                }
                // That is no failure unless another client waits.
                Room::Full if taken > 0 => break,
                Room::Full => Err(io::Error::other("no shard has a free slot")),
            };
            let (socket, cpu) = match accepted {
                Ok(Some(accepted)) => accepted,
                Ok(None) => break,
                Err(error) => {
                    self.listeners.set_armed(listener, false);
                    return self.accepted(now, listener, AcceptOutcome::Ended(error));
                }
            };
            let mut placer = self.hand_overs().endpoint.placer();
            let shard = placer.place(now, own, cpu, strained);
            let origin = Origin { listener, is_on_packet_cpu: cpu.map(|cpu| cpu == placer.core(shard)) };
            drop(placer);
            if shard == own {
                self.adopt_placed(socket, origin)?;
            } else {
                self.hand_overs().endpoint.send(shard, socket, origin);
                self.mesh.endpoint().wake(shard);
                self.shard.counters_mut().add(Counter::ConnectionsHandedOver, 1);
            }
        }
        self.ring.watch_backlog(listener)
    }

    /// Adopts the sockets that other shards have sent. The placer bounds their number.
    #[cold]
    pub(super) fn receive_hand_overs(&mut self) -> io::Result<()> {
        let mut sockets = std::mem::take(&mut self.hand_overs().held);
        sockets.extend(std::iter::from_fn(|| self.hand_overs().endpoint.receive()));
        for (socket, origin) in sockets {
            if self.listeners.must_wait(origin.listener) {
                self.hand_overs().held.push((socket, origin));
            } else {
                self.adopt_placed(socket, origin)?;
            }
        }
        Ok(())
    }

    fn adopt_placed(&mut self, socket: Socket<P>, origin: Origin) -> io::Result<()> {
        let number = self.hand_overs().begin_adoption(origin);
        self.ring.adopt_accepted(number, socket)
    }

    /// Goes on as if this shard had accepted the connection into its slot.
    #[cold]
    pub(super) fn placed(&mut self, now: Nanos, number: u32, outcome: AcceptOutcome) -> io::Result<()> {
        let own = self.shard.id();
        let Origin { listener, is_on_packet_cpu } = self.hand_overs().end_adoption(number);
        self.hand_overs().endpoint.placer().arrive(own);
        let AcceptOutcome::Connection(slot) = outcome else {
            self.hand_overs().endpoint.placer().close(own, now);
            return self.accepted(now, listener, outcome);
        };
        self.accepted(now, listener, outcome)?;
        if let Some((connection, is_on)) = self.connections.at(slot).zip(is_on_packet_cpu) {
            connection.is_on_packet_cpu = Some(is_on);
            self.hand_overs().by_packet_cpu[usize::from(is_on)] += 1;
        }
        Ok(())
    }

    /// Counts a connection that no listener has accepted.
    pub(super) fn count_attached(&mut self, now: Nanos) {
        if let Some(hand_overs) = &self.hand_overs {
            hand_overs.endpoint.placer().attach(now, self.shard.id());
        }
    }

    pub(super) fn count_closed(&mut self, connection: &Connection) {
        let Some(hand_overs) = &mut self.hand_overs else { return };
        hand_overs.endpoint.placer().close(self.shard.id(), connection.accepted);
        if let Some(is_on) = connection.is_on_packet_cpu {
            hand_overs.by_packet_cpu[usize::from(is_on)] -= 1;
        }
    }

    /// What the placer counts for this shard: its connections, and those of them without a slot.
    pub fn placed_connections(&self) -> Option<(usize, usize)> {
        Some(self.hand_overs.as_ref()?.endpoint.placer().counts(self.shard.id()))
    }
}
