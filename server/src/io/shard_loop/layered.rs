//! Connections that have a layer between their sockets and the shard.

use super::super::layer::{Next, Unpacked};
use super::ShardLoop;
use super::client_log::{is_traced, log_seldom, trace};
use super::sends::Line;
use crate::audit;
use crate::io::handshakes::Handshakes;
use crate::io::platform::{Platform, Ring};
use crate::io::trace::Speaker;
use ringbolt_ring::{Chunk, Slot, Wait};
use ringbolt_shard::metrics::Counter;
use ringbolt_shard::{CloseReason, ConnectionId, Departure, Dialect, Event, Nanos};
use serde_json::json;
use smallvec::SmallVec;
use std::io;
use std::net::SocketAddr;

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
        from: usize,
    ) -> io::Result<()> {
        let began = self.platform.now();
        let next = self.layers.receive(now, id, &mut self.ring.bytes_mut(&mut buffer)[from..]);
        self.layers.spend_on(id, self.ring.bytes(&buffer).len() - from, self.platform.now().since(began));
        self.give_back(buffer);
        if let Some(next) = next {
            return self.unpacked(now, id, next);
        }
        if self.connections.get(id).is_some_and(|connection| connection.held || connection.filled_buffer) {
            self.end_multishot(Slot(id.slot))?;
        }
        self.hold(id, true)?;
        self.weigh(now, id, 0)
    }

    /// A layer goes on without its peer.
    fn go_on(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        if !self.is_open(id) {
            return Ok(());
        }
        let began = self.platform.now();
        let next = self.layers.go_on(now, id);
        self.layers.spend_on(id, usize::MAX, self.platform.now().since(began));
        next.map_or(Ok(()), |next| self.unpacked(now, id, next))
    }

    fn is_open(&mut self, id: ConnectionId) -> bool {
        self.connections.get(id).is_some_and(|connection| connection.is_open())
    }

    /// Counts what a connection holds, and cuts the idlest holders while all hold too much.
    fn weigh(&mut self, now: Nanos, id: ConnectionId, made_bytes: usize) -> io::Result<()> {
        self.layers.weigh(now, id, made_bytes);
        while let Some(idlest) = self.layers.shed(now) {
            self.cut_for(now, idlest, CloseReason::Memory)?;
        }
        Ok(())
    }

    /// Does what a layer wants done.
    fn unpacked(&mut self, now: Nanos, id: ConnectionId, next: Next) -> io::Result<()> {
        let mut unpacked = std::mem::take(&mut self.layers.unpacked);
        if let Some(fault) = unpacked.fault.take() {
            self.log_fault(now, id, &fault);
        }
        if !unpacked.hops.is_empty() && !self.pass_gate_again(now, id, &mut unpacked)? {
            return Ok(());
        }
        let Some((layered, connection)) = self.layers.get(id).zip(self.connections.get(id)) else {
            return Ok(());
        };
        // Neither new users nor another thread may let it in under old terms of TLS.
        if (!layered.admitted || unpacked.secured.is_some()) && layered.layer.is_revoked() {
            return self.cut_for(now, id, CloseReason::Authorization);
        }
        let is_open = layered.layer.is_open();
        let was_open = std::mem::replace(&mut layered.was_open, is_open);
        layered.behind = matches!(next, Next::Turn | Next::HeavyTurn);
        layered.is_heavy = next == Next::HeavyTurn;
        layered.packed.append(&mut unpacked.answer);
        layered.secured = unpacked.secured.take().or(layered.secured.take());
        let (answers, secured) = (layered.packed.len(), layered.secured.take_if(|_| is_open));
        let dialect = unpacked.dialect.take().unwrap_or(connection.listening.dialect);
        connection.listening.dialect = dialect;
        let is_stranger = !layered.admitted;
        if is_open && !connection.announced {
            let peer = layered.peer.take().map(|peer| *peer);
            self.announce(now, Slot(id.slot), peer)?;
        }
        self.layers.note_deadline(id);
        if let Some(secured) = secured {
            self.handle(now, Event::Secured(id, &secured))?;
        }
        if answers > 0 || is_open && !was_open {
            // What the shard announced before it could be packed was not taken.
            self.sends.line_up(Line::Small, id);
        }
        let made_bytes = unpacked.plain.len();
        if made_bytes > 0 {
            if is_traced() && dialect == Dialect::Nats {
                trace(&mut self.traces, &self.shard, id, Speaker::Client, &unpacked.plain);
            }
            self.handle(now, Event::Bytes(id, &unpacked.plain))?;
            unpacked.plain.clear();
        }
        if is_stranger {
            self.note_admission(id);
        }
        self.layers.unpacked = unpacked;
        if answers > ANSWERS_BYTES_MAX {
            return self.cut_for(now, id, CloseReason::SlowConsumer);
        }
        self.wait_for(now, id, next)?;
        self.weigh(now, id, made_bytes)
    }

    /// If its peer is a proxy, a connection is from now on that of the client it names. Returns whether it
    /// stays.
    #[cold]
    fn pass_gate_again(&mut self, now: Nanos, id: ConnectionId, unpacked: &mut Unpacked) -> io::Result<bool> {
        let hops = std::mem::take(&mut unpacked.hops);
        let Some(peer) = self.layers.get(id).and_then(|layered| layered.peer.as_deref_mut()) else {
            return Ok(true);
        };
        let Some(client) = self.strangers.gate.client_of(peer.ip(), &hops) else { return Ok(true) };
        *peer = SocketAddr::new(client, peer.port());
        self.pass_gate(now, id, client)
    }

    fn wait_for(&mut self, now: Nanos, id: ConnectionId, next: Next) -> io::Result<()> {
        match next {
            Next::Peer if !self.layers.get(id).is_some_and(|layered| layered.has_more()) => {
                self.hold(id, false)
            }
            Next::Peer | Next::Turn | Next::HeavyTurn => {
                self.layers.line_up(id);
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

    /// Begins no receive while a layer has enough to do. One that is armed is ended only if it brings more.
    fn hold(&mut self, id: ConnectionId, held: bool) -> io::Result<()> {
        let Some(connection) = self.connections.get(id) else { return Ok(()) };
        if std::mem::replace(&mut connection.held, held) && !held { self.arm(Slot(id.slot)) } else { Ok(()) }
    }

    /// The peer has ended within its layer. What it said before is handled first.
    fn peer_ended(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        let has_more = self.shard.has_more_of(id);
        let Some(layered) = self.layers.get(id) else { return Ok(()) };
        layered.ended = has_more;
        if has_more { self.hold(id, true) } else { self.leave(now, id, CloseReason::Client) }
    }

    /// Ends a connection with its layer's last words. The shard sends it nothing new from here on.
    pub(super) fn leave(&mut self, now: Nanos, id: ConnectionId, reason: CloseReason) -> io::Result<()> {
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
            self.sends.line_up(Line::Small, id);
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
            let began = self.platform.now();
            self.pack(id);
            self.layers.spent_nanos += self.platform.now().since(began);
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
        if let Some(layered) = self.layers.get(id).filter(|_| bytes > 0) {
            (layered.taken, layered.owes) = (std::mem::take(&mut self.segments).into(), true);
        }
    }

    /// Packs the next of what was taken.
    fn pack(&mut self, id: ConnectionId) {
        let (pack_bytes, turns) = (self.layers.pack_bytes(), self.layers.turns);
        let Some(layered) = self.layers.for_packing(id) else { return };
        let mut parts = SmallVec::<[&[u8]; 16]>::new();
        let (mut left, mut skip, mut whole) =
            (pack_bytes.min(turns.of(layered.layer.pack_bytes_max())), layered.begun_bytes as usize, 0);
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
        layered.begun_bytes = skip as u32;
        for segment in layered.taken.drain(..whole) {
            self.shard.recycle(segment);
        }
        if layered.taken.is_empty() {
            // An idle connection keeps no list: the next take has it.
            self.segments = std::mem::take(&mut layered.taken).into();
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
            self.sends.line_up(Line::Small, id);
        }
        match (is_part, is_last) {
            (true, _) => self.handle(now, Event::SentPart(id)),
            (false, true) => self.handle(now, Event::Sent(id)),
            (false, false) => Ok(()),
        }
    }

    /// Layers that wait for a turn have one, as far as time goes. Returns whether there were some.
    pub(super) fn layers_go_on(&mut self, now: Nanos) -> io::Result<bool> {
        let steps = self.layers.handshakes.as_mut().map(Handshakes::take_back).unwrap_or_default();
        let mut worked = !steps.is_empty() || !self.layers.further.is_empty();
        for step in steps {
            let is_open = self.is_open(step.id);
            let Some(layered) = self.layers.get(step.id).filter(|_| is_open) else { continue };
            (layered.layer, layered.in_line) = (step.layer, false);
            let own = std::mem::replace(&mut self.layers.unpacked, step.unpacked);
            self.unpacked(now, step.id, step.next)?;
            self.layers.unpacked = own;
        }
        for _ in 0..self.layers.further.len() {
            let Some(id) = self.layers.further.pop_front() else { break };
            self.take_turn(now, id)?;
            if self.layers.are_spent() {
                break;
            }
        }
        while let Some(id) = self.layers.next_stranger() {
            self.take_turn(now, id)?;
            worked = true;
        }
        Ok(worked)
    }

    fn take_turn(&mut self, now: Nanos, id: ConnectionId) -> io::Result<()> {
        self.called(id);
        // A deadline may have brought it to a heavy step while it stood in another line.
        if self.layers.get(id).is_some_and(|layered| layered.is_heavy) {
            self.layers.line_up(id);
            return Ok(());
        }
        // Whom the shard holds back is lined up again when it is resumed.
        if self.connections.get(id).is_some_and(|connection| connection.wanted) {
            self.go_on(now, id)
        } else {
            Ok(())
        }
    }

    /// Hands heavy steps to the threads for them, or takes one if the shard is idle or owes them their share.
    /// Returns whether it did.
    #[cold]
    pub(super) fn heavy_step(&mut self, now: Nanos, idle: bool) -> io::Result<bool> {
        let has_time = idle || now >= self.layers.heavy_at;
        while self.layers.handshakes.as_ref().map_or(has_time, Handshakes::has_room)
            && let Some(id) = self.layers.next_heavy()
        {
            if !self.is_open(id) {
                continue;
            }
            if self.layers.handshakes.is_some() {
                self.layers.hand_over(now, id);
                continue;
            }
            // What is ready leaves first: nothing waits for two such steps.
            self.send_links(now)?;
            self.send_outboxes(now)?;
            self.fit_window();
            self.ring.turn(Wait::Poll)?;
            self.called(id);
            let began = self.platform.now();
            self.go_on(now, id)?;
            self.layers.heavy_at = Nanos(began.0 + HEAVY_SHARE * self.platform.now().since(began));
            return Ok(true);
        }
        Ok(false)
    }

    fn called(&mut self, id: ConnectionId) {
        if let Some(layered) = self.layers.get(id) {
            layered.in_line = false;
        }
    }

    /// Cuts the next of those whose certificates hold no more: what is queued for them is not theirs any
    /// more.
    pub(super) fn close_revoked(&mut self, now: Nanos) -> io::Result<()> {
        self.layers.revoked().into_iter().try_for_each(|id| self.cut_for(now, id, CloseReason::Authorization))
    }

    fn cut_for(&mut self, now: Nanos, id: ConnectionId, reason: CloseReason) -> io::Result<()> {
        if let Some(connection) = self.connections.get(id).filter(|connection| connection.is_open()) {
            connection.departure = Departure::Layer(reason);
            self.log_fault(now, id, reason.name());
        }
        self.cut(now, id)
    }

    fn log_fault(&mut self, now: Nanos, id: ConnectionId, fault: &str) {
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
        self.post.post.audit(|| audit::Event::by(address, "transport.failed", json!({ "why": fault })));
        log_seldom(&mut self.layer_faults, now, format_args!("{who} - {fault}"));
    }

    /// Calls the layers whose deadlines have passed.
    #[cold]
    pub(super) fn overdue_layers(&mut self, now: Nanos) -> io::Result<()> {
        self.layers.due = None;
        self.layers.looked_at = now;
        for id in std::mem::take(&mut self.layers.timed) {
            let Some(layered) = self.layers.get(id) else { continue };
            layered.timed = false;
            match layered.deadline() {
                _ if layered.stuck_at.is_some_and(|at| at <= now) => {
                    self.cut_for(now, id, CloseReason::SlowConsumer)?;
                }
                Some(deadline) if deadline <= now => self.go_on(now, id)?,
                _ => self.layers.note_deadline(id),
            }
        }
        Ok(())
    }
}
