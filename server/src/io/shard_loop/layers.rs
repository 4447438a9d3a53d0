//! The layers of a shard's connections, and what lies between them and their sockets.

use super::super::layer::{Layer, Unpacked};
use ringbolt_ring::{Chunk, Slot};
use ringbolt_shard::delivery::Segment;
use ringbolt_shard::{CloseReason, ConnectionId, Nanos, Tls};
use std::collections::VecDeque;
use std::net::SocketAddr;

/// Buffers for packed bytes that are kept for the next ones, and what each may hold.
const IDLE_BUFFERS_MAX: usize = 64;
const IDLE_BUFFER_BYTES_MAX: usize = 512 << 10;
/// Bytes that are packed at once: they take memory of their own until they have left.
const PACKED_AT_ONCE_MIN: usize = 4 << 10;
const PACKED_AT_ONCE_MAX: usize = 256 << 10;
/// So much of what its peer sent each layer may hold, whatever others do: the first words of a handshake.
const HELD_BYTES_MIN: usize = 4 << 10;
/// So much of a turn they may take before what else came is left for the next one.
const TURN_NANOS: u64 = 500_000;
/// Of so many that wait for a heavy step the last one comes first: the others would be too late.
const HEAVY_IN_ORDER_MAX: usize = 64;
/// All deadlines are looked at, and no more often than this.
const LOOK_NANOS: u64 = 5_000_000;

/// A connection's layer, and what is between it and the socket.
#[derive(Debug)]
pub(super) struct Layered {
    pub id: ConnectionId,
    pub layer: Box<dyn Layer>,
    /// Known before the shard knows of the connection.
    pub peer: Option<SocketAddr>,
    /// Packed, to leave with the next send.
    pub packed: Vec<u8>,
    /// Taken from the outbox and not packed, or only so many bytes of the first.
    pub taken: VecDeque<Segment>,
    pub begun_bytes: usize,
    /// The shard waits to hear that what was taken has left.
    pub owes: bool,
    /// When a send under way is given up that has no bytes of the shard's, which looks after its own.
    pub stuck_at: Option<Nanos>,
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
    /// What its layer held when that was looked at last.
    pub held_bytes: usize,
    /// It is in one of the lines of `Layers`.
    pub in_line: bool,
    pub timed: bool,
}

impl Layered {
    /// When something is to be done although nothing comes.
    pub fn deadline(&self) -> Option<Nanos> {
        self.layer.deadline().into_iter().chain(self.stuck_at).min()
    }
}

/// The layers of a shard's connections.
#[derive(Debug, Default)]
pub(super) struct Layers {
    pub slots: Vec<Option<Box<Layered>>>,
    pub unpacked: Unpacked,
    pub idle_buffers: Vec<Vec<u8>>,
    /// Those that wait for a later turn, and those that wait for one with time for a heavy step.
    pub further: VecDeque<ConnectionId>,
    pub heavy: VecDeque<ConnectionId>,
    /// When the shard has time for the next heavy step, whatever else it does.
    pub heavy_at: Nanos,
    /// Those with deadlines, and the first of these, or one that was.
    pub timed: Vec<ConnectionId>,
    pub due: Option<Nanos>,
    /// When they were looked at last.
    pub looked_at: Nanos,
    /// What all hold of what their peers sent in part.
    pub held_bytes: usize,
    /// What was packed and has not left.
    pub packed_bytes: usize,
    /// Time that this turn has spent in layers.
    pub spent_nanos: u64,
}

impl Layers {
    pub fn insert(&mut self, id: ConnectionId, layer: Box<dyn Layer>) {
        let index = id.slot as usize;
        if self.slots.len() <= index {
            self.slots.resize_with(index + 1, || None);
        }
        self.slots[index] = Some(Box::new(Layered {
            id,
            layer,
            peer: None,
            packed: Vec::new(),
            taken: VecDeque::new(),
            begun_bytes: 0,
            owes: false,
            stuck_at: None,
            reason: CloseReason::Client,
            alone: false,
            closed: false,
            ended: false,
            held_bytes: 0,
            was_open: false,
            in_line: false,
            timed: false,
        }));
        self.note_deadline(id);
    }

    pub fn remove(&mut self, slot: Slot) {
        if let Some(layered) = self.slots.get_mut(slot.0 as usize).and_then(Option::take) {
            self.held_bytes -= layered.held_bytes;
        }
    }

    /// Whether what is left of a turn is not theirs.
    pub fn are_spent(&self) -> bool {
        self.spent_nanos >= TURN_NANOS
    }

    /// Counts what a layer holds now. Returns whether it is too much: others would have no room.
    pub fn weigh(&mut self, id: ConnectionId, bytes_max: usize) -> bool {
        let Some(layered) = self.get(id) else { return false };
        let held = layered.layer.held_bytes();
        let before = std::mem::replace(&mut layered.held_bytes, held);
        self.held_bytes = self.held_bytes + held - before;
        held > HELD_BYTES_MIN && self.held_bytes > bytes_max / 2
    }

