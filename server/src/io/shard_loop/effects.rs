//! What the shard decided, done.

use super::super::connection::{Arrival, Ending, Receiving};
use super::ShardLoop;
use super::client_log::{is_traced, log_closed, log_incident, trace};
use super::recorded::decide;
use super::sends::{Line, SMALL_BYTES_MAX, send_steps};
use crate::io::gate::Deed;
use crate::io::platform::{Mesh, Offload, Platform, READY_MAX, Ring, WorkKind};
use crate::io::trace::Speaker;
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::Segment;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{Close, CloseReason, ConnectionId, Dialect, Event, Nanos, Receive};
use ringbolt_streams::Incident;
use std::io;

impl<P: Platform> ShardLoop<P> {
    pub(super) fn handle(&mut self, now: Nanos, event: Event<'_>) -> io::Result<()> {
        decide(&mut self.shard, &mut self.capture, now, event, &mut self.effects);
        self.apply(now)
    }

    /// Applies the effects in full and empties them.
    pub(super) fn apply(&mut self, now: Nanos) -> io::Result<()> {
        for id in self.effects.send.drain(..) {
            let is_first = self.tempo.is_short()
                && self.connections.get(id).is_some_and(|connection| connection.is_answered(now));
            self.sends.line_up(if is_first { Line::First } else { Line::Small }, id);
        }
        self.links.append(&mut self.effects.mesh);
        self.drained |= std::mem::take(&mut self.effects.drained);
        if self.effects.is_empty() { Ok(()) } else { self.apply_rest(now) }
    }

    /// Effects that come once in many messages, if at all.
    #[cold]
    fn apply_rest(&mut self, now: Nanos) -> io::Result<()> {
        self.effects.incidents.iter().for_each(|incident| log_incident(&self.shard, incident));
        for place in 0..self.effects.receive.len() {
            match self.effects.receive[place] {
                (id, Receive::Pause) => self.pause(id)?,
                (id, Receive::Resume) => self.resume(id)?,
            }
        }
        for place in 0..self.effects.close.len() {
            let (id, close, reason) = self.effects.close[place];
            log_closed(&self.shard, id, reason);
            if reason == CloseReason::Authorization
                && !self.shard.is_dismissed(id)
                && let Some(pass) = self.strangers.passes.get(&id)
            {
                self.strangers.gate.count(pass.address, Deed::Failure, now);
            }
            match close {
                Close::Flush => self.flush_then_close(now, id, reason)?,
                Close::Now => self.cut(now, id)?,
            }
        }
        self.forgotten.extend(self.effects.forgotten.iter().map(|id| Slot(id.slot)));
        for notice in self.effects.notices.drain(..) {
            let is_dropped = self.post.send(notice);
            self.shard.counters_mut().add(Counter::SystemRequestsDropped, is_dropped.into());
        }
        self.serve_streams()?;
        self.take_proofs(now);
        self.effects.clear();
        Ok(())
    }

    fn serve_streams(&mut self) -> io::Result<()> {
        for (incident, words) in self.effects.stream_lines.drain(..) {
            match incident {
                Incident::Disk => tracing::error!("Streams: {words}"),
                Incident::Refused | Incident::Clock => tracing::warn!("Streams: {words}"),
            }
        }
        for (ticket, answer) in self.effects.stream_answers.drain(..) {
            self.awaited.answer(ticket, answer);
        }
        self.awaited.disk += self.effects.disk.len();
        self.effects.disk.drain(..).try_for_each(|operation| self.ring.begin_disk(operation))
    }

    /// Takes the proofs that the shard wants checked.
    fn take_proofs(&mut self, now: Nanos) {
        if self.effects.verify.is_empty() {
            return;
        }
        for (id, verification) in self.effects.verify.drain(..) {
            let kind = WorkKind::of(&verification);
            let peer = self.shard.peer(id).map(|peer| peer.ip());
            let proofs = &mut self.proofs[kind as usize];
            if let Some(given_up) = proofs.add(peer, (id, verification), self.proofs_waiting_max) {
                self.shard.counters_mut().add(kind.refused(), 1);
                self.unproven.push(given_up);
            }
        }
        self.hand_proofs_over(now);
    }

    /// Has the next ones checked, if there is room for them.
    pub(super) fn hand_proofs_over(&mut self, now: Nanos) {
        for kind in WorkKind::ALL {
            let proofs = &mut self.proofs[kind as usize];
            while !proofs.is_empty()
                && self.offload.waiting(kind) < READY_MAX
                && let Some((id, verification)) =
                    proofs.next((kind == WorkKind::PasswordHash).then(|| self.offload.hash_threads()))
            {
                // Who gets no guess any more, or has gone, would only keep others waiting.
                if self.strangers.barred(now, id, &self.shard).is_some() {
                    self.unproven.push(id);
                } else if self.connections.get(id).is_some_and(|connection| connection.is_open()) {
                    self.offload.ask(id, verification);
                    continue;
                }
                proofs.done(id);
            }
        }
    }

