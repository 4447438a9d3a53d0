//! The layers of a shard's connections, with their buffers, queues, time budgets and memory limit.

use super::turn_mode::SMALL_READ_BYTES_MAX;
use crate::io::transport::layer::{Layer, Next, Placeholder, Unpacked};
use crate::io::transport::tls::TlsAcceptors;
use crate::io::workers::handshake_pool::{HandshakePool, Step};
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::Segment;
use ringbolt_shard::{CloseReason, ConnectionId, Nanos, Tls, TlsInfo, TurnLength};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

/// Output buffers kept for reuse.
const IDLE_BUFFERS_MAX: usize = 64;
/// Bounds on the bytes packed at once, which occupy extra memory until they are sent.
const PACKED_AT_ONCE_MIN: usize = 4 << 10;
const PACKED_AT_ONCE_MAX: usize = 256 << 10;
/// A layer that yields this many bytes counts as making progress.
const PROGRESS_BYTES_MIN: usize = 1 << 10;
/// The time budget per turn for input, and again for each send queue. Small reads have an equal reserve, so
/// that requests do not wait behind bulk traffic.
const TURN_NANOS: usize = 250_000;
/// The part of that budget for unadmitted clients. Finishing a handshake uses most of it. A byte that
/// completes nothing uses little, so clients that trickle bytes cannot make other logins time out.
const UNADMITTED_NANOS: usize = 48_000;
/// The assumed cost of such a read outside its layer.
const READ_NANOS: u64 = 1_000;
/// Certificates rechecked per tick after a TLS reload.
const RECHECKED_AT_ONCE: usize = 1024;
/// A longer handshake queue is served newest first, because the oldest would time out anyway.
const HANDSHAKES_FIFO_MAX: usize = 64;
/// The minimum interval between scans of all deadlines.
const DEADLINE_SCAN_NANOS: u64 = 5_000_000;
/// A busy shard spends at most one part in this many of its time on handshakes.
const HANDSHAKE_TIME_DIVISOR: u64 = 4;

/// A connection's layer and its buffers.
#[derive(Debug)]
pub struct Layered {
    pub id: ConnectionId,
    pub layer: Box<dyn Layer>,
    /// Both are kept until they are passed to the core.
    pub peer: Option<Box<SocketAddr>>,
    pub secured: Option<Box<TlsInfo>>,
    backlog: Option<Box<Backlog>>,
    /// The layer has asked for another turn.
    pub behind: bool,
    /// That turn is for an expensive handshake step.
    pub needs_handshake: bool,
    /// The layer was notified that the client is admitted.
    pub admitted: bool,
    /// Bytes for the next send.
    pub packed: Vec<u8>,
    /// Outbox segments that are not packed yet, and the offset into the first.
    pub taken: VecDeque<Segment>,
    pub taken_offset: u32,
    /// The core expects a completion for the segments taken.
    pub has_core_bytes: bool,
    /// The send in flight began before the connection had a layer.
    pub follows_plain_send: bool,
    /// The deadline of a send that carries only the layer's own bytes. The core times the other sends.
    pub send_deadline: Option<Nanos>,
    /// How long the shard has stalled since the connection opened. The layer's clock excludes this time.
    stalled_millis: u32,
    /// The close reason, once the connection is closing.
    pub reason: CloseReason,
    /// The close does not wait for the outbox, because that cannot be packed or would not be read.
    pub skips_outbox: bool,
    /// The layer has written its closing message.
    pub closed: bool,
    /// The peer has closed, and its earlier input is still deferred.
    pub ended: bool,
    /// The last observed value of [`Layer::is_open`].
    pub was_open: bool,
    /// The buffered bytes as last counted, and when the layer last made progress.
    held_bytes: usize,
    held_since: Nanos,
    /// The part of `held_bytes` that was backlog.
    counted_backlog_bytes: u32,
    /// The connection is in a queue of [`Layers`], or a worker thread has its layer.
    pub is_queued: bool,
    pub timed: bool,
}

