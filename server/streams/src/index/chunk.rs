//! Up to 512 messages of one stream, in order: what is written, read and cached together.

use super::sequences::{bit, first_bit, last_bit};
use super::subjects::Subjects;
use crate::store::frame::{self, Place};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::sync::Arc;
use twox_hash::XxHash3_64;

pub const SLOTS_MAX: usize = 512;
/// Checksum and length of the headers, before each body.
const HEAD_BYTES: usize = 8;
const SUBJECT_BITS: u32 = 29;

pub const HAS_HEADERS: u8 = 1;
/// It stands for a subject's removed messages, and leaves no marker itself.
pub const IS_MARKER: u8 = 2;
/// `max_age` is not for it.
pub const IS_AGELESS: u8 = 4;

/// A message without its body.
#[derive(Clone, Copy, Debug)]
pub struct Entry {
    pub sequence: u64,
    pub time: u64,
    pub subject: u32,
    pub flags: u8,
    /// Of headers and payload.
    pub bytes: usize,
}

/// The same, packed.
#[derive(Clone, Copy, Debug, Default)]
struct Slot {
    sequence: u64,
    time: u64,
    flags_and_subject: u32,
    end: u32,
}

/// The same, on disk. Sequence and time count from the message before; so many bytes of its subject are
/// that one's.
#[derive(Serialize, Deserialize)]
pub struct Record<'a> {
    pub sequence: u64,
    pub time: u64,
    pub flags: u8,
    pub bytes: usize,
    pub ttl_seconds: u64,
    pub shared: usize,
    pub subject: &'a str,
}

/// A bit for each message that was removed.
pub type Removed = [u64; SLOTS_MAX / 64];

#[derive(Debug, Default)]
pub struct Chunk {
    slots: Vec<Slot>,
    live: Removed,
    pub count: usize,
    pub live_bytes: usize,
    /// Shared with a checkpoint that writes them. `None`: they are on disk alone.
    pub bodies: Option<Arc<Vec<u8>>>,
    /// Records, until they are on disk.
    pub index: Arc<Vec<u8>>,
    pub place: Option<Place>,
    /// Another one whenever `bodies` are.
    pub version: u64,
    pub is_loading: bool,
    /// Once loaded it is to leave its segment.
    pub is_moving: bool,
    /// It was read since the cache last looked.
    pub is_used: bool,
}

impl Chunk {
    pub fn slots(&self) -> usize {
        self.slots.len()
    }

    /// Of all bodies, also of removed ones.
    pub fn bytes(&self) -> usize {
        self.slots.last().map_or(0, |slot| slot.end as usize)
    }

    /// Memory: what stays, what a checkpoint frees, and what is cached.
    pub fn weight(&self) -> [usize; 3] {
        let own = 2 * size_of::<Chunk>() + self.slots.capacity() * size_of::<Slot>();
        let bodies = self.bodies.as_ref().map_or(0, |bodies| bodies.capacity()) + self.index.capacity();
        if self.place.is_some() { [own, 0, bodies] } else { [own, bodies, 0] }
    }

    pub fn is_sparse(&self) -> bool {
        self.count * 3 <= self.slots() || self.live_bytes * 3 <= self.bytes()
    }

    fn span(&self, at: usize) -> Range<usize> {
        at.checked_sub(1).map_or(0, |before| self.slots[before].end as usize)..self.slots[at].end as usize
    }

    pub fn entry(&self, at: usize) -> Entry {
        let Slot { sequence, time, flags_and_subject: both, .. } = self.slots[at];
        let (subject, flags) = (both % (1 << SUBJECT_BITS), (both >> SUBJECT_BITS) as u8);
        Entry { sequence, time, subject, flags, bytes: self.span(at).len() - HEAD_BYTES }
    }

    /// How many slots have a lower sequence.
    pub fn rank(&self, sequence: u64) -> usize {
        let guess = sequence.saturating_sub(self.slots[0].sequence) as usize;
        if guess == 0 || self.slots.get(guess).is_some_and(|slot| slot.sequence == sequence) {
            return guess;
        }
        self.slots.partition_point(|slot| slot.sequence < sequence)
    }

    pub fn is_live(&self, at: usize) -> bool {
        self.live.get(at / 64).is_some_and(|word| word & bit(at as u64) != 0)
    }

    pub fn find(&self, sequence: u64) -> Option<usize> {
        Some(self.rank(sequence)).filter(|&at| self.is_live(at) && self.slots[at].sequence == sequence)
    }

    /// Places of messages from that one on.
    pub fn live_from(&self, from: usize) -> impl Iterator<Item = usize> {
        let mut from = from as u64;
        std::iter::from_fn(move || {
            let at = (from / 64..self.live.len() as u64)
                .find_map(|word| first_bit(word, self.live[word as usize], from))?;
            from = at + 1;
            Some(at as usize)
        })
    }

    pub fn live_before(&self, end: usize) -> Option<usize> {
        let to = end.checked_sub(1)? as u64;
        (0..=to / 64)
            .rev()
            .find_map(|word| last_bit(word, self.live[word as usize], to))
            .map(|at| at as usize)
    }

