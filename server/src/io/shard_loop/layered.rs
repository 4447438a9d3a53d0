//! Connections that have a layer between their sockets and the shard.

use super::super::connection::Receiving;
use super::super::layer::Next;
use super::ShardLoop;
use super::client_log::{is_traced, trace};
use crate::io::platform::{Platform, Ring};
use crate::io::trace::Speaker;
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Dialect, Event, Nanos};
use smallvec::SmallVec;
use std::io;

/// Answers of a layer that its peer does not take.
const ANSWERS_BYTES_MAX: usize = 64 << 10;
/// Heavy steps take one part in so many of a shard's time while it has other work.
const HEAVY_SHARE: u64 = 4;

impl<P: Platform> ShardLoop<P> {
    /// Something came from the peer of a connection with a layer.
    pub(super) fn unpack(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        mut buffer: <P::Ring as Ring>::Buffer,
    ) -> io::Result<()> {
        let Some(layered) = self.layers.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            self.ring.recycle(buffer);
            return Ok(());
        };
        let received = self.ring.bytes_mut(&mut buffer);
        let began = self.platform.now();
        let next = match layered.ended {
            // It goes on after its end, which was not taken notice of yet.
            true => Next::End,
            false => layered.layer.unpack(now, received, &mut self.layers.unpacked),
        };
        self.layers.spent_nanos += self.platform.now().since(began);
        self.ring.recycle(buffer);
        self.unpacked(now, id, next)
    }

    /// A layer goes on without its peer.
    fn go_on(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if !self.connections.get(id).is_some_and(|connection| connection.is_open()) {
            return Ok(());
        }
        let Some(layered) = self.layers.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            return Ok(());
        };
        let next = match layered.ended {
            true => Next::End,
            false => layered.layer.unpack(now, &mut [], &mut self.layers.unpacked),
        };
        self.unpacked(now, id, next)
    }

    /// Does what a layer wants done.
    fn unpacked(&mut self, now: Nanos, id: ConnectionId, mut next: Next) -> io::Result<()> {
        if self.layers.weigh(id, self.shard.layers_bytes_max()) {
            next = Next::Failure(CloseReason::Memory);
        }
        let slot = Slot(id.slot);
        let mut unpacked = std::mem::take(&mut self.layers.unpacked);
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        let (is_open, peer) = (layered.layer.is_open(), layered.peer);
        let was_open = std::mem::replace(&mut layered.was_open, is_open);
        let opens = is_open && !was_open;
        layered.packed.append(&mut unpacked.answer);
        let answers = layered.packed.len();
        self.layers.note_deadline(id);
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if let Some(dialect) = unpacked.dialect.take() {
            connection.listening.dialect = dialect;
        }
        let dialect = connection.listening.dialect;
        if is_open && !connection.announced && !connection.looking_up {
            self.announce(now, slot, peer)?;
        }
        if let Some(secured) = unpacked.secured.take() {
            self.handle(now, Event::Secured(id, &secured))?;
        }
        if let Some(fault) = unpacked.fault.take() {
            self.log_fault(id, peer, &fault);
        }
        if answers > 0 || opens {
            // What the shard announced before it could be packed was not taken.
            self.send.push_back(id);
        }
        if !unpacked.plain.is_empty() {
            if is_traced() && dialect == Dialect::Nats {
                trace(&mut self.traces, &self.shard, id, Speaker::Client, &unpacked.plain);
            }
            self.handle(now, Event::Bytes(id, &unpacked.plain))?;
            unpacked.plain.clear();
        }
        self.layers.unpacked = unpacked;
        if answers > ANSWERS_BYTES_MAX {
            return self.cut_stuck(now, id);
        }
        match next {
            Next::Peer => self.hold(id, false),
            Next::Turn | Next::HeavyTurn => {
                self.layers.line_up(id, next == Next::HeavyTurn);
                self.hold(id, true)
            }
            Next::End => self.peer_ended(now, id),
            Next::Failure(reason) => {
                self.shard.counters_mut().add(Counter::TlsFailures, u64::from(reason == CloseReason::Tls));
                if let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) {
                    connection.departure = Departure::Layer(reason);
                }
                if let Some(layered) = self.layers.get(id) {
                    layered.alone = true;
                }
                self.leave(now, id, reason)
            }
        }
    }

    /// Receives nothing from a peer while its layer has enough to do, and again after that.
    fn hold(&mut self, id: ConnectionId, held: bool) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if std::mem::replace(&mut connection.held, held) == held {
            return Ok(());
        }
        if !held {
            return self.arm(Slot(id.slot));
        }
        if connection.receiving == Receiving::Armed && connection.is_open() {
            connection.receiving = Receiving::Cancelling;
            self.ring.cancel_receive(Slot(id.slot))?;
        }
        Ok(())
    }

    /// The peer has ended within its layer. What it said before is handled first.
    fn peer_ended(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        let has_more = self.shard.has_more_of(id);
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        layered.ended = has_more;
        if has_more { self.hold(id, true) } else { self.leave(now, id, CloseReason::Client) }
    }

    /// Ends a connection with its layer's last words. The shard sends it nothing new from here on.
    fn leave(&mut self, now: Nanos, id: ConnectionId, reason: CloseReason) -> io::Result<()> {
        // What it said before it failed is handled until its socket ends.
        if self.shard.is_open(id) && !self.shard.has_more_of(id) {
            self.handle(now, Event::Left(id, reason))?;
        }
        self.flush_then_close(now, id, reason)
    }

    /// Takes a flush further that ends a connection. Returns whether all has left.
    pub(super) fn is_layer_flushed(&mut self, id: ConnectionId) -> bool {
        let is_flushed = self.shard.is_flushed(id);
        let Some(layered) = self.layers.get(id) else { return is_flushed };
        if !layered.alone && !is_flushed {
            return false;
        }
        if !std::mem::replace(&mut layered.closed, true) {
            layered.layer.close(layered.reason, &mut layered.packed);
        }
        let is_flushed = layered.packed.is_empty();
        if !is_flushed {
            self.send.push_back(id);
        }
        is_flushed
    }

    /// Begins the next send of a connection with a layer. Returns its bytes.
    pub(super) fn send_layered(&mut self, now: Nanos, id: ConnectionId) -> io::Result<usize> {
        let Some(layered) = self.layers.get(id) else { return Ok(0) };
        if layered.layer.is_open() && !layered.alone && !layered.closed {
            if layered.taken.is_empty() {
                self.take_for_layer(now, id);
            }
            self.pack(id);
        }
        let Some(layered) = self.layers.get(id) else { return Ok(0) };
        let packed = std::mem::take(&mut layered.packed);
        if packed.is_empty() {
            self.advance_ending(now, Slot(id.slot))?;
            return Ok(0);
        }
        if !layered.owes {
            layered.stuck_at = Some(Nanos(now.0 + self.shard.send_stall_nanos_max()));
            self.layers.note_deadline(id);
        }
        if let Some(connection) = self.connections.get(id) {
            connection.sending = true;
        }
        let bytes = packed.len();
        self.layers.packed_bytes += packed.capacity();
        let mut chunks = self.idle_chunks.pop().unwrap_or_default();
        chunks.push(Chunk::Owned(packed));
        self.ring.send(Slot(id.slot), chunks)?;
        Ok(bytes)
    }

    fn take_for_layer(&mut self, now: Nanos, id: ConnectionId) {
        let bytes = self.shard.take_segments(now, id, &mut self.segments);
        if let Some(recorder) = &mut self.capture {
            recorder.taken(now, id, &self.segments);
        }
        let is_nats =
            self.connections.get(id).is_some_and(|connection| connection.listening.dialect == Dialect::Nats);
        if is_traced() && is_nats {
            for segment in &self.segments {
                trace(&mut self.traces, &self.shard, id, Speaker::Server, segment.bytes());
            }
        }
        self.shard.counters_mut().add(Counter::BytesOut, bytes as u64);
        if let Some(layered) = self.layers.get(id) {
            layered.taken.extend(self.segments.drain(..));
            layered.owes = bytes > 0;
        }
    }

    /// Packs the next of what was taken.
    fn pack(&mut self, id: ConnectionId) {
        let pack_bytes = self.layers.pack_bytes(self.shard.layers_bytes_max());
        let buffer = self.layers.idle_buffers.pop();
        let Some(layered) = self.layers.get(id) else { return };
        if layered.taken.is_empty() {
            self.layers.idle_buffers.extend(buffer);
            return;
        }
        if layered.packed.capacity() == 0 {
            layered.packed = buffer.unwrap_or_default();
        } else {
            self.layers.idle_buffers.extend(buffer);
        }
        let Some(layered) = self.layers.get(id) else { return };
        let mut parts = SmallVec::<[&[u8]; 16]>::new();
        let (mut left, mut skip, mut whole) = (pack_bytes, layered.begun_bytes, 0);
        for segment in &layered.taken {
            let rest = &segment.bytes()[skip..];
            let part = &rest[..rest.len().min(left)];
            parts.push(part);
            left -= part.len();
            if part.len() < rest.len() {
                skip += part.len();
                break;
            }
            (skip, whole) = (0, whole + 1);
            if left == 0 {
                break;
            }
        }
        layered.layer.pack(&parts, &mut layered.packed);
        drop(parts);
        layered.begun_bytes = skip;
        for segment in layered.taken.drain(..whole) {
            self.shard.recycle(segment);
        }
        self.layers.note_deadline(id);
    }

    /// The last send of a connection with a layer has left.
    pub(super) fn sent_layered(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        layered.stuck_at = None;
        let is_part = !layered.taken.is_empty();
        let is_last = !is_part && std::mem::take(&mut layered.owes);
        if is_part || !is_last || !layered.packed.is_empty() {
            // What the shard announced while only an answer was under way was not taken.
            self.send.push_back(id);
        }
        match (is_part, is_last) {
            (true, _) => self.handle(now, Event::SentPart(id)),
            (false, true) => self.handle(now, Event::Sent(id)),
            (false, false) => Ok(()),
        }
    }

    /// Layers that wait for a turn have one. Returns whether there were some.
    pub(super) fn layers_go_on(&mut self, now: Nanos, idle: bool) -> io::Result<bool> {
        if !self.layers.are_behind() {
            return Ok(false);
        }
        let mut worked = false;
        for _ in 0..self.layers.further.len() {
            let Some(id) = self.layers.further.pop_front() else { break };
            self.called(id);
            self.go_on(now, id)?;
            worked = true;
        }
        if (idle || now >= self.layers.heavy_at)
            && let Some(id) = self.layers.next_heavy()
        {
            self.called(id);
            let began = self.platform.now();
            self.go_on(now, id)?;
            let took = self.platform.now().since(began);
            self.layers.heavy_at = Nanos(began.0 + HEAVY_SHARE * took);
            worked = true;
        }
        Ok(worked)
    }

    fn called(&mut self, id: ConnectionId) {
        if let Some(layered) = self.layers.get(id) {
            layered.in_line = false;
        }
    }

    /// Cuts a connection whose peer does not take what its layer answers.
    fn cut_stuck(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) {
            connection.departure = Departure::Layer(CloseReason::SlowConsumer);
        }
        self.cut(now, id)
    }

    /// Calls the layers whose deadlines have passed.
    pub(super) fn overdue_layers(&mut self, now: Nanos) -> io::Result<()> {
        if self.layers.due().is_none_or(|due| due > now) {
            return Ok(());
        }
        self.layers.due = None;
        self.layers.looked_at = now;
        for id in std::mem::take(&mut self.layers.timed) {
            let Some(layered) = self.layers.get(id) else { continue };
            layered.timed = false;
            match layered.deadline() {
                _ if layered.stuck_at.is_some_and(|at| at <= now) => self.cut_stuck(now, id)?,
                Some(deadline) if deadline <= now => self.go_on(now, id)?,
                _ => self.layers.note_deadline(id),
            }
        }
        Ok(())
    }
}