    /// How much is packed at once: less, the more waits for peers that do not take it.
    pub fn pack_bytes(&self, bytes_max: usize) -> usize {
        let left = (bytes_max / 2).saturating_sub(self.packed_bytes);
        (left / 8).clamp(PACKED_AT_ONCE_MIN, PACKED_AT_ONCE_MAX)
    }

    /// When a layer is to be called, if any is.
    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.due.map(|due| due.max(Nanos(self.looked_at.0 + LOOK_NANOS)))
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
        !self.further.is_empty() || !self.heavy.is_empty()
    }

    /// Notes where a connection comes from. Returns whether the shard may know of it.
    pub fn looked_up(&mut self, id: ConnectionId, peer: Option<SocketAddr>) -> bool {
        let Some(layered) = self.get(id) else { return true };
        layered.peer = peer;
        layered.layer.is_open()
    }

    #[inline]
    pub fn get(&mut self, id: ConnectionId) -> Option<&mut Layered> {
        self.slots.get_mut(id.slot as usize)?.as_deref_mut().filter(|layered| layered.id == id)
    }

    /// Keeps the buffers of packed bytes that have left.
    pub fn take_back(&mut self, chunks: &mut Vec<Chunk>) {
        for chunk in chunks.drain(..) {
            let Chunk::Owned(mut bytes) = chunk else { continue };
            self.packed_bytes -= bytes.capacity();
            if self.idle_buffers.len() < IDLE_BUFFERS_MAX && bytes.capacity() <= IDLE_BUFFER_BYTES_MAX {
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

    /// The shard wants to hear a connection again. If its peer has ended, that is taken notice of in a turn
    /// of its own: the shard is not told anything while what it decided is being done.
    pub fn resume(&mut self, id: ConnectionId) {
        if self.get(id).is_some_and(|layered| layered.ended) {
            self.line_up(id, false);
        }
    }

    /// A connection waits for a turn, unless it does so already.
    pub fn line_up(&mut self, id: ConnectionId, heavy: bool) {
        let Some(layered) = self.get(id) else { return };
        if !std::mem::replace(&mut layered.in_line, true) {
            if heavy { self.heavy.push_back(id) } else { self.further.push_back(id) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::layer::Next;
    use super::*;

    /// Holds so many bytes.
    #[derive(Debug)]
    struct Holder(usize);

    impl Layer for Holder {
        fn unpack(&mut self, _now: Nanos, _received: &mut [u8], _into: &mut Unpacked) -> Next {
            Next::Peer
        }

        fn is_open(&self) -> bool {
            true
        }

        fn pack(&mut self, _parts: &[&[u8]], _into: &mut Vec<u8>) {}

        fn close(&mut self, _reason: CloseReason, _into: &mut Vec<u8>) {}

        fn deadline(&self) -> Option<Nanos> {
            None
        }

        fn held_bytes(&self) -> usize {
            self.0
        }
    }

    #[test]
    fn who_holds_much_is_too_much_once_there_is_no_room_and_gives_it_back_when_gone() {
        let mut layers = Layers::default();
        let mut add = |slot: u32, bytes: usize| {
            let id = ConnectionId { slot, generation: 1 };
            layers.insert(id, Box::new(Holder(bytes)));
            layers.weigh(id, 100_000)
        };
        assert_eq!([add(0, 40_000), add(1, 9_000)], [false, false]);
        assert_eq!([add(2, 4_000), add(3, 5_000)], [false, true], "a little is held by everyone");
        assert_eq!(layers.held_bytes, 58_000);
        (0..4).for_each(|slot| layers.remove(Slot(slot)));
        assert_eq!(layers.held_bytes, 0);
    }

    #[test]
    fn in_a_long_line_the_last_one_comes_first_and_who_has_gone_is_passed_over() {
        let mut layers = Layers::default();
        let id = |slot: u32| ConnectionId { slot, generation: 1 };
        for slot in 0..100 {
            layers.insert(id(slot), Box::new(Holder(0)));
            layers.line_up(id(slot), true);
        }
        layers.remove(Slot(99));
        assert_eq!(layers.next_heavy(), Some(id(98)));
        (64..98).rev().for_each(|slot| assert_eq!(layers.next_heavy(), Some(id(slot))));
        assert_eq!([layers.next_heavy(), layers.next_heavy()], [Some(id(0)), Some(id(1))]);
        (2..50).for_each(|slot| layers.remove(Slot(slot)));
        assert_eq!((layers.next_heavy(), layers.heavy()), (Some(id(50)), 13), "who has gone is in no line");
    }

    #[test]
    fn less_is_packed_at_once_the_more_waits_and_what_has_left_makes_room() {
        let mut layers = Layers::default();
        assert_eq!(layers.pack_bytes(64 << 20), PACKED_AT_ONCE_MAX);
        layers.packed_bytes = (32 << 20) - (512 << 10);
        assert_eq!(layers.pack_bytes(64 << 20), 64 << 10);
        layers.packed_bytes = 40 << 20;
        assert_eq!(layers.pack_bytes(64 << 20), PACKED_AT_ONCE_MIN);
        let mut chunks = vec![Chunk::Owned(Vec::with_capacity(40 << 20))];
        layers.take_back(&mut chunks);
        assert_eq!(layers.packed_bytes, 0);
    }
}
