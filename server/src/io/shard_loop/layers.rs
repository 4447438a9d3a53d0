//! The layers of a shard's connections, and what lies between them and their sockets.

use super::super::layer::{Absent, Layer, Next, Unpacked};
use super::tempo::BRIEF_BYTES_MAX;
use crate::io::handshakes::Handshakes;
use crate::io::tls::Protections;
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::Segment;
use ringbolt_shard::{CloseReason, ConnectionId, Nanos, Tls, TlsInfo, TurnLength};
use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;

/// Buffers for packed bytes that are kept for the next ones.
const IDLE_BUFFERS_MAX: usize = 64;
/// Bytes that are packed at once: they take memory of their own until they have left.
const PACKED_AT_ONCE_MIN: usize = 4 << 10;
const PACKED_AT_ONCE_MAX: usize = 256 << 10;
/// Who makes so much of what it holds is no idle holder.
const PROGRESS_BYTES_MIN: usize = 1 << 10;
/// So much of a turn they may take for what comes, and as much for each line of what leaves. What is brief
/// has as much again: a request waits behind no stream.
const TURN_NANOS: usize = 250_000;
/// Of that, for reads of those who are not admitted. The end of a handshake takes most of it; a byte that
/// completes nothing takes little, so that those who send such keep nobody from being admitted in time.
const STRANGERS_NANOS: usize = 48_000;
/// What each of these reads takes outside its layer.
const READ_NANOS: u64 = 1_000;
/// Connections whose certificates are looked at with a tick, after a renewal.
const RECHECKED_AT_ONCE: usize = 1024;
/// Of so many that wait for a heavy step the last one comes first: the others would be too late.
const HEAVY_IN_ORDER_MAX: usize = 64;
/// All deadlines are looked at, and no more often than this.
const LOOK_NANOS: u64 = 5_000_000;

/// A connection's layer, and what is between it and the socket.
#[derive(Debug)]
pub(super) struct Layered {
    pub id: ConnectionId,
    pub layer: Box<dyn Layer>,
    /// Kept until the shard is told of them.
    pub peer: Option<Box<SocketAddr>>,
    pub secured: Option<Box<TlsInfo>>,
    backlog: Option<Box<Backlog>>,
    /// Its layer has asked for a turn.
    pub behind: bool,
    /// For a heavy step.
    pub is_heavy: bool,
    /// Its layer knows that the shard has admitted it.
    pub admitted: bool,
    /// Packed, to leave with the next send.
    pub packed: Vec<u8>,
    /// Taken from the outbox and not packed, or only so many bytes of the first.
    pub taken: VecDeque<Segment>,
    pub begun_bytes: u32,
    /// The shard waits to hear that what was taken has left.
    pub owes: bool,
    /// When a send under way is given up that has no bytes of the shard's, which looks after its own.
    pub stuck_at: Option<Nanos>,
    /// How long the shard has stalled since the connection opened. The layer's clock excludes this time.
    stalled_millis: u32,
    /// Why it ends, if it does.
    pub reason: CloseReason,
    /// What the shard still has to say is not waited for: it could not be packed, or nobody hears it.
    pub alone: bool,
    /// The layer has said its last words.
    pub closed: bool,
    /// The peer has ended, and what it said before waits.
    pub ended: bool,
    /// What the shard sends could be packed when that was looked at last.
    pub was_open: bool,
    /// What it held when that was looked at last, and since when it has made nothing of that.
    held_bytes: usize,
    held_since: Nanos,
    /// How much of that was backlog.
    weighed_backlog_bytes: u32,
    /// It is in one of the lines of `Layers`, or another thread has its layer.
    pub in_line: bool,
    pub timed: bool,
}

const _: () = assert!(size_of::<Layered>() <= 160, "most connections are idle");

/// What was received while a layer was behind, or layers had no time; never nothing.
#[derive(Debug, Default)]
struct Backlog {
    reads: VecDeque<Box<[u8]>>,
    bytes: usize,
}

impl Layered {
    /// Whether something of its peer's is yet to be unpacked.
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
        // What comes after its end is nobody's concern.
        if self.ended { Next::End } else { self.layer.unpack(now, received, into) }
    }

    /// When something is to be done although nothing comes.
    pub fn deadline(&self) -> Option<Nanos> {
        let deadline = self.layer.deadline().map(|at| Nanos(at.0.saturating_add(self.stalled_nanos())));
        deadline.into_iter().chain(self.stuck_at).min()
    }
}

/// Who holds something that was sent in part, or waits; the idlest first.
#[derive(Debug, Default)]
struct Holders {
    bytes: usize,
    backlog_bytes: usize,
    idlest: BTreeSet<(Nanos, ConnectionId)>,
}