    pub fn removed(&self) -> Removed {
        std::array::from_fn(|word| {
            let slots = self.slots().saturating_sub(word * 64).min(64) as u32;
            !self.live[word] & u64::MAX.unbounded_shr(64 - slots)
        })
    }

    pub fn push_slot(&mut self, entry: Entry) {
        assert!(self.slots() < SLOTS_MAX && entry.subject >> SUBJECT_BITS == 0, "there is room for it");
        debug_assert!(
            self.slots.last().is_none_or(|last| last.sequence < entry.sequence),
            "they are in order"
        );
        self.live[self.slots.len() / 64] |= bit(self.slots.len() as u64);
        (self.count, self.live_bytes) = (self.count + 1, self.live_bytes + HEAD_BYTES + entry.bytes);
        let (end, flags_and_subject) = (
            (self.bytes() + HEAD_BYTES + entry.bytes) as u32,
            u32::from(entry.flags) << SUBJECT_BITS | entry.subject,
        );
        self.slots.push(Slot { sequence: entry.sequence, time: entry.time, flags_and_subject, end });
    }

    /// To be called before [`Chunk::push_slot`].
    pub fn push_record(&mut self, entry: Entry, subjects: &Subjects, ttl_seconds: u64) {
        let before = self.slots.last().copied().unwrap_or_default();
        // The number of a subject whose messages are gone may be another's.
        let previous =
            self.slots().checked_sub(1).filter(|&at| self.is_live(at)).map(|at| self.entry(at).subject);
        let subject = subjects.at(entry.subject).name.as_str();
        let shared = match previous {
            Some(same) if same == entry.subject => subject.len(),
            Some(other) => subject.floor_char_boundary(
                subject
                    .bytes()
                    .zip(subjects.at(other).name.bytes())
                    .take_while(|(own, other)| own == other)
                    .count(),
            ),
            None => 0,
        };
        let record = Record {
            sequence: entry.sequence - before.sequence,
            time: entry.time.wrapping_sub(before.time),
            flags: entry.flags,
            bytes: entry.bytes,
            ttl_seconds,
            shared,
            subject: &subject[shared..],
        };
        frame::append(&record, Arc::make_mut(&mut self.index));
    }

    /// Room for as much as another one has.
    pub fn reserve(&mut self, [slots, bodies, index]: [usize; 3]) {
        self.slots.reserve((slots + slots / 16).min(SLOTS_MAX));
        self.bodies_mut().reserve(if slots == SLOTS_MAX { bodies } else { bodies.next_power_of_two() });
        Arc::make_mut(&mut self.index).reserve(index + index / 16);
    }

    pub fn bodies_mut(&mut self) -> &mut Vec<u8> {
        Arc::make_mut(self.bodies.get_or_insert_default())
    }

    pub fn push_body(&mut self, entry: Entry, headers: &[u8], payload: &[u8]) {
        let bodies = self.bodies_mut();
        let start = bodies.len();
        bodies.reserve(HEAD_BYTES + entry.bytes);
        for part in [&[0; 4], &(headers.len() as u32).to_le_bytes(), headers, payload] {
            bodies.extend_from_slice(part);
        }
        let (sum, rest) = bodies[start..].split_at_mut(4);
        sum.copy_from_slice(&checksum(entry, rest));
    }

    /// A body as it is stored, if it is in memory.
    pub fn stored(&self, at: usize) -> Option<&[u8]> {
        self.bodies.as_ref()?.get(self.span(at))
    }

    pub fn is_intact(&self, at: usize) -> bool {
        self.stored(at).is_some_and(|body| body[..4] == checksum(self.entry(at), &body[4..]))
    }

    /// The length of the headers, and those with the payload.
    pub fn body(&self, at: usize) -> Option<(usize, &[u8])> {
        let (head, whole) = self.stored(at)?.split_at(HEAD_BYTES);
        Some((u32::from_le_bytes(*head.last_chunk()?) as usize, whole))
    }

    pub fn remove(&mut self, at: usize) {
        assert!(self.is_live(at), "a message is removed once");
        self.live[at / 64] &= !bit(at as u64);
        (self.count, self.live_bytes) = (self.count - 1, self.live_bytes - self.span(at).len());
    }

    /// Nothing more is added. An allocator may keep what is only shrunk, so it is copied.
    pub fn seal(&mut self) {
        if self.slots.capacity() > self.slots.len() / 8 * 9 {
            self.slots = self.slots.clone();
        }
        if let Some(bodies) = self.bodies.as_mut().filter(|bodies| bodies.capacity() > bodies.len() / 8 * 9) {
            *bodies = Arc::new(bodies.to_vec());
        }
    }
}

/// It is of this message alone: the body of another one in its place does not pass.
fn checksum(entry: Entry, bytes: &[u8]) -> [u8; 4] {
    let identity = XxHash3_64::oneshot([entry.sequence, entry.time].map(u64::to_le_bytes).as_flattened());
    ((XxHash3_64::oneshot(bytes) ^ identity) as u32).to_le_bytes()
}