const _: () = assert!(size_of::<Layered>() <= 160, "most connections are idle");

/// Input received while the layer was busy or the time budget was spent. Never empty.
#[derive(Debug, Default)]
struct Backlog {
    reads: VecDeque<Box<[u8]>>,
    bytes: usize,
}

impl Layered {
    /// Whether any input is still to be unpacked.
    pub fn has_more(&self) -> bool {
        self.behind || self.backlog.is_some()
    }

    fn stalled_nanos(&self) -> u64 {
        u64::from(self.stalled_millis) * 1_000_000
    }

    fn layer_time(&self, now: Nanos) -> Nanos {
        Nanos(now.0 - self.stalled_nanos())
    }

    fn unpack(&mut self, now: Nanos, received: &mut [u8], into: &mut Unpacked) -> Next {
        let now = self.layer_time(now);
        // Input after the peer's close is ignored.
        if self.ended { Next::End } else { self.layer.unpack(now, received, into) }
    }

    /// The earlier of the layer's deadline and the send deadline.
    pub fn deadline(&self) -> Option<Nanos> {
        let deadline = self.layer.deadline().map(|at| Nanos(at.0.saturating_add(self.stalled_nanos())));
        deadline.into_iter().chain(self.send_deadline).min()
    }
}

/// The connections with partial or queued input, least active first.
#[derive(Debug, Default)]
struct BufferUsage {
    bytes: usize,
    backlog_bytes: usize,
    idlest: BTreeSet<(Nanos, ConnectionId)>,
}

impl BufferUsage {
    fn add(&mut self, layered: &Layered) {
        if layered.held_bytes > 0 {
            self.bytes += layered.held_bytes;
            self.backlog_bytes += layered.counted_backlog_bytes as usize;
            self.idlest.insert((layered.held_since, layered.id));
        }
    }

    fn remove(&mut self, layered: &Layered) {
        if layered.held_bytes > 0 {
            self.bytes -= layered.held_bytes;
            self.backlog_bytes -= layered.counted_backlog_bytes as usize;
            assert!(
                self.idlest.remove(&(layered.held_since, layered.id)),
                "the entry is unchanged since it was added"
            );
        }
    }
}

/// The layers of a shard's connections.
#[derive(Debug, Default)]
pub struct Layers {
    /// The memory limit: half for buffered input, half for packed output.
    bytes_max: usize,
    handshakes: Option<HandshakePool>,
    acceptors: TlsAcceptors,
    /// The TLS reload that certificates are being checked against, and the slot below which that is still to
    /// do.
    rechecked: (u64, usize),
    slots: Vec<Option<Box<Layered>>>,
    unpacked: Unpacked,
    idle_buffers: Vec<Vec<u8>>,
    idle_bytes: usize,
    /// Connections that wait for a turn: admitted, unadmitted, and those with a handshake step.
    admitted_queue: VecDeque<ConnectionId>,
    unadmitted: VecDeque<ConnectionId>,
    handshake_queue: VecDeque<ConnectionId>,
    /// When the next handshake step runs even if the shard is busy.
    next_handshake_at: Nanos,
    /// Connections with deadlines, and a lower bound on the earliest.
    timed: Vec<ConnectionId>,
    due: Option<Nanos>,
    /// When the deadlines were last scanned.
    scanned_at: Nanos,
    /// For unadmitted and for admitted connections.
    usage: [BufferUsage; 2],
    /// The bytes that can arrive before any receive can be stopped.
    burst_bytes: usize,
    /// Packed bytes in flight.
    packed_bytes: usize,
    /// Time that this turn has spent in layers.
    spent_nanos: u64,
    /// The part spent on small reads after the budget ran out.
    small_reads_nanos: u64,
    turns: TurnLength,
    /// The part spent on unadmitted connections.
    unadmitted_nanos: u64,
}

