//! Dispatches I/O completions and passes received bytes to the core.

use super::ShardLoop;
use super::effects::run_core;
use super::state::client_log::is_traced;
use super::state::hand_overs::FIRST_HAND_OVER;
use super::state::idle_strategy::Peer;
use super::state::link_io::FIRST_ADOPTION;
use super::state::turn_mode::{INTERACTIVE_NANOS, SMALL_READ_BYTES_MAX};
use crate::io::platform::{Buffer, Platform, Transport};
use crate::io::telemetry::trace::Direction;
use crate::io::transport::connection::{AdmissionState, CloseState, Connection, ReceiveState};
use ringbolt_ring::{Completion, ReceiveOutcome, Slot};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Event, Nanos, StreamsEvent};
use std::io;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn completions(&mut self, now: Nanos) -> io::Result<bool> {
        let mut worked = false;
        while let Some(completion) = self.ring.next() {
            worked = true;
            match completion {
                Completion::Received { slot, outcome } => {
                    self.read_mail(now)?;
                    self.received(now, slot, outcome)?;
                }
                Completion::Sent { slot, error, chunks, .. } => self.sent(now, slot, error, chunks)?,
                Completion::SentPart { slot } => {
                    self.sends.count_continued();
                    self.extend_flush(now, slot);
                    if let Some(&mut Connection { id, layered, .. }) = self.connections.at(slot)
                        && (!layered || self.layers.has_core_bytes(id))
                    {
                        self.handle(now, Event::SentPart(id))?;
                    }
                }
                Completion::Accepted { listener: number @ FIRST_HAND_OVER.., outcome, .. } => {
                    self.placed(now, number, outcome)?;
                }
                Completion::Accepted { listener: number @ FIRST_ADOPTION.., outcome, .. } => {
                    self.adopted(now, number, outcome)?;
                }
                Completion::Accepted { listener, outcome, armed } => {
                    self.listeners.set_armed(listener, armed);
                    self.accepted(now, listener, outcome)?;
                }
                Completion::Peer { slot, address } => self.looked_up(now, slot, address)?,
                Completion::File { ticket, outcome } => {
                    if let Some(mut done) = self.stream_io.advance_disk(&mut self.ring, ticket, outcome)? {
                        self.handle(now, Event::Streams(StreamsEvent::Disk(&mut done)))?;
                    }
                }
                Completion::Closed { slot } => self.closed(slot),
                // Other sources find the work behind a doorbell.
                Completion::Doorbell => self.note_backlogs(),
                // Operations ended by a shutdown complete separately.
                Completion::ShutDown { .. } => {}
                Completion::Connected { slot, error } => self.shm_changed(now, slot, error)?,
            }
        }
        Ok(worked)
    }

    fn received(&mut self, now: Nanos, slot: Slot, outcome: ReceiveOutcome<Buffer<P>>) -> io::Result<()> {
        match outcome {
            ReceiveOutcome::Data { buffer, armed } => self.data(now, slot, buffer, armed),
            ReceiveOutcome::BuffersExhausted => {
                self.buffers_exhausted(slot)?;
                // This may have been the last operation of a closing connection.
                self.advance_close(now, slot)
            }
            ReceiveOutcome::Cancelled => {
                if let Some(connection) = self.connections.at(slot) {
                    connection.receiving = ReceiveState::Idle;
                }
                self.arm(slot)?;
                self.advance_close(now, slot)
            }
            ReceiveOutcome::EndOfStream => self.receive_ended(now, slot, Departure::Ordinary),
            ReceiveOutcome::Failed(_) => self.receive_ended(now, slot, Departure::Failed),
        }
    }

    #[inline]
    fn data(&mut self, now: Nanos, slot: Slot, buffer: Buffer<P>, armed: bool) -> io::Result<()> {
        // If the limit changed since the buffer was filled, the sender is misclassified once.
        let fill_bytes = self.quotas.fill_bytes();
        let Some(connection) = self.connections.at(slot) else {
            self.ring.recycle(buffer);
            return Ok(());
        };
        connection.received_in_turn = self.quotas.turn();
        let bytes = self.ring.bytes(&buffer).len();
        connection.filled_buffer = bytes >= fill_bytes;
        let is_large = bytes > SMALL_READ_BYTES_MAX || connection.filled_buffer;
        let is_interactive = connection.record_input(is_large, now, Nanos(now.0 + INTERACTIVE_NANOS));
        self.waiter.note_input(Peer::Connection { slot: slot.0 }, is_interactive);
        if !armed {
            connection.receiving = ReceiveState::Idle;
        }
        if connection.filled_buffer && !self.turn_mode.is_short() && self.shard.is_spent(now) {
            // Input over the budget must be copied to a queue. Quotas leave it in the socket instead.
            self.quotas.begin();
        }
        if connection.is_open() {
            let &mut Connection { id, admission, .. } = connection;
            if admission == AdmissionState::Done {
                if is_interactive && self.shard.is_spent(now) {
                    self.handle(now, Event::Brief(id))?;
                }
                let published = self.shard.counters().get(Counter::MessagesIn);
                self.process_input(now, id, buffer, 0)?;
                if is_interactive && self.shard.counters().get(Counter::MessagesIn) > published {
                    self.turn_mode.note_interactive(now, self.commands.interactivity());
                }
            } else if let Some(from) = self.screen_input(now, id, &buffer)? {
                self.process_input(now, id, buffer, from)?;
                self.note_admission(id);
            } else {
                self.ring.recycle(buffer);
            }
        } else {
            // During shutdown the peer is not at fault, and must still get the bytes buffered in the kernel.
            let is_shutting_down = self.commands.is_shutting_down();
            let ignores_close = !is_shutting_down && connection.ignores_close(now);
            self.ring.recycle(buffer);
            if ignores_close {
                self.shut_down(now, slot)?;
            }
        }
        if !armed {
            self.arm(slot)?;
            self.advance_close(now, slot)?;
        } else if self.quotas.are_active() {
            self.end_multishot(slot)?;
        }
        Ok(())
    }

    /// Passes the bytes from offset `from` to the layer or the core, and recycles the buffer.
    #[inline]
    fn process_input(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        buffer: Buffer<P>,
        from: usize,
    ) -> io::Result<()> {
        let connection = self.connections.get(id).expect("the connection is open");
        if connection.layered {
            return self.unpack(now, id, buffer, from);
        }
        let bytes = &self.ring.bytes(&buffer)[from..];
        let (shard, effects) = (&mut self.shard, &mut self.effects);
        if is_traced() && connection.speaks_nats() {
            self.log.trace(shard, id, Direction::Client, bytes);
        }
        run_core(shard, &mut self.capture, now, Event::Bytes(id, bytes), effects);
        self.recycle_buffer(buffer);
        self.apply(now)
    }

    #[cold]
    fn receive_ended(&mut self, now: Nanos, slot: Slot, departure: Departure) -> io::Result<()> {
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.receiving = ReceiveState::Idle;
        if connection.is_open() {
            if departure == Departure::Failed {
                connection.departure = departure;
            }
            if connection.layer_busy || self.shard.has_more_of(connection.id) {
                // Earlier input is processed first. The next receive reports the end again.
                return Ok(());
            }
        }
        connection.input_ended = true;
        // A half-closed peer still reads, so it is sent everything that is queued for it.
        let may_read = departure != Departure::Failed && connection.departure != Departure::Failed;
        let id = connection.id;
        if connection.is_open() && connection.listener.is_none() && connection.received_in_turn == 0 {
            let error = "the dialled server closed without an answer: check the TLS settings of both sides";
            self.log.layer_failed(now, &self.shard.who(id), error);
        }
        match connection.close_state {
            CloseState::Open if may_read && connection.announced => self.leave(now, id, CloseReason::Client),
            CloseState::Flushing if may_read => self.advance_close(now, slot),
            CloseState::Open | CloseState::Flushing | CloseState::Lingering => self.shut_down(now, slot),
            CloseState::ShutDown | CloseState::Releasing | CloseState::Closing => {
                self.advance_close(now, slot)
            }
        }
    }
}
