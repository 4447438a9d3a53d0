//! The messages of a stream: added, removed, read, and moved between memory and disk.

use super::chunk::{Chunk, Entry, HAS_HEADERS, Record, Removed, SLOTS_MAX};
use super::chunks::Chunks;
use super::sequences::{Sequences, bit};
use super::subjects::Subjects;
use crate::budget::Budget;
use crate::config::stream::Storage;
use crate::store::frame::Place;
use crate::time::SECOND;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

/// What a message with a time to live takes in both maps.
const TTL_BYTES: usize = 72;

/// A message to be stored.
#[derive(Clone, Copy, Debug, Default)]
pub struct Fresh<'a> {
    pub subject: &'a str,
    pub headers: &'a [u8],
    pub payload: &'a [u8],
    pub flags: u8,
    pub ttl_seconds: u64,
}

/// One that is.
#[derive(Clone, Copy, Debug)]
pub struct Stored<'a> {
    pub sequence: u64,
    pub time: u64,
    pub subject: &'a str,
    pub header_bytes: usize,
    pub whole: &'a [u8],
}

impl<'a> Stored<'a> {
    /// Headers and payload.
    pub fn parts(&self) -> (&'a [u8], &'a [u8]) {
        self.whole.split_at(self.header_bytes)
    }
}

/// Why a message cannot be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unread {
    Absent,
    /// It is being fetched from disk.
    Cold,
    Lost,
}

#[derive(Debug, Default)]
pub struct Messages {
    storage: Storage,
    chunk_bytes: usize,
    pub chunks: Chunks,
    pub subjects: Subjects,
    pub count: u64,
    /// As limits count them.
    pub bytes: u64,
    /// Seconds to live by sequence, and sequences by when they expire.
    ttls: BTreeMap<u64, u64>,
    pub deadlines: BTreeSet<(u64, u64)>,
    /// Messages whose bodies were found damaged since the start.
    pub unreadable: Sequences,
    /// Chunks to be fetched.
    pub wanted: VecDeque<(u64, Place)>,
    versions: u64,
}

fn deadline(entry: Entry, ttl_seconds: u64) -> (u64, u64) {
    (entry.time.saturating_add(ttl_seconds.saturating_mul(SECOND)), entry.sequence)
}

impl Messages {
    pub fn new(storage: Storage, seed: u64, chunk_bytes: usize) -> Messages {
        Messages { storage, chunk_bytes, subjects: Subjects::new(seed), ..Messages::default() }
    }

    /// Memory but for the cache.
    pub fn held_bytes(&self) -> usize {
        self.chunks.weight[0] + self.chunks.weight[1] + self.subjects.bytes() + self.ttls.len() * TTL_BYTES
    }

    /// What limits count for a message: the size of nats-server's record.
    pub fn size(&self, subject: &str, has_headers: bool, bytes: usize) -> u64 {
        let own = if self.storage == Storage::Memory { 16 } else { 30 + 4 * usize::from(has_headers) };
        (own + subject.len() + bytes) as u64
    }

    pub fn size_of(&self, entry: Entry) -> u64 {
        self.size(self.subject(entry), entry.flags & HAS_HEADERS != 0, entry.bytes)
    }

    pub fn subject(&self, entry: Entry) -> &str {
        &self.subjects.at(entry.subject).name
    }

    /// All with the same subject.
    pub fn siblings(&self, entry: Entry) -> &Sequences {
        &self.subjects.at(entry.subject).sequences
    }

    pub fn get(&self, sequence: u64) -> Option<Entry> {
        let (_, chunk) = self.chunks.around(sequence)?;
        chunk.find(sequence).map(|at| chunk.entry(at))
    }

    pub fn at_least(&self, sequence: u64) -> Option<Entry> {
        self.chunks.entries(sequence).next()
    }

    pub fn push(&mut self, sequence: u64, time: u64, message: Fresh<'_>, budget: &mut Budget) -> Entry {
        let Fresh { subject, headers, payload, ttl_seconds, .. } = message;
        let (flags, bytes) =
            (message.flags | if headers.is_empty() { 0 } else { HAS_HEADERS }, headers.len() + payload.len());
        budget.charge_bytes(bytes + subject.len());
        let key = self.open_chunk(bytes, budget).unwrap_or(sequence);
        // After one that was filled since the last checkpoint, this will be too.
        let before = (key == sequence)
            .then(|| self.chunks.around(key))
            .flatten()
            .filter(|(_, before)| before.place.is_none());
        let expected = before
            .map(|(_, before)| [before.slots(), before.bytes().min(self.chunk_bytes), before.index.len()]);
        let entry = self.count_in(Entry { sequence, time, subject: 0, flags, bytes }, subject, ttl_seconds);
        self.versions += 1;
        self.chunks.change(key, |chunk| {
            expected.into_iter().for_each(|amounts| chunk.reserve(amounts));
            if self.storage == Storage::File {
                chunk.push_record(entry, &self.subjects, ttl_seconds);
            }
            chunk.push_slot(entry);
            chunk.push_body(entry, headers, payload);
            chunk.version = self.versions;
        });
        entry
    }