impl Layers {
    pub fn new(
        bytes_max: usize,
        burst_bytes: usize,
        acceptors: TlsAcceptors,
        handshakes: Option<HandshakePool>,
    ) -> Layers {
        Layers { bytes_max, burst_bytes, acceptors, handshakes, ..Layers::default() }
    }

    pub fn insert(&mut self, id: ConnectionId, layer: Box<dyn Layer>, peer: Option<SocketAddr>) {
        let index = id.slot as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        self.slots[index] = Some(Box::new(Layered {
            id,
            layer,
            peer: peer.map(Box::new),
            secured: None,
            backlog: None,
            behind: false,
            needs_handshake: false,
            admitted: false,
            packed: Vec::new(),
            taken: VecDeque::new(),
            taken_offset: 0,
            has_core_bytes: false,
            follows_plain_send: false,
            send_deadline: None,
            stalled_millis: 0,
            reason: CloseReason::Client,
            skips_outbox: false,
            closed: false,
            ended: false,
            held_bytes: 0,
            counted_backlog_bytes: 0,
            held_since: Nanos(0),
            was_open: false,
            is_queued: false,
            timed: false,
        }));
        self.note_deadline(id);
    }

    pub fn remove(&mut self, slot: Slot) {
        if let Some(layered) = self.slots.get_mut(slot.0 as usize).and_then(Option::take) {
            self.usage[usize::from(layered.admitted)].remove(&layered);
        }
    }

    #[inline]
    pub fn begin_turn(&mut self) {
        (self.spent_nanos, self.small_reads_nanos, self.unadmitted_nanos) = (0, 0, 0);
    }

    /// The next unadmitted connection that is still present, if the budget allows one.
    pub fn next_unadmitted(&mut self) -> Option<ConnectionId> {
        while self.has_time_for_unadmitted() {
            let id = self.unadmitted.pop_front()?;
            if self.get(id).is_some() {
                self.unadmitted_nanos += READ_NANOS;
                return Some(id);
            }
        }
        None
    }

    fn has_time_for_unadmitted(&self) -> bool {
        self.unadmitted_nanos < self.turns.of(UNADMITTED_NANOS) as u64
    }

    pub fn are_over_budget(&self) -> bool {
        self.spent_nanos >= self.turns.of(TURN_NANOS) as u64
    }

    /// Charges the time of one read to the budgets.
    pub fn spend_on(&mut self, id: ConnectionId, bytes: usize, nanos: u64) {
        self.unadmitted_nanos +=
            if self.get(id).is_some_and(|layered| !layered.admitted) { nanos } else { 0 };
        self.small_reads_nanos +=
            if self.are_over_budget() && bytes <= SMALL_READ_BYTES_MAX { nanos } else { 0 };
        self.spent_nanos += nanos;
    }

    /// Whether receives should be limited.
    pub fn are_low_on_memory(&self) -> bool {
        self.held_bytes() > self.bytes_max / 8
    }

    /// Input of admitted clients that is still to be unpacked.
    #[inline]
    pub fn backlog_bytes(&self) -> usize {
        self.usage[1].backlog_bytes
    }

    pub fn bytes(&self) -> usize {
        self.held_bytes() + self.packed_bytes
    }

    fn held_bytes(&self) -> usize {
        self.usage[0].bytes + self.usage[1].bytes
    }

    fn held_bytes_max(&self) -> usize {
        (self.bytes_max / 2).max(self.bytes_max / 8 + self.burst_bytes)
    }

