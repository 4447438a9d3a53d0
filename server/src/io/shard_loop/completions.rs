//! What the kernel finished, told to the shard.

use super::super::connection::{Arrival, Connection, Ending, HEARD_OUT_TIME_MAX, Receiving};
use super::ShardLoop;
use super::client_log::{is_traced, trace};
use super::recorded::decide;
use super::tempo::{BRIEF_BYTES_MAX, MEMORY_NANOS};
use crate::io::platform::{Platform, Ring};
use crate::io::trace::Speaker;
use ringbolt_ring::{Chunk, Completion, ReceiveOutcome, Slot};
use ringbolt_shard::Segment;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Dialect, Event, Nanos, StreamsEvent};
use std::io;

/// Vectors of chunks kept for the next sends.
const IDLE_CHUNKS_MAX: usize = 256;
/// Clients that are closed in one turn because there are too many.
const EXCESS_AT_ONCE: usize = 256;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn completions(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        while let Some(completion) = self.ring.next() {
            worked = true;
            match completion {
                Completion::Received { slot, outcome } => self.received(now, slot, outcome)?,
                Completion::Sent { slot, error, chunks, .. } => self.sent(now, slot, error, chunks)?,
                Completion::SentPart { slot } => {
                    self.sends.continued += 1;
                    self.extend_flush(now, slot);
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
                Completion::File { ticket, outcome } => {
                    if let Some(mut done) = self.ring.advance_disk(ticket, outcome)? {
                        self.awaited.disk -= 1;
                        self.handle(now, Event::Streams(StreamsEvent::Disk(&mut done)))?;
                    }
                }
                Completion::Closed { slot } => self.closed(slot),
                // The reason for ringing is found where it was put; what a shutdown ends is reported
                // by itself.
                Completion::Doorbell | Completion::ShutDown { .. } => {}
                Completion::Connected { .. } => unreachable!("the server connects to nobody"),
            }
        }
        Ok(worked)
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
        // If that has changed since the buffer was filled, its sender waits in the wrong line once.
        let fill_bytes = self.fill_bytes();
        let Some(connection) = self.connections.at(slot) else {
            self.ring.recycle(buffer);
            return Ok(());
        };
        connection.fed_in = self.turns as u32;
        let bytes = self.ring.bytes(&buffer).len();
        connection.filled_buffer = bytes >= fill_bytes;
        let is_much = bytes > BRIEF_BYTES_MAX || connection.filled_buffer;
        let is_brief = connection.has_said(is_much, now, Nanos(now.0 + MEMORY_NANOS));
        if !armed {
            connection.receiving = Receiving::Idle;
        }
        if connection.filled_buffer && !self.tempo.is_short() && self.shard.is_spent(now) {
            // What a turn has no steps for is copied to wait, and had better stayed in its socket.
            self.rations.begin(self.turns);
        }
        if connection.is_open() {
            let &mut Connection { id, arrival, .. } = connection;
            if arrival == Arrival::Done {
                if is_brief && self.shard.is_spent(now) {
                    self.handle(now, Event::Brief(id))?;
                }
                let published = self.shard.counters().get(Counter::MessagesIn);
                self.hear(now, id, buffer, 0)?;
                if is_brief && self.shard.counters().get(Counter::MessagesIn) > published {
                    self.tempo.tell(now, &self.orders.conversations);
                }
            } else if let Some(from) = self.screen(now, id, &buffer)? {
                self.hear(now, id, buffer, from)?;
                self.note_admission(id);
            } else {
                self.ring.recycle(buffer);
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

    /// Hands the bytes of a buffer on, from a place in it, and gives the buffer back.
    #[inline]
    fn hear(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        buffer: <P::Ring as Ring>::Buffer,
        from: usize,
    ) -> io::Result<()> {
        let connection = self.connections.get(id).expect("it is open");
        if connection.layered {
            return self.unpack(now, id, buffer, from);
        }
        let bytes = &self.ring.bytes(&buffer)[from..];
        let (shard, effects) = (&mut self.shard, &mut self.effects);
        if is_traced() && connection.listening.dialect == Dialect::Nats {
            trace(&mut self.traces, shard, id, Speaker::Client, bytes);
        }
        decide(shard, &mut self.capture, now, Event::Bytes(id, bytes), effects);
        self.give_back(buffer);
        self.apply(now)
    }

    #[cold]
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
        connection.input_ended = true;
        // A half-closed peer still reads, so it is sent everything that is queued for it.
        let may_read = departure != Departure::Failed && connection.departure != Departure::Failed;
        let id = connection.id;
        match connection.ending {
            Ending::No if may_read && connection.announced => self.leave(now, id, CloseReason::Client),
            Ending::Flushing if may_read => self.advance_ending(now, slot),
            Ending::No | Ending::Flushing | Ending::Lingering => self.shut_down(now, slot),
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
        if connection.ending == Ending::Flushing {
            self.extend_flush(now, slot);
        }
        if error.is_some() && !self.is_heard_out(now, id) {
            return self.shut_down(now, slot);
        }
        if layered {
            self.sent_layered(now, id)?;
        } else {
            self.handle(now, Event::Sent(id))?;
        }
        self.advance_ending(now, slot)
    }

    /// A send has failed, as it does to who closed its socket with something unread. Returns whether the
    /// connection stays for what it said before; what it is sent meanwhile is lost.
    #[cold]
    fn is_heard_out(&mut self, now: Nanos, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) else {
            return false;
        };
        connection.departure = Departure::Failed;
        if connection.ends_at == Nanos(0) {
            connection.ends_at = Nanos(now.0 + HEARD_OUT_TIME_MAX.as_nanos() as u64);
        }
        (connection.held || self.shard.has_more_of(id)) && now < connection.ends_at
    }

    #[cold]
    pub(super) fn closed(&mut self, slot: Slot) {
        if self.connections.at(slot).is_none_or(|connection| connection.ending != Ending::Closing) {
            return;
        }
        let Some(connection) = self.connections.remove(slot) else { return };
        self.traces.forget(connection.id);
        self.strangers.forget(connection.id, connection.accepted);
        if connection.layered {
            self.layers.remove(slot);
        }
    }
}
