//! Sends outboxes within the turn's budget, and handles completed sends.

use super::ShardLoop;
use super::state::client_log::is_traced;
use super::state::idle_strategy::Peer;
use super::state::send_queues::{SMALL_BYTES_MAX, SendClass, send_steps};
use crate::io::platform::{Platform, Transport};
use crate::io::telemetry::trace::Direction;
use crate::io::transport::connection::{CloseState, INPUT_GRACE_TIME};
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::Segment;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{ConnectionId, Departure, Event, Nanos};
use std::io;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn send_outboxes(&mut self, now: Nanos) -> io::Result<()> {
        if !self.sends.is_empty() {
            self.send_from(now, SendClass::First, 0)?;
            let taken = self.send_from(now, SendClass::Small, 0)?;
            self.send_from(now, SendClass::Large, taken)?;
        }
        self.sends.end_turn();
        Ok(())
    }

    /// Serves one queue until its budget, less `taken_before`, is spent. Returns the steps used.
    #[inline]
    fn send_from(&mut self, now: Nanos, class: SendClass, taken_before: i64) -> io::Result<i64> {
        let length = self.turn_mode.length();
        let (steps, mut taken) = (self.sends.steps(class, taken_before, length), 0);
        self.layers.reset_budget();
        while taken < steps
            && !self.layers.are_over_budget()
            && let Some(id) = self.sends.next(class)
        {
            if class != SendClass::Large && self.turn_mode.is_short() && self.is_large(id) {
                self.sends.enqueue(SendClass::Large, id);
                taken += 1;
            } else {
                taken += send_steps(self.send_outbox(now, id)?, length);
            }
        }
        Ok(taken)
    }

    #[inline]
    fn is_large(&mut self, id: ConnectionId) -> bool {
        self.shard.queued_bytes(id) > SMALL_BYTES_MAX
            || self.layers.get(id).is_some_and(|layered| !layered.taken.is_empty())
    }

    /// Starts a connection's next send and returns its size.
    #[inline]
    fn send_outbox(&mut self, now: Nanos, id: ConnectionId) -> io::Result<usize> {
        let Some(connection) = self.connections.get(id) else { return Ok(0) };
        if connection.sending
            || matches!(
                connection.close_state,
                CloseState::ShutDown | CloseState::Releasing | CloseState::Closing
            )
        {
            return Ok(0);
        }
        self.waiter.note_output(Peer::Connection { slot: id.slot });
        if connection.layered {
            return self.send_layered(now, id);
        }
        let bytes = self.shard.take_segments(now, id, self.sends.segments());
        if let Some(recorder) = &mut self.capture {
            recorder.taken(now, id, self.sends.segments());
        }
        if bytes == 0 {
            // The queued messages may have expired, which can complete a flush.
            self.advance_close(now, Slot(id.slot))?;
            return Ok(0);
        }
        connection.sending = true;
        if is_traced() && connection.speaks_nats() {
            for segment in self.sends.segments() {
                self.log.trace(&self.shard, id, Direction::Server, segment.bytes());
            }
        }
        let mut chunks = self.sends.take_chunks();
        chunks.extend(self.sends.segments().drain(..).map(|segment| match segment {
            Segment::Copied(bytes) => Chunk::Owned(bytes),
            Segment::Common(common) => Chunk::Shared(common.bytes().clone()),
            Segment::Shared(bytes) => Chunk::Shared(bytes),
        }));
        self.shard.counters_mut().add(Counter::BytesOut, bytes as u64);
        self.ring.send(Slot(id.slot), chunks)?;
        Ok(bytes)
    }

    pub(super) fn sent(
        &mut self,
        now: Nanos,
        slot: Slot,
        error: Option<io::Error>,
        mut chunks: Vec<Chunk>,
    ) -> io::Result<()> {
        let with_layer = self.connections.at(slot).filter(|connection| connection.layered).map(|own| own.id);
        let layered = with_layer.is_some_and(|id| !self.ends_plain_send(id));
        if layered {
            self.layers.take_back(&mut chunks);
        }
        for chunk in chunks.drain(..) {
            self.shard.recycle(match chunk {
                Chunk::Owned(bytes) => Segment::Copied(bytes),
                Chunk::Shared(bytes) => Segment::Shared(bytes),
                Chunk::Received(_) => unreachable!("receive buffers are never sent"),
            });
        }
        self.sends.recycle_chunks(chunks);
        let Some(connection) = self.connections.at(slot) else { return Ok(()) };
        connection.sending = false;
        let id = connection.id;
        if connection.close_state == CloseState::Flushing {
            self.extend_flush(now, slot);
        }
        if error.is_some() && !self.keeps_input_after_send_error(now, id) {
            return self.shut_down(now, slot);
        }
        if layered {
            self.sent_layered(now, id)?;
        } else {
            self.handle(now, Event::Sent(id))?;
        }
        self.advance_close(now, slot)
    }

    /// Whether the completed send began before a link was compressed. The layer's output waits for it.
    fn ends_plain_send(&mut self, id: ConnectionId) -> bool {
        let was_plain =
            self.layers.get(id).is_some_and(|layered| std::mem::take(&mut layered.follows_plain_send));
        if was_plain {
            self.sends.enqueue(SendClass::Small, id);
        }
        was_plain
    }

    /// Returns whether the connection stays open to process its earlier input. Sends fail when a client
    /// closes its socket with unread data. Further output is discarded.
    #[cold]
    fn keeps_input_after_send_error(&mut self, now: Nanos, id: ConnectionId) -> bool {
        let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) else {
            return false;
        };
        connection.departure = Departure::Failed;
        if connection.close_deadline == Nanos(0) {
            connection.close_deadline = Nanos(now.0 + INPUT_GRACE_TIME.as_nanos() as u64);
        }
        (connection.layer_busy || self.shard.has_more_of(id)) && now < connection.close_deadline
    }
}