    /// Records that the core has admitted a connection.
    pub fn admit(&mut self, id: ConnectionId) {
        let Some(layered) = self.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            return;
        };
        self.usage[usize::from(layered.admitted)].remove(layered);
        layered.admitted = true;
        layered.layer.admit();
        self.usage[1].add(layered);
    }

    /// Unpacks received bytes. Returns `None` if they were queued for a later turn.
    pub fn receive(&mut self, now: Nanos, id: ConnectionId, received: &mut [u8]) -> Option<Next> {
        // Saving time must not cause evictions. When memory is low, receive quotas bound the turn instead.
        // Small reads are queued regardless, since they take less memory than when unpacked.
        let has_no_time = match received.len() > SMALL_READ_BYTES_MAX {
            true => self.are_over_budget() && self.held_bytes() < self.held_bytes_max() / 4 * 3,
            false => self.small_reads_nanos >= self.turns.of(TURN_NANOS) as u64,
        };
        let serves_unadmitted = self.has_time_for_unadmitted();
        let layered = self.slots.get_mut(id.slot as usize)?.as_deref_mut()?;
        let waits = layered.has_more();
        if !waits && !has_no_time && (layered.admitted || serves_unadmitted) {
            self.unadmitted_nanos += if layered.admitted { 0 } else { READ_NANOS };
            return Some(layered.unpack(now, received, &mut self.unpacked));
        }
        let backlog = layered.backlog.get_or_insert_default();
        backlog.reads.push_back(Box::from(&*received));
        backlog.bytes += received.len();
        if !waits {
            self.enqueue(id);
        }
        None
    }

    /// Lets a layer continue with its own buffered input, or with the next queued read.
    pub fn poll_layer(&mut self, now: Nanos, id: ConnectionId) -> Option<Next> {
        let layered = self.slots.get_mut(id.slot as usize)?.as_deref_mut()?;
        let mut waited = Box::default();
        if let Some(mut backlog) = layered.backlog.take_if(|_| !layered.behind) {
            waited = backlog.reads.pop_front().expect("a backlog is never empty");
            backlog.bytes -= waited.len();
            layered.backlog = Some(backlog).filter(|backlog| !backlog.reads.is_empty());
        }
        Some(layered.unpack(now, &mut waited, &mut self.unpacked))
    }

    /// Recounts a connection's buffers after its layer has produced `output_bytes`.
    pub fn account_memory(&mut self, now: Nanos, id: ConnectionId, output_bytes: usize) {
        let Some(layered) = self.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            return;
        };
        let usage = &mut self.usage[usize::from(layered.admitted)];
        usage.remove(layered);
        if layered.held_bytes == 0 || output_bytes >= PROGRESS_BYTES_MIN {
            layered.held_since = now;
        }
        let backlog_bytes = layered.backlog.as_ref().map_or(0, |it| it.bytes);
        layered.held_bytes = layered.layer.held_bytes() + backlog_bytes;
        layered.counted_backlog_bytes = backlog_bytes.try_into().unwrap_or(u32::MAX);
        usage.add(layered);
    }

    /// If buffers are over the limit, frees those of the least active connection and returns it to be
    /// disconnected. Unadmitted connections are guaranteed an eighth, so that new clients can log in, and
    /// admitted ones the rest.
    pub fn evict(&mut self, now: Nanos) -> Option<ConnectionId> {
        let ([unadmitted, admitted], max) = (&self.usage, self.held_bytes_max());
        let group = if unadmitted.bytes > max / 8 { unadmitted } else { admitted };
        let &(_, id) = group.idlest.first().filter(|_| self.held_bytes() > max)?;
        let layered = self.get(id).expect("a counted connection has a layer");
        (layered.layer, layered.backlog) = (Box::new(Placeholder), None);
        self.account_memory(now, id, 0);
        Some(id)
    }

    /// Rechecks the next certificates after a TLS reload, and returns the connections that fail.
    pub fn revoked(&mut self) -> Vec<ConnectionId> {
        let reloads = self.acceptors.reloads();
        // Finish one pass before starting the next, because reloads can follow each other closely.
        if self.rechecked.1 == 0 && self.rechecked.0 != reloads {
            self.rechecked = (reloads, self.slots.len());
        }
        let below = self.rechecked.1;
        self.rechecked.1 = below.saturating_sub(RECHECKED_AT_ONCE);
        let next = self.slots[self.rechecked.1..below].iter().flatten();
        next.filter(|layered| layered.layer.is_revoked()).map(|layered| layered.id).collect()
    }

    /// How much to pack at once. It shrinks as output for slow peers accumulates.
    pub fn pack_bytes(&self) -> usize {
        let left = (self.bytes_max / 2).saturating_sub(self.packed_bytes + self.idle_bytes);
        (left / 8).clamp(PACKED_AT_ONCE_MIN, PACKED_AT_ONCE_MAX)
    }

    /// When the deadlines must be scanned next.
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.due.map(|due| due.max(Nanos(self.scanned_at.0 + DEADLINE_SCAN_NANOS)))
    }

    /// Extends every deadline by the time for which the shard was not running.
    pub fn extend_deadlines(&mut self, nanos: u64) {
        let millis = u32::try_from(nanos / 1_000_000).unwrap_or(u32::MAX);
        for layered in self.slots.iter_mut().flatten() {
            layered.stalled_millis = layered.stalled_millis.saturating_add(millis);
            layered.send_deadline = layered.send_deadline.map(|at| Nanos(at.0 + nanos));
        }
    }

    /// Registers a connection's deadline, which may be new.
    pub fn note_deadline(&mut self, id: ConnectionId) {
        let Some(layered) = self.get(id) else { return };
        let Some(deadline) = layered.deadline() else { return };
        if !std::mem::replace(&mut layered.timed, true) {
            self.timed.push(id);
        }
        self.due = Some(self.due.map_or(deadline, |due| due.min(deadline)));
    }

    /// Whether any queued layer can run now.
    pub fn have_backlog(&self) -> bool {
        let threads = self.handshakes.as_ref();
        !self.admitted_queue.is_empty()
            || !self.unadmitted.is_empty()
            || !self.handshake_queue.is_empty() && threads.is_none_or(HandshakePool::has_capacity)
            || threads.is_some_and(HandshakePool::is_ready)
    }

    #[inline]
    pub fn get(&mut self, id: ConnectionId) -> Option<&mut Layered> {
        self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|layered| layered.id == id)
    }

    /// Returns the connection with an output buffer, if it has segments to pack.
    pub fn for_packing(&mut self, id: ConnectionId) -> Option<&mut Layered> {
        let layered =
            self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|it| !it.taken.is_empty())?;
        if layered.packed.capacity() == 0 {
            layered.packed = self.idle_buffers.pop().unwrap_or_default();
            self.idle_bytes -= layered.packed.capacity();
        }
        Some(layered)
    }

    /// Recycles the buffers of a completed send.
    pub fn take_back(&mut self, chunks: &mut Vec<Chunk>) {
        for chunk in chunks.drain(..) {
            let Chunk::Owned(mut bytes) = chunk else { continue };
            self.packed_bytes -= bytes.capacity();
            let fits = self.idle_bytes + bytes.capacity() <= self.bytes_max / 8;
            if fits && self.idle_buffers.len() < IDLE_BUFFERS_MAX {
                self.idle_bytes += bytes.capacity();
                bytes.clear();
                self.idle_buffers.push(bytes);
            }
        }
    }

    /// The TLS requirement of the connection's listener.
    pub fn tls(&mut self, id: ConnectionId) -> Tls {
        self.get(id).map_or(Tls::None, |layered| layered.layer.tls())
    }

    /// The next connection with a handshake step, skipping closed ones.
    pub fn next_handshake(&mut self) -> Option<ConnectionId> {
        loop {
            // Connections that were never served time out at the front of the queue.
            while let Some(&first) = self.handshake_queue.front()
                && self.get(first).is_none()
            {
                self.handshake_queue.pop_front();
            }
            let is_long = self.handshake_queue.len() > HANDSHAKES_FIFO_MAX;
            let id =
                if is_long { self.handshake_queue.pop_back() } else { self.handshake_queue.pop_front() }?;
            if self.get(id).is_some() {
                return Some(id);
            }
        }
    }

    /// Moves a layer to the handshake pool for one step.
    pub fn submit(&mut self, now: Nanos, id: ConnectionId) {
        let layered = self.get(id).expect("a queued connection has a layer");
        let now = layered.layer_time(now);
        let layer = std::mem::replace(&mut layered.layer, Box::new(Placeholder));
        self.handshakes.as_mut().expect("the pool exists").submit(now, id, layer);
    }

    pub fn handshakes_waiting(&self) -> usize {
        self.handshake_queue.len()
    }

    /// Whether bytes from the outbox are in flight.
    pub fn has_core_bytes(&mut self, id: ConnectionId) -> bool {
        self.get(id).is_some_and(|layered| layered.has_core_bytes)
    }

    /// Records why a connection is closing.
    pub fn end(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(layered) = self.get(id) else { return };
        layered.reason = reason;
        // The outbox cannot be sent unless the layer is open.
        layered.skips_outbox |= !layered.layer.is_open();
    }

    /// Queues the pending input or close of a resumed connection. It runs later, because the core must not
    /// get events while its effects are being applied.
    pub fn resume(&mut self, id: ConnectionId) {
        if self.get(id).is_some_and(|layered| layered.ended || layered.has_more()) {
            self.enqueue(id);
        }
    }

    /// Queues a connection for a turn, unless it is queued already.
    pub fn enqueue(&mut self, id: ConnectionId) {
        let Some(layered) = self.get(id) else { return };
        if !std::mem::replace(&mut layered.is_queued, true) {
            match layered.admitted {
                _ if layered.needs_handshake => self.handshake_queue.push_back(id),
                true => self.admitted_queue.push_back(id),
                false => self.unadmitted.push_back(id),
            }
        }
    }

    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    pub fn set_turn_length(&mut self, length: TurnLength) {
        self.turns = length;
    }

    /// Starts a new time budget. Each send queue has its own.
    #[inline]
    pub fn reset_budget(&mut self) {
        self.spent_nanos = 0;
    }

    pub fn spend(&mut self, nanos: u64) {
        self.spent_nanos += nanos;
    }

    /// Exchanges the output buffers that all layers unpack into.
    #[inline]
    pub fn swap_unpacked(&mut self, unpacked: Unpacked) -> Unpacked {
        std::mem::replace(&mut self.unpacked, unpacked)
    }

    /// Counts packed bytes as in flight until they are recycled.
    pub fn lend(&mut self, packed: Vec<u8>) -> Chunk {
        self.packed_bytes += packed.capacity();
        Chunk::Owned(packed)
    }

    pub fn admitted_waiting(&self) -> usize {
        self.admitted_queue.len()
    }

    pub fn next_admitted(&mut self) -> Option<ConnectionId> {
        self.admitted_queue.pop_front()
    }

    pub fn workers(&self) -> Option<&HandshakePool> {
        self.handshakes.as_ref()
    }

    pub fn finished_handshakes(&mut self) -> Vec<Step> {
        self.handshakes.as_mut().map(HandshakePool::take_back).unwrap_or_default()
    }

    pub fn is_handshake_due(&self, now: Nanos) -> bool {
        now >= self.next_handshake_at
    }

    pub fn charge_handshake(&mut self, began: Nanos, ended: Nanos) {
        self.next_handshake_at = Nanos(began.0 + HANDSHAKE_TIME_DIVISOR * ended.since(began));
    }

    /// Takes the connections that have deadlines. The caller registers the unexpired ones again.
    pub fn take_timed(&mut self, now: Nanos) -> Vec<ConnectionId> {
        (self.due, self.scanned_at) = (None, now);
        std::mem::take(&mut self.timed)
    }
}

#[cfg(test)]
mod tests;