impl Holders {
    fn add(&mut self, layered: &Layered) {
        if layered.held_bytes > 0 {
            self.bytes += layered.held_bytes;
            self.backlog_bytes += layered.weighed_backlog_bytes as usize;
            self.idlest.insert((layered.held_since, layered.id));
        }
    }

    fn remove(&mut self, layered: &Layered) {
        if layered.held_bytes > 0 {
            self.bytes -= layered.held_bytes;
            self.backlog_bytes -= layered.weighed_backlog_bytes as usize;
            assert!(self.idlest.remove(&(layered.held_since, layered.id)), "it was added as it is");
        }
    }
}

/// The layers of a shard's connections.
#[derive(Debug, Default)]
pub(super) struct Layers {
    /// What all may take: half for what came in part, half for what was packed.
    pub bytes_max: usize,
    pub handshakes: Option<Handshakes>,
    protections: Protections,
    /// The renewal that certificates are judged by, and below which slot that is yet to be done.
    rechecked: (u64, usize),
    slots: Vec<Option<Box<Layered>>>,
    pub unpacked: Unpacked,
    idle_buffers: Vec<Vec<u8>>,
    idle_bytes: usize,
    /// Who waits for a later turn: admitted clients, strangers, and those with a heavy step.
    pub further: VecDeque<ConnectionId>,
    strangers: VecDeque<ConnectionId>,
    pub heavy: VecDeque<ConnectionId>,
    /// When the shard has time for the next heavy step, whatever else it does.
    pub heavy_at: Nanos,
    /// Those with deadlines, and the first of these, or one that was.
    pub timed: Vec<ConnectionId>,
    pub due: Option<Nanos>,
    /// When they were looked at last.
    pub looked_at: Nanos,
    /// Strangers, and those who were admitted.
    holders: [Holders; 2],
    /// What may be received before anybody can be stopped.
    burst_bytes: usize,
    /// What was packed and has not left.
    pub packed_bytes: usize,
    /// Time that this turn has spent in layers.
    pub spent_nanos: u64,
    /// Of that, for short reads when they had no more.
    brief_nanos: u64,
    pub turns: TurnLength,
    /// And for those who are not admitted.
    strangers_nanos: u64,
}

