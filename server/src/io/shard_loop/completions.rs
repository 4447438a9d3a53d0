//! What the kernel finished, told to the shard.

use super::super::connection::{Connection, Ending, Listening, Receiving};
use super::ShardLoop;
use super::client_log::{is_traced, trace};
use super::recorded::decide;
use crate::io::platform::{Platform, Ring};
use crate::io::trace::Speaker;
use ringbolt_ring::{AcceptOutcome, Chunk, Completion, ReceiveOutcome, Slot};
use ringbolt_shard::delivery::Segment;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ConnectionId, Departure, Dialect, Event, Nanos, Opening, Room, Tls, Transport};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Vectors of chunks kept for the next sends.
const IDLE_CHUNKS_MAX: usize = 256;
/// Clients that are closed in one turn because there are too many.
const EXCESS_AT_ONCE: usize = 256;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn completions(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        // What layers have no time for is left for the next turn, with all that came behind it.
        while !self.layers.are_spent()
            && let Some(completion) = self.ring.next()
        {
            worked = true;
            match completion {
                Completion::Received { slot, outcome } => self.received(now, slot, outcome)?,
                Completion::Sent { slot, error, chunks, .. } => self.sent(now, slot, error, chunks)?,
                Completion::SentPart { slot } => {
                    if let Some(&mut Connection { id, layered, .. }) = self.connections.at(slot)
                        && (!layered || self.layers.owe(id))
                    {
                        self.handle(now, Event::SentPart(id))?;
                    }
                }
                Completion::Accepted { listener, outcome, armed } => {
                    if let Some(listener) = self.listeners.get_mut(listener as usize) {
                        listener.accepting = armed;
                    }
                    self.accepted(now, listener, outcome)?;
                }
                Completion::Peer { slot, address } => self.looked_up(now, slot, address)?,
                Completion::Closed { slot } => self.closed(slot),
                // The reason for ringing is found where it was put; what a shutdown ends is reported
                // by itself.
                Completion::Doorbell | Completion::ShutDown { .. } => {}
                Completion::Connected { .. } => unreachable!("the server connects to nobody"),
            }
        }
        Ok(worked)
    }

    fn accepted(&mut self, now: Nanos, listener: u32, outcome: AcceptOutcome) -> io::Result<()> {
        match outcome {
            AcceptOutcome::Connection(slot) => {
                // The kernel may give a slot out again before it reports that the close is done.
                self.closed(slot);
                let listening = self.listening[listener as usize];
                let connection = self.connections.open(slot, listening, now);
                if let Some(wrap) = &self.wraps[listener as usize] {
                    connection.layered = true;
                    self.layers.insert(connection.id, wrap(now));
                }
                match listening.transport {
                    Transport::Tcp | Transport::WebSocket => {
                        connection.looking_up = true;
                        self.opening.push_back(connection.id);
                        self.ring.look_up_peer(slot)
                    }
                    // It has no address.
                    Transport::Unix => self.introduce(now, slot, None),
                }
            }
            AcceptOutcome::Ended(error) => {
                if !self.listeners.is_empty() {
                    // Out of descriptors or slots: the next tick tries again.
                    self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                    if let Some(times) = self.accept_failures.happened(Duration::from_nanos(now.0)) {
                        tracing::warn!(%error, times, "accepting paused until the next tick");
                    }
                }
                Ok(())
            }
        }
    }

    fn looked_up(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.looking_up = false;
        // A listener of every address tells those of IPv4 as a part of IPv6.
        let peer = peer.map(|peer| SocketAddr::new(peer.ip().to_canonical(), peer.port()));
        if connection.is_open() { self.introduce(now, slot, peer) } else { self.advance_ending(now, slot) }
    }

    /// Makes a connection known to the shard, or receives from it until its layer is open.
    fn introduce(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        if connection.layered && !self.layers.looked_up(connection.id, peer) {
            return if self.obeyed.draining { self.shut_down(now, slot) } else { self.arm(slot) };
        }
        self.announce(now, slot, peer)
    }

    /// Makes a connection known to the shard.
    pub(super) fn announce(&mut self, now: Nanos, slot: Slot, peer: Option<SocketAddr>) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        let (id, age_nanos) = (connection.id, now.since(connection.accepted));
        let Listening { dialect, transport } = connection.listening;
        let layered = connection.layered;
        let tls = match layered {
            true => self.layers.tls(id),
            false => Tls::None,
        };
        let nonce = self.platform.nonce();
        // Who is refused takes nobody's place until it has read so.
        let most = self.nats_connections_max;
        let place = (dialect == Dialect::Nats).then(|| self.orders.nats_clients.enter(most)).flatten();
        let room = if dialect == Dialect::Nats && place.is_none() { Room::Full } else { Room::Free };
        if let Some(connection) = self.connections.at(slot) {
            (connection.announced, connection.place) = (true, place);
        }
        let opening = Opening { dialect, transport, peer, age_nanos, nonce, room, tls };
        self.handle(now, Event::Opened(id, opening))?;
        self.log_opened(id);
        self.arm(slot)
    }

    /// Connections that the shard does not know of yet, although their time to be admitted in is over.
    pub(super) fn overdue_openings(&mut self, now: Nanos) -> io::Result<()> {
        while let Some(&id) = self.opening.front() {
            let waiting = self.connections.get(id).filter(|connection| connection.looking_up);
            let accepted = waiting.map(|connection| connection.accepted);
            if accepted.is_some_and(|accepted| now.since(accepted) <= self.hello_timeout_nanos) {
                return Ok(());
            }
            self.opening.pop_front();
            if accepted.is_some() {
                let slot = Slot(id.slot);
                self.shard.counters_mut().add(Counter::ConnectionsRefused, 1);
                self.ring.cancel_look_up(slot)?;
                self.shut_down(now, slot)?;
            }
        }
        Ok(())
    }

    /// Closes the youngest NATS clients if fewer may be connected than are, some at a time.
    pub(super) fn close_excess(&mut self, now: Nanos) -> io::Result<()> {
        let Some(first) = self.orders.nats_clients.excess(self.nats_connections_max) else { return Ok(()) };
        let goes = |connection: &&Connection| connection.is_open() && connection.place >= Some(first);
        let excess: Vec<ConnectionId> = self
            .connections
            .iter()
            .filter(goes)
            .map(|connection| connection.id)
            .take(EXCESS_AT_ONCE)
            .collect();
        excess.into_iter().try_for_each(|id| self.handle(now, Event::Excess(id)))
    }

    fn received(
        &mut self,
        now: Nanos,
        slot: Slot,
        outcome: ReceiveOutcome<<P::Ring as Ring>::Buffer>,
    ) -> io::Result<()> {
        match outcome {
            ReceiveOutcome::Data { buffer, armed } => self.data(now, slot, buffer, armed),
            ReceiveOutcome::BuffersExhausted => {
                self.starve(slot)?;
                // It may have been the last the kernel held of one that ends.
                self.advance_ending(now, slot)
            }
            ReceiveOutcome::Cancelled => {
                if let Some(connection) = self.connections.at(slot) {
                    connection.receiving = Receiving::Idle;
                }
                self.arm(slot)?;
                self.advance_ending(now, slot)
            }
            ReceiveOutcome::EndOfStream => self.receive_ended(now, slot, Departure::Ordinary),
            ReceiveOutcome::Failed(_) => self.receive_ended(now, slot, Departure::Failed),
        }
    }

    #[inline]
    fn data(
        &mut self,
        now: Nanos,
        slot: Slot,
        buffer: <P::Ring as Ring>::Buffer,
        armed: bool,
    ) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else {
            self.ring.recycle(buffer);
            return Ok(());
        };
        connection.fed_in = self.turns;
        connection.filled_buffer = self.ring.bytes(&buffer).len() == self.receive_buffer_bytes;
        if !armed {
            connection.receiving = Receiving::Idle;
        }
        if connection.is_open() {
            let id = connection.id;
            if connection.layered {
                self.unpack(now, id, buffer)?;
            } else {
                let bytes = self.ring.bytes(&buffer);
                let (shard, effects) = (&mut self.shard, &mut self.effects);
                if is_traced() && connection.listening.dialect == Dialect::Nats {
                    trace(&mut self.traces, shard, id, Speaker::Client, bytes);
                }
                decide(shard, &mut self.capture, now, Event::Bytes(id, bytes), effects);
                self.ring.recycle(buffer);
                self.apply(now)?;
            }
        } else {
            // At the end of all, peers have done no wrong, and are yet to get what the kernel holds for them.
            let is_ending = self.obeyed.leaving || self.obeyed.draining;
            let has_been_told = !is_ending && connection.has_been_told(now);
            self.ring.recycle(buffer);
            if has_been_told {
                self.shut_down(now, slot)?;
            }
        }
        if !armed {
            self.arm(slot)?;
            self.advance_ending(now, slot)?;
        } else if self.is_rationed() {
            self.end_multishot(slot)?;
        }
        Ok(())
    }

    fn receive_ended(&mut self, now: Nanos, slot: Slot, departure: Departure) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.receiving = Receiving::Idle;
        if connection.is_open() {
            if departure == Departure::Failed {
                connection.departure = departure;
            }
            if connection.held || self.shard.has_more_of(connection.id) {
                // What came before its end is handled first: received from again, it ends again.
                return Ok(());
            }
        }
        match connection.ending {
            // Both ways are over: a peer that has shut its side reads no answer we would queue.
            Ending::No | Ending::Flushing { .. } | Ending::Lingering { .. } => self.shut_down(now, slot),
            Ending::ShutDown | Ending::Forgetting | Ending::Closing => self.advance_ending(now, slot),
        }
    }

    fn sent(
        &mut self,
        now: Nanos,
        slot: Slot,
        error: Option<io::Error>,
        mut chunks: Vec<Chunk>,
    ) -> io::Result<()> {
        let layered = self.connections.at(slot).is_some_and(|connection| connection.layered);
        if layered {
            self.layers.take_back(&mut chunks);
        }
        for chunk in chunks.drain(..) {
            self.shard.recycle(match chunk {
                Chunk::Owned(bytes) => Segment::Copied(bytes),
                Chunk::Shared(bytes) => Segment::Shared(bytes),
                Chunk::Received(_) => unreachable!("received buffers go back in the turn they came"),
            });
        }
        if self.idle_chunks.len() < IDLE_CHUNKS_MAX {
            self.idle_chunks.push(chunks);
        }
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.sending = false;
        let id = connection.id;
        if error.is_some() {
            if connection.is_open() {
                connection.departure = Departure::Failed;
            }
            return self.shut_down(now, slot);
        }
        if layered {
            self.sent_layered(now, id)?;
        } else {
            self.handle(now, Event::Sent(id))?;
        }
        self.advance_ending(now, slot)
    }

    fn closed(&mut self, slot: Slot) {
        if self.connections.at(slot).is_none_or(|connection| connection.ending != Ending::Closing) {
            return;
        }
        let Some(connection) = self.connections.remove(slot) else { return };
        self.traces.forget(connection.id);
        if connection.layered {
            self.layers.remove(slot);
        }
        if let Some(place) = connection.place {
            self.orders.nats_clients.leave(place);
        }
    }
}