    fn count_in(&mut self, mut entry: Entry, subject: &str, ttl_seconds: u64) -> Entry {
        entry.subject = self.subjects.add(subject, entry.sequence);
        (self.count, self.bytes) = (self.count + 1, self.bytes + self.size_of(entry));
        if ttl_seconds > 0 {
            self.ttls.insert(entry.sequence, ttl_seconds);
            self.deadlines.insert(deadline(entry, ttl_seconds));
        }
        entry
    }

    /// The last chunk, if so many bytes may be added to it.
    fn open_chunk(&mut self, bytes: usize, budget: &mut Budget) -> Option<u64> {
        let (&key, last) = self.chunks.all().last_key_value()?;
        last.bodies.as_ref()?;
        let fits = last.slots() < SLOTS_MAX && last.bytes() + last.index.len() + bytes <= self.chunk_bytes;
        if fits && last.place.is_none() {
            return Some(key);
        }
        // A quiet stream does not get a chunk for each checkpoint.
        if fits && last.bytes() < self.chunk_bytes / 4 || last.is_sparse() {
            self.rebuild(key, budget);
            return self.open_chunk(bytes, budget);
        }
        self.chunks.change(key, Chunk::seal);
        None
    }

    pub fn remove(&mut self, entry: Entry, budget: &mut Budget) {
        budget.charge(4);
        let (key, chunk) = self.chunks.around(entry.sequence).expect("it is there");
        let at = chunk.rank(entry.sequence);
        (self.count, self.bytes) = (self.count - 1, self.bytes - self.size_of(entry));
        self.subjects.remove(entry.subject, entry.sequence);
        self.unreadable.remove(entry.sequence);
        if let Some(seconds) = self.ttls.remove(&entry.sequence) {
            self.deadlines.remove(&deadline(entry, seconds));
        }
        let is_sparse = self.chunks.change(key, |chunk| {
            chunk.remove(at);
            chunk.count > 0 && chunk.is_sparse() && chunk.bodies.is_some()
        });
        // The first is about to go as a whole, and the last is being filled.
        let mut keys = self.chunks.all().keys();
        if is_sparse && keys.next() != Some(&key) && keys.next_back() != Some(&key) {
            self.rebuild(key, budget);
        }
    }

    /// Makes a chunk in memory anew without what was removed, together with the one before if both are small.
    /// The next checkpoint writes it.
    fn rebuild(&mut self, key: u64, budget: &mut Budget) {
        let own = self.chunks.change(key, std::mem::take);
        let joins = |(_, before): &(u64, &Chunk)| {
            before.bodies.is_some()
                && before.count + own.count <= SLOTS_MAX / 2
                && before.live_bytes + own.live_bytes <= self.chunk_bytes / 2
        };
        let key = self.chunks.around(key).filter(joins).map_or(key, |(before, _)| before);
        let mut new = Chunk::default();
        for old in [self.chunks.change(key, std::mem::take), own] {
            for at in old.live_from(0) {
                let entry = old.entry(at);
                if self.storage == Storage::File {
                    new.push_record(
                        entry,
                        &self.subjects,
                        self.ttls.get(&entry.sequence).copied().unwrap_or(0),
                    );
                }
                new.push_slot(entry);
                // With its checksum: what is damaged stays known as that.
                new.bodies_mut().extend_from_slice(old.stored(at).expect("it is in memory"));
            }
        }
        budget.charge(2 * new.count);
        budget.charge_bytes(new.bytes() + new.index.len());
        self.versions += 1;
        new.version = self.versions;
        new.seal();
        self.chunks.change(key, |chunk| *chunk = new);
    }