impl Layers {
    pub fn new(
        bytes_max: usize,
        burst_bytes: usize,
        protections: Protections,
        handshakes: Option<Handshakes>,
    ) -> Layers {
        Layers { bytes_max, burst_bytes, protections, handshakes, ..Layers::default() }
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
            is_heavy: false,
            admitted: false,
            packed: Vec::new(),
            taken: VecDeque::new(),
            begun_bytes: 0,
            owes: false,
            stuck_at: None,
            stalled_millis: 0,
            reason: CloseReason::Client,
            alone: false,
            closed: false,
            ended: false,
            held_bytes: 0,
            weighed_backlog_bytes: 0,
            held_since: Nanos(0),
            was_open: false,
            in_line: false,
            timed: false,
        }));
        self.note_deadline(id);
    }

    pub fn remove(&mut self, slot: Slot) {
        if let Some(layered) = self.slots.get_mut(slot.0 as usize).and_then(Option::take) {
            self.holders[usize::from(layered.admitted)].remove(&layered);
        }
    }

    #[inline]
    pub fn begin_turn(&mut self) {
        (self.spent_nanos, self.brief_nanos, self.strangers_nanos) = (0, 0, 0);
    }

    /// The next stranger that this turn has time for. Those who have gone are none.
    pub fn next_stranger(&mut self) -> Option<ConnectionId> {
        while self.has_time_for_strangers() {
            let id = self.strangers.pop_front()?;
            if self.get(id).is_some() {
                self.strangers_nanos += READ_NANOS;
                return Some(id);
            }
        }
        None
    }

    fn has_time_for_strangers(&self) -> bool {
        self.strangers_nanos < self.turns.of(STRANGERS_NANOS) as u64
    }

    /// Whether what is left of a turn is not theirs.
    pub fn are_spent(&self) -> bool {
        self.spent_nanos >= self.turns.of(TURN_NANOS) as u64
    }

    /// A read of so many bytes took that long.
    pub fn spend_on(&mut self, id: ConnectionId, bytes: usize, nanos: u64) {
        self.strangers_nanos += if self.get(id).is_some_and(|layered| !layered.admitted) { nanos } else { 0 };
        self.brief_nanos += if self.are_spent() && bytes <= BRIEF_BYTES_MAX { nanos } else { 0 };
        self.spent_nanos += nanos;
    }

    /// Whether less is to be received.
    pub fn are_short_of_room(&self) -> bool {
        self.held_bytes() > self.bytes_max / 8
    }

    /// What was received of admitted clients and is yet to be unpacked.
    #[inline]
    pub fn backlog_bytes(&self) -> usize {
        self.holders[1].backlog_bytes
    }

    pub fn bytes(&self) -> usize {
        self.held_bytes() + self.packed_bytes
    }

    fn held_bytes(&self) -> usize {
        self.holders[0].bytes + self.holders[1].bytes
    }

    fn held_bytes_max(&self) -> usize {
        (self.bytes_max / 2).max(self.bytes_max / 8 + self.burst_bytes)
    }

    /// The shard has admitted a connection.
    pub fn admit(&mut self, id: ConnectionId) {
        let Some(layered) = self.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            return;
        };
        self.holders[usize::from(layered.admitted)].remove(layered);
        layered.admitted = true;
        layered.layer.admit();
        self.holders[1].add(layered);
    }

    /// Has a layer unpack what came. `None`: that waits for a turn.
    pub fn receive(&mut self, now: Nanos, id: ConnectionId, received: &mut [u8]) -> Option<Next> {
        // Nobody is cut to save time: short of room there are rations, which bound a turn too.
        // What is short takes less as it is than unpacked.
        let has_no_time = match received.len() > BRIEF_BYTES_MAX {
            true => self.are_spent() && self.held_bytes() < self.held_bytes_max() / 4 * 3,
            false => self.brief_nanos >= self.turns.of(TURN_NANOS) as u64,
        };
        let hears_strangers = self.has_time_for_strangers();
        let layered = self.slots.get_mut(id.slot as usize)?.as_deref_mut()?;
        let waits = layered.has_more();
        if !waits && !has_no_time && (layered.admitted || hears_strangers) {
            self.strangers_nanos += if layered.admitted { 0 } else { READ_NANOS };
            return Some(layered.unpack(now, received, &mut self.unpacked));
        }
        let backlog = layered.backlog.get_or_insert_default();
        backlog.reads.push_back(Box::from(&*received));
        backlog.bytes += received.len();
        if !waits {
            self.line_up(id);
        }
        None
    }

    /// Has a layer go on with what it has, or with the next that waited.
    pub fn go_on(&mut self, now: Nanos, id: ConnectionId) -> Option<Next> {
        let layered = self.slots.get_mut(id.slot as usize)?.as_deref_mut()?;
        let mut waited = Box::default();
        if let Some(mut backlog) = layered.backlog.take_if(|_| !layered.behind) {
            waited = backlog.reads.pop_front().expect("it is never empty");
            backlog.bytes -= waited.len();
            layered.backlog = Some(backlog).filter(|backlog| !backlog.reads.is_empty());
        }
        Some(layered.unpack(now, &mut waited, &mut self.unpacked))
    }

    /// Counts what a connection holds, now that it has made so many bytes for the shard.
    pub fn weigh(&mut self, now: Nanos, id: ConnectionId, made_bytes: usize) {
        let Some(layered) = self.slots.get_mut(id.slot as usize).and_then(Option::as_deref_mut) else {
            return;
        };
        let holders = &mut self.holders[usize::from(layered.admitted)];
        holders.remove(layered);
        if layered.held_bytes == 0 || made_bytes >= PROGRESS_BYTES_MIN {
            layered.held_since = now;
        }
        let backlog_bytes = layered.backlog.as_ref().map_or(0, |it| it.bytes);
        layered.held_bytes = layered.layer.held_bytes() + backlog_bytes;
        layered.weighed_backlog_bytes = backlog_bytes.try_into().unwrap_or(u32::MAX);
        holders.add(layered);
    }

    /// While all hold too much: takes what the idlest holder has, which is to be cut. Strangers are sure of
    /// an eighth, so that new clients can come, and the others of the rest.
    pub fn shed(&mut self, now: Nanos) -> Option<ConnectionId> {
        let ([strangers, admitted], most) = (&self.holders, self.held_bytes_max());
        let those = if strangers.bytes > most / 8 { strangers } else { admitted };
        let &(_, id) = those.idlest.first().filter(|_| self.held_bytes() > most)?;
        let layered = self.get(id).expect("holders are there");
        (layered.layer, layered.backlog) = (Box::new(Absent), None);
        self.weigh(now, id, 0);
        Some(id)
    }

    /// The next of those whose certificates hold no more since TLS was renewed.
    pub fn revoked(&mut self) -> Vec<ConnectionId> {
        let renewals = self.protections.renewals();
        // One round is finished before the next begins: renewals may follow each other closely.
        if self.rechecked.1 == 0 && self.rechecked.0 != renewals {
            self.rechecked = (renewals, self.slots.len());
        }
        let below = self.rechecked.1;
        self.rechecked.1 = below.saturating_sub(RECHECKED_AT_ONCE);
        let next = self.slots[self.rechecked.1..below].iter().flatten();
        next.filter(|layered| layered.layer.is_revoked()).map(|layered| layered.id).collect()
    }

    /// How much is packed at once: less, the more waits for peers that do not take it.
    pub fn pack_bytes(&self) -> usize {
        let left = (self.bytes_max / 2).saturating_sub(self.packed_bytes + self.idle_bytes);
        (left / 8).clamp(PACKED_AT_ONCE_MIN, PACKED_AT_ONCE_MAX)
    }

    /// When a layer is to be called, if any is.
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.due.map(|due| due.max(Nanos(self.looked_at.0 + LOOK_NANOS)))
    }

    /// Extends every deadline by the time for which the shard was not running.
    pub fn extend_deadlines(&mut self, nanos: u64) {
        let millis = u32::try_from(nanos / 1_000_000).unwrap_or(u32::MAX);
        for layered in self.slots.iter_mut().flatten() {
            layered.stalled_millis = layered.stalled_millis.saturating_add(millis);
            layered.stuck_at = layered.stuck_at.map(|at| Nanos(at.0 + nanos));
        }
    }

    /// A connection may have a deadline that it had not.
    pub fn note_deadline(&mut self, id: ConnectionId) {
        let Some(layered) = self.get(id) else { return };
        let Some(deadline) = layered.deadline() else { return };
        if !std::mem::replace(&mut layered.timed, true) {
            self.timed.push(id);
        }
        self.due = Some(self.due.map_or(deadline, |due| due.min(deadline)));
    }

    /// Whether somebody waits for a turn.
    pub fn are_behind(&self) -> bool {
        let threads = self.handshakes.as_ref();
        !self.further.is_empty()
            || !self.strangers.is_empty()
            || !self.heavy.is_empty() && threads.is_none_or(Handshakes::has_room)
            || threads.is_some_and(Handshakes::is_ready)
    }

    #[inline]
    pub fn get(&mut self, id: ConnectionId) -> Option<&mut Layered> {
        self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|layered| layered.id == id)
    }

    /// A connection with a buffer to pack into, if it has taken something.
    pub fn for_packing(&mut self, id: ConnectionId) -> Option<&mut Layered> {
        let layered =
            self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|it| !it.taken.is_empty())?;
        if layered.packed.capacity() == 0 {
            layered.packed = self.idle_buffers.pop().unwrap_or_default();
            self.idle_bytes -= layered.packed.capacity();
        }
        Some(layered)
    }

    /// Keeps the buffers of packed bytes that have left.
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

    /// What the listener of a connection wants of TLS.
    pub fn tls(&mut self, id: ConnectionId) -> Tls {
        self.get(id).map_or(Tls::None, |layered| layered.layer.tls())
    }

    /// Who has the next heavy step. Those who have gone meanwhile are none.
    pub fn next_heavy(&mut self) -> Option<ConnectionId> {
        loop {
            // Those that were never come to go at the front, when their time is up.
            while let Some(&first) = self.heavy.front()
                && self.get(first).is_none()
            {
                self.heavy.pop_front();
            }
            let is_long = self.heavy.len() > HEAVY_IN_ORDER_MAX;
            let id = if is_long { self.heavy.pop_back() } else { self.heavy.pop_front() }?;
            if self.get(id).is_some() {
                return Some(id);
            }
        }
    }

    /// Has another thread take the heavy step of a layer.
    pub fn hand_over(&mut self, now: Nanos, id: ConnectionId) {
        let layered = self.get(id).expect("it was in line");
        let now = layered.layer_time(now);
        let layer = std::mem::replace(&mut layered.layer, Box::new(Absent));
        self.handshakes.as_mut().expect("there are threads").hand_over(now, id, layer);
    }

    /// Those that wait for a turn with time for a heavy step.
    pub fn heavy(&self) -> usize {
        self.heavy.len()
    }

    /// Whether bytes of the shard's are under way.
    pub fn owe(&mut self, id: ConnectionId) -> bool {
        self.get(id).is_some_and(|layered| layered.owes)
    }

    /// A connection ends, for this reason.
    pub fn end(&mut self, id: ConnectionId, reason: CloseReason) {
        let Some(layered) = self.get(id) else { return };
        layered.reason = reason;
        // Nobody could read what cannot be packed.
        layered.alone |= !layered.layer.is_open();
    }

    /// The shard wants to hear a connection again. What waited for that, also its end, comes in a turn
    /// of its own: the shard is not told anything while what it decided is being done.
    pub fn resume(&mut self, id: ConnectionId) {
        if self.get(id).is_some_and(|layered| layered.ended || layered.has_more()) {
            self.line_up(id);
        }
    }

    /// A connection waits for a turn, unless it does so already.
    pub fn line_up(&mut self, id: ConnectionId) {
        let Some(layered) = self.get(id) else { return };
        if !std::mem::replace(&mut layered.in_line, true) {
            match layered.admitted {
                _ if layered.is_heavy => self.heavy.push_back(id),
                true => self.further.push_back(id),
                false => self.strangers.push_back(id),
            }
        }
    }
}

#[cfg(test)]
mod tests;