    pub(super) fn send_links(&mut self, now: Nanos) -> io::Result<()> {
        for shard in std::mem::take(&mut self.links) {
            let mut sent = self.mesh.send_stuck(shard);
            while self.mesh.has_room(shard) {
                let batch = self.shard.take_batch(shard);
                if let Some(recorder) = &mut self.capture {
                    recorder.batch(now, shard, batch.as_ref());
                }
                let Some(batch) = batch else { break };
                self.mesh.send(shard, batch);
                sent = true;
            }
            if sent && self.mesh.wake(shard) {
                self.shard.counters_mut().add(Counter::Doorbells, 1);
            }
            if sent || self.mesh.has_room(shard) {
                self.handle(now, Event::MeshRoom(shard))?;
            }
            if !self.mesh.has_room(shard) && !self.links.contains(&shard) {
                // Full: tried again next turn, and before this shard sleeps it asks to be told of room.
                self.links.push(shard);
            }
        }
        Ok(())
    }

    pub(super) fn send_outboxes(&mut self, now: Nanos) -> io::Result<()> {
        if !self.sends.is_empty() {
            self.send_from(now, Line::First, 0)?;
            let taken = self.send_from(now, Line::Small, 0)?;
            self.send_from(now, Line::Large, taken)?;
        }
        self.sends.continued = 0;
        Ok(())
    }

    /// Sends to those of a line as far as its steps go, less those taken before. Returns what it took.
    #[inline]
    fn send_from(&mut self, now: Nanos, line: Line, taken_before: i64) -> io::Result<i64> {
        let length = self.tempo.length;
        let (steps, mut taken) = (self.sends.steps(line, taken_before, length), 0);
        self.layers.spent_nanos = 0;
        while taken < steps
            && !self.layers.are_spent()
            && let Some(id) = self.sends.next(line)
        {
            if line != Line::Large && self.tempo.is_short() && self.is_large(id) {
                self.sends.line_up(Line::Large, id);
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

    /// Begins the next send of a connection. Returns its bytes.
    #[inline]
    fn send_outbox(&mut self, now: Nanos, id: ConnectionId) -> io::Result<usize> {
        let Some(connection) = self.connections.get(id) else { return Ok(0) };
        if connection.sending
            || matches!(connection.ending, Ending::ShutDown | Ending::Forgetting | Ending::Closing)
        {
            return Ok(0);
        }
        if connection.layered {
            return self.send_layered(now, id);
        }
        let bytes = self.shard.take_segments(now, id, &mut self.segments);
        if let Some(recorder) = &mut self.capture {
            recorder.taken(now, id, &self.segments);
        }
        if bytes == 0 {
            // What was to be sent may have expired, and its client waits for nothing else.
            self.advance_ending(now, Slot(id.slot))?;
            return Ok(0);
        }
        connection.sending = true;
        if is_traced() && connection.listening.dialect == Dialect::Nats {
            for segment in &self.segments {
                trace(&mut self.traces, &self.shard, id, Speaker::Server, segment.bytes());
            }
        }
        let mut chunks = self.idle_chunks.pop().unwrap_or_default();
        chunks.extend(self.segments.drain(..).map(|segment| match segment {
            Segment::Copied(bytes) => Chunk::Owned(bytes),
            Segment::Common(common) => Chunk::Shared(common.bytes().clone()),
            Segment::Shared(bytes) => Chunk::Shared(bytes),
        }));
        self.shard.counters_mut().add(Counter::BytesOut, bytes as u64);
        self.ring.send(Slot(id.slot), chunks)?;
        Ok(bytes)
    }

    fn resume(&mut self, id: ConnectionId) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.wanted = true;
        if connection.layered {
            self.layers.resume(id);
        }
        if connection.layered || connection.arrival == Arrival::Unadmitted {
            // What had waited, or was being verified, may have admitted it.
            self.note_admission(id);
        }
        self.arm(Slot(id.slot))
    }

    fn pause(&mut self, id: ConnectionId) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        connection.wanted = false;
        if matches!(connection.receiving, Receiving::Armed | Receiving::Rationed | Receiving::Once)
            && connection.is_open()
        {
            connection.receiving = Receiving::Cancelling;
            self.ring.cancel_receive(Slot(id.slot))?;
        }
        Ok(())
    }
}
