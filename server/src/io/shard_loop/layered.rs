//! Moves bytes through the TLS, WebSocket and compression layers of connections.

use super::ShardLoop;
use super::state::client_log::is_traced;
use super::state::send_queues::SendClass;
use crate::audit;
use crate::io::platform::{Buffer, Platform, Ring, Transport};
use crate::io::telemetry::trace::Direction;
use crate::io::transport::layer::{Next, Unpacked};
use ringbolt_ring::{Slot, Wait};
use ringbolt_shard::cluster::LinkOpening;
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Event, Nanos};
use serde_json::json;
use smallvec::SmallVec;
use std::io;
use std::net::SocketAddr;

/// The limit on a layer's own replies that the peer has not read.
const ANSWERS_BYTES_MAX: usize = 64 << 10;

impl<P: Platform> ShardLoop<P> {
    /// Passes received bytes to a connection's layer, or queues them.
    pub(super) fn unpack(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        mut buffer: Buffer<P>,
        from: usize,
    ) -> io::Result<()> {
        let began = self.platform.now();
        let next = self.layers.receive(now, id, &mut self.ring.bytes_mut(&mut buffer)[from..]);
        self.layers.spend_on(id, self.ring.bytes(&buffer).len() - from, self.platform.now().since(began));
        self.recycle_buffer(buffer);
        if let Some(next) = next {
            return self.unpacked(now, id, next);
        }
        if self
            .connections
            .get(id)
            .is_some_and(|connection| connection.layer_busy || connection.filled_buffer)
        {
            self.end_multishot(Slot(id.slot))?;
        }
        self.set_layer_busy(id, true)?;
        self.account_memory(now, id, 0)
    }

    /// Runs a layer without new input from its socket.
    fn poll_layer(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if !self.is_open(id) {
            return Ok(());
        }
        let began = self.platform.now();
        let next = self.layers.poll_layer(now, id);
        self.layers.spend_on(id, usize::MAX, self.platform.now().since(began));
        next.map_or(Ok(()), |next| self.unpacked(now, id, next))
    }