    /// `ahead`: those after it will be read too.
    pub fn read(&mut self, sequence: u64, ahead: bool) -> Result<Stored<'_>, Unread> {
        let (key, chunk) = self.chunks.around(sequence).ok_or(Unread::Absent)?;
        let at = chunk.find(sequence).ok_or(Unread::Absent)?;
        if self.unreadable.contains(sequence) {
            return Err(Unread::Lost);
        }
        if !chunk.is_used || chunk.bodies.is_none() {
            self.chunks.change(key, |chunk| chunk.is_used = chunk.bodies.is_some());
            let keys: Vec<u64> =
                self.chunks.all().range(key..).map(|(&key, _)| key).take(if ahead { 4 } else { 1 }).collect();
            keys.into_iter().for_each(|key| self.want(key));
        }
        let chunk = &self.chunks.all()[&key];
        let (entry, (header_bytes, whole)) = (chunk.entry(at), chunk.body(at).ok_or(Unread::Cold)?);
        Ok(Stored { sequence, time: entry.time, subject: self.subject(entry), header_bytes, whole })
    }

    fn want(&mut self, key: u64) {
        self.chunks.change(key, |chunk| {
            if let (Some(place), None, false) = (chunk.place, &chunk.bodies, chunk.is_loading) {
                chunk.is_loading = true;
                self.wanted.push_back((key, place));
            }
        });
    }

    /// What the disk has given for a chunk; less than all, if it could not. Returns how many are newly lost.
    pub fn loaded(&mut self, key: u64, place: Place, bodies: Vec<u8>, budget: &mut Budget) -> u64 {
        let before = self.unreadable.count();
        let moves = self.chunks.change(key, |chunk| {
            if chunk.place != Some(place) {
                return false;
            }
            budget.charge(chunk.count + bodies.len() / 512);
            (chunk.is_loading, chunk.bodies) =
                (false, (bodies.len() == chunk.bytes()).then(|| Arc::new(bodies)));
            for at in chunk.live_from(0) {
                let sequence = chunk.entry(at).sequence;
                if chunk.is_intact(at) {
                    self.unreadable.remove(sequence);
                } else {
                    self.unreadable.insert(sequence);
                }
            }
            std::mem::take(&mut chunk.is_moving) && chunk.bodies.is_some()
        });
        if moves {
            self.rebuild(key, budget);
        }
        self.unreadable.count().saturating_sub(before)
    }

    /// Has the next checkpoint write a chunk anew, if it is still at that place.
    pub fn relocate(&mut self, key: u64, place: Place, budget: &mut Budget) {
        match self.chunks.all().get(&key).filter(|chunk| chunk.place == Some(place)) {
            Some(chunk) if chunk.bodies.is_some() => self.rebuild(key, budget),
            Some(_) => {
                self.chunks.change(key, |chunk| chunk.is_moving = true);
                self.want(key);
            }
            None => {}
        }
    }

    /// A checkpoint has that version of a chunk. Returns whether it is the present one.
    pub fn written(&mut self, key: u64, version: u64, place: Place) -> bool {
        self.chunks.change(key, |chunk| {
            let is_same = chunk.count > 0 && chunk.version == version;
            if is_same {
                (chunk.place, chunk.index, chunk.is_used) = (Some(place), Arc::default(), false);
            }
            is_same
        })
    }

    /// Drops the bodies of a chunk that is at that place, unless it was used. Returns whether they stay.
    pub fn evict(&mut self, key: u64, place: Place) -> bool {
        self.chunks.change(key, |chunk| {
            if chunk.place == Some(place) && !std::mem::take(&mut chunk.is_used) {
                chunk.bodies = None;
            }
            chunk.place == Some(place) && chunk.bodies.is_some()
        })
    }

    /// Takes in a chunk that is on disk, by its index.
    pub fn restore(
        &mut self,
        key: u64,
        place: Place,
        mut index: &[u8],
        removed: &Removed,
    ) -> postcard::Result<()> {
        let (mut new, mut sequence, mut time, mut subject) = (Chunk::default(), 0, 0u64, String::new());
        while !index.is_empty() {
            let record: Record<'_>;
            (record, index) = postcard::take_from_bytes(index)?;
            (sequence, time) = (sequence + record.sequence, time.wrapping_add(record.time));
            subject.truncate(record.shared);
            subject.push_str(record.subject);
            let (at, entry) =
                (new.slots(), Entry { sequence, time, subject: 0, flags: record.flags, bytes: record.bytes });
            if removed[at / 64] & bit(at as u64) == 0 {
                new.push_slot(self.count_in(entry, &subject, record.ttl_seconds));
            } else {
                new.push_slot(entry);
                new.remove(at);
            }
        }
        new.place = Some(place);
        new.seal();
        self.chunks.change(key, |chunk| *chunk = new);
        Ok(())
    }

    /// Frees a part of a stream that was deleted. Returns whether there was one.
    pub fn dismantle(&mut self, budget: &mut Budget) -> bool {
        budget.charge(4);
        if let Some((key, _)) = self.chunks.around(u64::MAX) {
            budget.charge(32);
            self.chunks.change(key, std::mem::take);
            return true;
        }
        if self.ttls.pop_last().and(self.deadlines.pop_last()).is_some() {
            return true;
        }
        budget.charge(512);
        self.subjects.dismantle()
    }

    /// Recounts every running sum.
    pub fn check(&self) {
        let all = || self.chunks.entries(0);
        assert_eq!(
            (self.count, self.bytes),
            (all().count() as u64, all().map(|entry| self.size_of(entry)).sum())
        );
        assert!(all().all(|entry| self.siblings(entry).contains(entry.sequence)), "each is listed");
        let listed = (0..self.subjects.numbers()).map(|number| self.subjects.at(number).sequences.count());
        assert_eq!(listed.sum::<u64>(), self.count, "and no other");
        assert_eq!(self.ttls.len(), self.deadlines.len(), "each time to live ends");
        assert!(
            self.ttls.keys().all(|&sequence| self.get(sequence).is_some()),
            "at the latest with its message"
        );
        let weight =
            |kind: usize| self.chunks.all().values().map(|chunk| chunk.weight()[kind]).sum::<usize>();
        assert_eq!(self.chunks.weight, std::array::from_fn(weight), "memory of chunks");
    }
}