    fn is_open(&mut self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|connection| connection.is_open())
    }

    /// Updates a connection's buffer usage, and disconnects the least active ones while the total is over the
    /// limit.
    fn account_memory(&mut self, now: Nanos, id: ConnectionId, output_bytes: usize) -> io::Result<()> {
        self.layers.account_memory(now, id, output_bytes);
        while let Some(idlest) = self.layers.evict(now) {
            self.disconnect_with(now, idlest, CloseReason::Memory)?;
        }
        Ok(())
    }

    /// Acts on a layer's output and on the state it returned.
    fn unpacked(&mut self, now: Nanos, id: ConnectionId, next: Next) -> io::Result<()> {
        let mut unpacked = self.layers.swap_unpacked(Unpacked::default());
        if let Some(fault) = unpacked.fault.take() {
            self.log_layer_error(now, id, &fault);
        }
        if !unpacked.hops.is_empty() && !self.apply_forwarded_for(now, id, &mut unpacked)? {
            return Ok(());
        }
        let is_leaf = std::mem::take(&mut unpacked.is_leaf);
        if is_leaf && !self.accept_websocket_leaf(now, id)? {
            return Ok(());
        }
        let Some((layered, connection)) = self.layers.get(id).zip(self.connections.get(id)) else {
            return Ok(());
        };
        // A handshake under the old TLS config must not lead to admission, whether a reload added the user or
        // a worker thread had the layer.
        if (!layered.admitted || unpacked.secured.is_some()) && layered.layer.is_revoked() {
            return self.disconnect_with(now, id, CloseReason::Authorization);
        }
        let is_open = layered.layer.is_open();
        let was_open = std::mem::replace(&mut layered.was_open, is_open);
        layered.behind = matches!(next, Next::Turn | Next::HeavyTurn);
        layered.needs_handshake = next == Next::HeavyTurn;
        layered.packed.append(&mut unpacked.answer);
        layered.secured = unpacked.secured.take().or(layered.secured.take());
        let (answers, secured) = (layered.packed.len(), layered.secured.take_if(|_| is_open));
        connection.kind.protocol = unpacked.protocol.take().unwrap_or(connection.kind.protocol);
        let is_nats = connection.speaks_nats();
        let is_unadmitted = !layered.admitted;
        if is_open && !connection.announced {
            let peer = layered.peer.take().map(|peer| *peer);
            self.links.opening = is_leaf.then_some(LinkOpening::AcceptedLeaf);
            self.announce(now, Slot(id.slot), peer)?;
        }
        self.layers.note_deadline(id);
        if let Some(secured) = secured {
            self.handle(now, Event::Secured(id, &secured))?;
        }
        if answers > 0 || is_open && !was_open {
            // Output that was queued before the layer opened is still in the outbox.
            self.sends.enqueue(SendClass::Small, id);
        }
        let output_bytes = unpacked.plain.len();
        if output_bytes > 0 {
            if is_traced() && is_nats {
                self.log.trace(&self.shard, id, Direction::Client, &unpacked.plain);
            }
            self.handle(now, Event::Bytes(id, &unpacked.plain))?;
            unpacked.plain.clear();
        }
        if is_unadmitted {
            self.note_admission(id);
        }
        self.layers.swap_unpacked(unpacked);
        if answers > ANSWERS_BYTES_MAX {
            return self.disconnect_with(now, id, CloseReason::SlowConsumer);
        }
        self.wait_for(now, id, next)?;
        self.account_memory(now, id, output_bytes)
    }

    /// If the peer is a trusted proxy, assigns the connection to the forwarded client address. Returns
    /// whether it stays open.
    #[cold]
    fn apply_forwarded_for(
        &mut self,
        now: Nanos,
        id: ConnectionId,
        unpacked: &mut Unpacked,
    ) -> io::Result<bool> {
        let hops = std::mem::take(&mut unpacked.hops);
        let Some(peer) = self.layers.get(id).and_then(|layered| layered.peer.as_deref_mut()) else {
            return Ok(true);
        };
        let Some(client) = self.admission.limiter().client_of(peer.ip(), &hops) else { return Ok(true) };
        *peer = SocketAddr::new(client, peer.port());
        self.acquire_permit(now, id, client, None)
    }

    /// Moves a connection under the limits of the leaf listener. Returns whether it stays open.
    #[cold]
    fn accept_websocket_leaf(&mut self, now: Nanos, id: ConnectionId) -> io::Result<bool> {
        let Some(limiter) =
            self.listeners.leaf_limiter().filter(|_| self.links.settings.accepts_websocket_leaves)
        else {
            let error = "leaf node refused: over WebSocket it would skip a certificate or password check";
            self.log_layer_error(now, id, error);
            return self.disconnect(now, id).map(|()| false);
        };
        let peer = self.layers.get(id).and_then(|layered| layered.peer.as_deref().copied());
        peer.map_or(Ok(true), |peer| self.acquire_permit(now, id, peer.ip(), Some(&limiter)))
    }

    fn wait_for(&mut self, now: Nanos, id: ConnectionId, next: Next) -> io::Result<()> {
        match next {
            Next::Peer if !self.layers.get(id).is_some_and(|layered| layered.has_more()) => {
                self.set_layer_busy(id, false)
            }
            Next::Peer | Next::Turn | Next::HeavyTurn => {
                self.layers.enqueue(id);
                self.set_layer_busy(id, true)
            }
            Next::End => self.peer_ended(now, id),
            Next::Failure(reason) => {
                self.shard.counters_mut().add(Counter::TlsFailures, u64::from(reason == CloseReason::Tls));
                if let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) {
                    connection.departure = Departure::Layer(reason);
                }
                if let Some(layered) = self.layers.get(id) {
                    layered.skips_outbox = true;
                }
                self.leave(now, id, reason)
            }
        }
    }

    /// No receive is started while the layer is busy. An armed one is cancelled only if it delivers more.
    fn set_layer_busy(&mut self, id: ConnectionId, layer_busy: bool) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if std::mem::replace(&mut connection.layer_busy, layer_busy) && !layer_busy {
            self.arm(Slot(id.slot))
        } else {
            Ok(())
        }
    }

    /// Handles a close within the layer's protocol. Earlier input is processed first.
    fn peer_ended(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        let has_more = self.shard.has_more_of(id);
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        layered.ended = has_more;
        if has_more { self.set_layer_busy(id, true) } else { self.leave(now, id, CloseReason::Client) }
    }

    /// Flushes and closes a connection, including its layer's closing message. The core queues no new output
    /// for it.
    pub(super) fn leave(&mut self, now: Nanos, id: ConnectionId, reason: CloseReason) -> io::Result<()> {
        // Deferred input from before the failure is processed until the socket closes.
        if self.shard.is_open(id) && !self.shard.has_more_of(id) {
            self.handle(now, Event::Left(id, reason))?;
        }
        self.flush_then_close(now, id, reason)
    }

    /// Advances the flush of a closing layered connection. Returns whether everything was sent.
    pub(super) fn is_layer_flushed(&mut self, id: ConnectionId) -> bool {
        let is_flushed = self.shard.is_flushed(id);
        let Some(layered) = self.layers.get(id) else { return is_flushed };
        if !layered.skips_outbox && !is_flushed {
            return false;
        }
        if !std::mem::replace(&mut layered.closed, true) {
            layered.layer.close(layered.reason, &mut layered.packed);
        }
        let is_flushed = layered.packed.is_empty();
        if !is_flushed {
            self.sends.enqueue(SendClass::Small, id);
        }
        is_flushed
    }

    /// Starts a layered connection's next send and returns its size.
    pub(super) fn send_layered(&mut self, now: Nanos, id: ConnectionId) -> io::Result<usize> {
        let Some(layered) = self.layers.get(id) else { return Ok(0) };
        if layered.layer.is_open() && !layered.skips_outbox && !layered.closed {
            if layered.taken.is_empty() {
                self.take_for_layer(now, id);
            }
            let began = self.platform.now();
            self.pack(id);
            self.layers.spend(self.platform.now().since(began));
        }
        let Some(layered) = self.layers.get(id) else { return Ok(0) };
        let packed = std::mem::take(&mut layered.packed);
        if packed.is_empty() {
            self.advance_close(now, Slot(id.slot))?;
            return Ok(0);
        }
        if !layered.has_core_bytes {
            layered.send_deadline = Some(Nanos(now.0 + self.shard.send_stall_nanos_max()));
            self.layers.note_deadline(id);
        }
        if let Some(connection) = self.connections.get(id) {
            connection.sending = true;
        }
        let bytes = packed.len();

        let mut chunks = self.sends.take_chunks();
        chunks.push(self.layers.lend(packed));
        self.ring.send(Slot(id.slot), chunks)?;
        Ok(bytes)
    }

    fn take_for_layer(&mut self, now: Nanos, id: ConnectionId) {
        let bytes = self.shard.take_segments(now, id, self.sends.segments());
        if let Some(recorder) = &mut self.capture {
            recorder.taken(now, id, self.sends.segments());
        }
        let is_nats = self.connections.get(id).is_some_and(|connection| connection.speaks_nats());
        if is_traced() && is_nats {
            for segment in self.sends.segments() {
                self.log.trace(&self.shard, id, Direction::Server, segment.bytes());
            }
        }
        self.shard.counters_mut().add(Counter::BytesOut, bytes as u64);
        if let Some(layered) = self.layers.get(id).filter(|_| bytes > 0) {
            (layered.taken, layered.has_core_bytes) = (std::mem::take(self.sends.segments()).into(), true);
        }
    }

    /// Packs the next part of the segments taken from the outbox.
    fn pack(&mut self, id: ConnectionId) {
        let (pack_bytes, turns) = (self.layers.pack_bytes(), self.turn_mode.length());
        let Some(layered) = self.layers.for_packing(id) else { return };
        let mut parts = SmallVec::<[&[u8]; 16]>::new();
        let (mut left, mut skip, mut whole) =
            (pack_bytes.min(turns.of(layered.layer.pack_bytes_max())), layered.taken_offset as usize, 0);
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
        layered.taken_offset = skip as u32;
        for segment in layered.taken.drain(..whole) {
            self.shard.recycle(segment);
        }
        if layered.taken.is_empty() {
            // Reuse the list, so that an idle connection holds no allocation.
            *self.sends.segments() = std::mem::take(&mut layered.taken).into();
        }
        self.layers.note_deadline(id);
    }

    /// Handles a completed send of a layered connection.
    pub(super) fn sent_layered(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        layered.send_deadline = None;
        let is_part = !layered.taken.is_empty();
        let is_last = !is_part && std::mem::take(&mut layered.has_core_bytes);
        if is_part || !is_last || !layered.packed.is_empty() {
            // Output queued while only a layer's reply was in flight is still in the outbox.
            self.sends.enqueue(SendClass::Small, id);
        }
        match (is_part, is_last) {
            (true, _) => self.handle(now, Event::SentPart(id)),
            (false, true) => self.handle(now, Event::Sent(id)),
            (false, false) => Ok(()),
        }
    }

    /// Collects finished handshakes and runs queued layers within the time budget. Returns whether there were
    /// any.
    pub(super) fn poll_layers(&mut self, now: Nanos) -> io::Result<bool> {
        let steps = self.layers.finished_handshakes();
        let mut worked = !steps.is_empty() || self.layers.admitted_waiting() > 0;
        for step in steps {
            let is_open = self.is_open(step.id);
            let Some(layered) = self.layers.get(step.id).filter(|_| is_open) else { continue };
            (layered.layer, layered.is_queued) = (step.layer, false);
            let own = self.layers.swap_unpacked(step.unpacked);
            self.unpacked(now, step.id, step.next)?;
            self.layers.swap_unpacked(own);
        }
        for _ in 0..self.layers.admitted_waiting() {
            let Some(id) = self.layers.next_admitted() else { break };
            self.poll_queued(now, id)?;
            if self.layers.are_over_budget() {
                break;
            }
        }
        while let Some(id) = self.layers.next_unadmitted() {
            self.poll_queued(now, id)?;
            worked = true;
        }
        Ok(worked)
    }

    fn poll_queued(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        self.mark_dequeued(id);
        // A deadline may have led to a handshake step while the connection was in another queue.
        if self.layers.get(id).is_some_and(|layered| layered.needs_handshake) {
            self.layers.enqueue(id);
            return Ok(());
        }
        // A paused connection is queued again when it resumes.
        if self.connections.get(id).is_some_and(|connection| connection.wanted) {
            self.poll_layer(now, id)
        } else {
            Ok(())
        }
    }

    /// Submits handshake steps to the pool. Without a pool, runs one if the shard is idle or their share of
    /// time is due, and returns whether it did.
    #[cold]
    pub(super) fn handshake_step(&mut self, now: Nanos, idle: bool) -> io::Result<bool> {
        let has_time = idle || self.layers.is_handshake_due(now);
        while self.layers.workers().map_or(has_time, |workers| workers.has_capacity())
            && let Some(id) = self.layers.next_handshake()
        {
            if !self.is_open(id) {
                continue;
            }
            if self.layers.workers().is_some() {
                self.layers.submit(now, id);
                continue;
            }
            // Flush first, so that no output waits for two handshake steps.
            self.send_batches(now)?;
            self.send_outboxes(now)?;
            self.fit_window();
            self.ring.turn(Wait::Poll)?;
            self.mark_dequeued(id);
            let began = self.platform.now();
            self.poll_layer(now, id)?;
            self.layers.charge_handshake(began, self.platform.now());
            return Ok(true);
        }
        Ok(false)
    }

    fn mark_dequeued(&mut self, id: ConnectionId) {
        if let Some(layered) = self.layers.get(id) {
            layered.is_queued = false;
        }
    }

    /// Disconnects the next clients with revoked certificates. They are no longer entitled to their queued
    /// output.
    pub(super) fn close_revoked(&mut self, now: Nanos) -> io::Result<()> {
        self.layers
            .revoked()
            .into_iter()
            .try_for_each(|id| self.disconnect_with(now, id, CloseReason::Authorization))
    }

    fn disconnect_with(&mut self, now: Nanos, id: ConnectionId, reason: CloseReason) -> io::Result<()> {
        if let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) {
            connection.departure = Departure::Layer(reason);
            self.log_layer_error(now, id, reason.name());
        }
        self.disconnect(now, id)
    }

    fn log_layer_error(&mut self, now: Nanos, id: ConnectionId, fault: &str) {
        let peer = self
            .layers
            .get(id)
            .and_then(|layered| layered.peer.as_ref())
            .map(|peer| (peer.ip(), peer.to_string()));
        let (address, who) = peer.unzip();
        let (address, who) = (
            address.or(self.shard.peer(id).map(|peer| peer.ip())),
            who.unwrap_or_else(|| self.shard.who(id)),
        );
        self.control
            .shared()
            .audit(|| audit::Event::by(address, "transport.failed", json!({ "why": fault })));
        self.log.layer_failed(now, &who, fault);
    }

    /// Calls the layers whose deadlines have passed.
    #[cold]
    pub(super) fn expire_layers(&mut self, now: Nanos) -> io::Result<()> {
        for id in self.layers.take_timed(now) {
            let Some(layered) = self.layers.get(id) else { continue };
            layered.timed = false;
            match layered.deadline() {
                _ if layered.send_deadline.is_some_and(|at| at <= now) => {
                    self.disconnect_with(now, id, CloseReason::SlowConsumer)?;
                }
                Some(deadline) if deadline <= now => self.poll_layer(now, id)?,
                _ => self.layers.note_deadline(id),
            }
        }
        Ok(())
    }
}
