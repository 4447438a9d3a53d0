//! The subject cache, which maps text to an id and a match set.
//!
//! When the cache is full, the CLOCK algorithm evicts subjects that no connection has pinned by interning.
//! Unpinned subjects have a reserve that pins cannot take. If nothing can be evicted, a subject uses a
//! scratch entry that the next one overwrites. Match sets have a separate memory limit; the oldest are
//! dropped and recomputed on demand. Periodic rounds evict unused entries.

mod quota;

pub use quota::Quota;

use super::{MatchSet, Router, Target, kind_of};
use crate::HashSeed;
use crate::budget::step_check;
use crate::budget::steps::{BYTES_PER_STEP, EVICT_STEPS};
use crate::collections::segmented_map::{SegmentedTable, shrink};
use compact_str::CompactString;
use foldhash::fast::FixedState;
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::swar;
use std::collections::VecDeque;
use std::hash::BuildHasher;
use std::ops::{Index, IndexMut};
use std::rc::Rc;

/// The index of a subject in the cache.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SubjectId(u32);

impl SubjectId {
    /// The id of an unresolved subject.
    pub const NONE: SubjectId = SubjectId(u32::MAX);
}

/// The entry every unpinned subject shares when the table is full of pinned ones.
const SCRATCH: SubjectId = SubjectId(0);
/// Longer subjects use the scratch entry, so that unrealistic ones cannot fill the cache.
const TEXT_BYTES_MAX: usize = 256;

/// Above this cache size, key-value subjects also use the scratch entry.
const KEYS_MAX: usize = 4096;
/// An index slot and its hash byte, at two-thirds occupancy.
const INDEX_BYTES: usize = (size_of::<u32>() + 1) * 3 / 2;
/// Free ids scanned per step.
const IDS_PER_STEP: usize = 32;
/// The generation of a match set that is not computed.
const NEVER: u64 = 0;

#[derive(Debug)]
struct Entry {
    text: CompactString,
    hash: u64,
    /// See [`Subjects::stamp`].
    stamp: u64,
    match_set: MatchSet,
    /// The bucket's generation when the match set was computed.
    generation: u64,
    kind: u8,
    /// The entry is in the queue of match sets with heap memory.
    heavy: bool,
    pins: u32,
    /// Used since the clock hand last passed.
    recent: bool,
}

impl Entry {
    fn empty(pins: u32) -> Box<Entry> {
        Box::new(Entry {
            text: CompactString::default(),
            hash: 0,
            stamp: 0,
            match_set: MatchSet::default(),
            generation: NEVER,
            kind: 0,
            heavy: false,
            pins,
            recent: false,
        })
    }

    fn is_unused(&self) -> bool {
        self.pins == 0 && !self.recent
    }
}

/// Entries by id. Boxed, so that growing the vector moves little.
#[derive(Debug)]
struct Entries(Vec<Option<Box<Entry>>>);

impl Entries {
    fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().flatten().map(|entry| &**entry)
    }
}

impl Index<u32> for Entries {
    type Output = Entry;

    #[inline]
    fn index(&self, number: u32) -> &Entry {
        self.0[number as usize].as_ref().expect("the subject is fresh or pinned")
    }
}

impl IndexMut<u32> for Entries {
    #[inline]
    fn index_mut(&mut self, number: u32) -> &mut Entry {
        self.0[number as usize].as_mut().expect("the subject is fresh or pinned")
    }
}

/// The remaining work of a round of [`Subjects::evict_unused`].
#[derive(Clone, Copy, Debug)]
pub struct Round {
    match_sets: usize,
    numbers: usize,
}

#[derive(Debug)]
pub struct Subjects {
    /// Ids by hash. Storing only ids reduces cache misses.
    index: SegmentedTable<u32>,
    entries: Entries,
    /// Ids of evicted subjects.
    free: Vec<u32>,
    hand: u32,
    pinned: usize,
    /// The number of stamps issued.
    stamps: u64,
    quota: Rc<Quota>,
    /// Heap memory of subject strings.
    texts_bytes: usize,
    /// Heap memory of match sets, and the entries that have some, oldest first.
    match_sets_bytes: usize,
    heavy: VecDeque<SubjectId>,
    state: FixedState,
    pub hits: u64,
    pub misses: u64,
    /// The total and maximum recipient counts of computed match sets.
    pub receivers: u64,
    pub receivers_max: u64,
}

impl Subjects {
    /// An iterator that frees the contents one item at a time.
    pub fn into_parts(self) -> impl Iterator<Item = ()> {
        self.quota.subjects.update(|all| all - self.len());
        self.quota.pinned.update(|all| all - self.pinned);
        self.quota.match_sets_bytes.update(|all| all - self.match_sets_bytes);
        self.entries.0.into_iter().map(drop)
    }

    pub fn new(seed: HashSeed, quota: Rc<Quota>) -> Subjects {
        Subjects {
            index: SegmentedTable::default(),
            entries: Entries(vec![Some(Entry::empty(1))]),
            free: Vec::new(),
            hand: 0,
            pinned: 0,
            stamps: 0,
            quota,
            texts_bytes: 0,
            match_sets_bytes: 0,
            heavy: VecDeque::new(),
            state: seed.table(),
            hits: 0,
            misses: 0,
            receivers: 0,
            receivers_max: 0,
        }
    }

    /// The hash every shard of this process agrees on.
    #[inline]
    pub fn hash(&self, subject: Subject<'_>) -> u64 {
        self.state.hash_one(subject.as_bytes())
    }

    /// Resolves client text, or returns `None` if it is not a NATS subject. Cached subjects are already
    /// validated.
    #[inline]
    pub fn resolve_relaxed(&mut self, text: &[u8]) -> Option<SubjectId> {
        let hash = self.state.hash_one(text);
        if let Some(known) = self.find(hash, text) {
            return Some(known);
        }
        Subject::relaxed(text).ok().map(|subject| self.insert(subject, hash, self.passes(text)))
    }

    #[inline]
    pub fn resolve(&mut self, subject: Subject<'_>) -> SubjectId {
        let hash = self.hash(subject);
        match self.find(hash, subject.as_bytes()) {
            Some(known) => known,
            None => self.insert(subject, hash, false),
        }
    }

    /// Resolves a subject that another shard has validated and hashed.
    #[inline(always)]
    pub fn resolve_of_shard(&mut self, text: &[u8], hash: u64) -> SubjectId {
        debug_assert_eq!(self.state.hash_one(text), hash, "shards share the hash seed");
        match self.find(hash, text) {
            Some(known) => known,
            None => self.insert_of_shard(text, hash),
        }
    }

    #[cold]
    fn insert_of_shard(&mut self, text: &[u8], hash: u64) -> SubjectId {
        let text = std::str::from_utf8(text).expect("the subject is valid UTF-8");
        self.insert(Subject::trusted(text), hash, false)
    }

    /// Looks up a subject and marks it as used.
    #[inline(always)]
    fn find(&mut self, hash: u64, text: &[u8]) -> Option<SubjectId> {
        // The first candidate nearly always matches, and comparing inside the search would prevent inlining.
        let &index = self.index.of(hash).find(hash, |_| true)?;
        let entry = &mut self.entries[index];
        if !swar::same(entry.text.as_bytes(), text) {
            return self.find_further(hash, text);
        }
        entry.recent = true;
        Some(SubjectId(index))
    }

    #[cold]
    #[inline(never)]
    fn find_further(&mut self, hash: u64, text: &[u8]) -> Option<SubjectId> {
        self.find_by_text(hash, text).inspect(|id| self.entries[id.0].recent = true)
    }

    /// Compares all candidates, without marking a use.
    fn find_by_text(&self, hash: u64, text: &[u8]) -> Option<SubjectId> {
        let found = self.index.of(hash).find(hash, |&index| self.entries[index].text.as_bytes() == text);
        found.map(|&index| SubjectId(index))
    }

    /// Whether `id` still refers to `text`. A match counts as a use.
    #[inline]
    pub fn is(&mut self, id: SubjectId, text: &[u8]) -> bool {
        let Some(Some(entry)) = self.entries.0.get_mut(id.0 as usize) else { return false };
        if !swar::same(entry.text.as_bytes(), text) {
            return false;
        }
        entry.recent = true;
        true
    }

    /// A number for the subject that, unlike its id, is never reused.
    #[inline]
    pub fn stamp(&self, id: SubjectId) -> u64 {
        self.entries[id.0].stamp
    }

    pub fn text(&self, id: SubjectId) -> &str {
        &self.entries[id.0].text
    }

    /// Resolves and pins an interned subject. Returns `None` if the cache or the account's pin quota is full.
    pub fn pin(&mut self, subject: Subject<'_>) -> Option<SubjectId> {
        let hash = self.hash(subject);
        let known = self.find(hash, subject.as_bytes());
        let is_first = known.is_none_or(|id| self.entries[id.0].pins == 0);
        if is_first && !self.quota.may_pin(self.pinned) {
            return None;
        }
        let id = known.unwrap_or_else(|| {
            let place = self.place_for(subject, true);
            self.put(subject, hash, place)
        });
        if id == SCRATCH {
            return None;
        }
        self.entries[id.0].pins += 1;
        self.pinned += usize::from(is_first);
        self.quota.pinned.update(|all| all + usize::from(is_first));
        Some(id)
    }

    pub fn unpin(&mut self, id: SubjectId) {
        let entry = &mut self.entries[id.0];
        assert!(entry.pins > 0 && id != SCRATCH, "unpinned more often than pinned");
        entry.pins -= 1;
        let was_last = usize::from(entry.pins == 0);
        self.pinned -= was_last;
        self.quota.pinned.update(|all| all - was_last);
    }

    /// A subject's text, hash and match set, recomputed if interest has changed.
    #[inline]
    pub fn match_set(&mut self, id: SubjectId, router: &Router) -> (&str, u64, &MatchSet) {
        let entry = &self.entries[id.0];
        let entry = if entry.generation == router.generation(entry.kind) {
            self.hits += 1;
            &self.entries[id.0]
        } else {
            self.refresh(id, router)
        };
        (&entry.text, entry.hash, &entry.match_set)
    }

    /// Whether a subject with a fresh match set has the recipients of `first`, which had this stamp.
    #[inline]
    pub fn continues(&self, id: SubjectId, (first, stamp): (SubjectId, u64)) -> bool {
        let first = &self.entries[first.0];
        first.stamp == stamp
            && first.generation != NEVER
            && self.entries[id.0].match_set.continues(&first.match_set)
    }

    /// Invalidates the match set of one subject.
    pub fn invalidate(&mut self, subject: Subject<'_>) {
        if let Some(id) = self.find_by_text(self.hash(subject), subject.as_bytes()) {
            self.entries[id.0].generation = NEVER;
        }
        self.entries[0].generation = NEVER;
    }

    /// Verifies the totals and returns the number of pins.
    pub fn check(&self) -> u64 {
        assert_eq!(self.index.count(), self.len(), "the subject is indexed");
        assert_eq!(self.entries.iter().count(), 1 + self.len(), "every vacant slot is listed as free");
        assert_eq!(self.entries[0].pins, 1, "the scratch entry stays pinned");
        assert_eq!(1 + self.pinned, self.entries.iter().filter(|entry| entry.pins > 0).count(), "pinned");
        let match_sets = self.entries.iter().map(|entry| entry.match_set.heap_bytes());
        assert_eq!(self.match_sets_bytes, match_sets.sum::<usize>(), "bytes of match sets");
        let texts = self.entries.iter().map(|entry| text_bytes(&entry.text));
        assert_eq!(self.texts_bytes, texts.sum::<usize>(), "bytes of subjects");
        let heavy = self.entries.iter().filter(|entry| entry.heavy);
        assert_eq!(self.heavy.len(), heavy.count(), "large match sets are queued for eviction");
        let light = |entry: &Entry| entry.heavy || entry.match_set.heap_bytes() == 0;
        assert!(self.entries.iter().all(light), "large match sets are queued for eviction");
        self.entries.iter().skip(1).map(|entry| u64::from(entry.pins)).sum()
    }

    /// Heap memory of the match sets.
    pub fn match_sets_bytes(&self) -> usize {
        self.match_sets_bytes
    }

    /// Total memory use.
    pub fn bytes(&self) -> usize {
        let numbers =
            self.entries.0.capacity() * size_of::<usize>() + self.free.capacity() * size_of::<u32>();
        let table = self.len() * (size_of::<Entry>() + INDEX_BYTES);
        numbers + table + self.texts_bytes + self.match_sets_bytes
    }

    pub fn len(&self) -> usize {
        self.entries.0.len() - 1 - self.free.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether to bypass the cache. Ack subjects are used once, and key-value keys can outnumber all other
    /// subjects.
    #[inline]
    fn passes(&self, text: &[u8]) -> bool {
        let is_of_keys =
            || self.len() >= KEYS_MAX && (text.starts_with(b"$KV.") || text.starts_with(b"$JS."));
        text[0] == b'$' && (text.starts_with(b"$JS.ACK.") || is_of_keys())
    }

    #[cold]
    fn insert(&mut self, subject: Subject<'_>, hash: u64, passes: bool) -> SubjectId {
        let place = if passes { SCRATCH.0 } else { self.place_for(subject, false) };
        self.put(subject, hash, place)
    }

    /// Returns an unindexed entry: new, evicted or the scratch entry.
    fn place_for(&mut self, subject: Subject<'_>, is_pinned: bool) -> u32 {
        if subject.as_str().len() > TEXT_BYTES_MAX {
            return SCRATCH.0;
        }
        if !self.quota.has_place(self.len(), self.pinned, is_pinned) {
            return self.evict();
        }
        let number = self.free.pop().unwrap_or_else(|| {
            self.entries.0.push(None);
            (self.entries.0.len() - 1) as u32
        });
        self.entries.0[number as usize] = Some(Entry::empty(0));
        self.quota.subjects.update(|all| all + 1);
        number
    }

    fn put(&mut self, subject: Subject<'_>, hash: u64, index: u32) -> SubjectId {
        let entry = &mut self.entries[index];
        self.texts_bytes -= text_bytes(&entry.text);
        entry.text = subject.as_str().into();
        self.texts_bytes += text_bytes(&entry.text);
        entry.hash = hash;
        self.stamps += 1;
        entry.stamp = self.stamps;
        entry.kind = kind_of(subject.as_str(), &self.state);
        entry.generation = NEVER;
        if index != SCRATCH.0 {
            entry.recent = true;
            self.index.of_mut(hash).insert_unique(hash, index, |&own| self.entries[own].hash);
        }
        debug_assert!(self.len() <= self.quota.subjects_max + self.quota.unpinned_reserve());
        SubjectId(index)
    }

    #[cold]
    #[inline(never)]
    fn refresh(&mut self, id: SubjectId, router: &Router) -> &Entry {
        self.misses += 1;
        let entry = &mut self.entries[id.0];
        debug_assert_ne!(router.generation(entry.kind), NEVER, "invalid generation");
        let before = entry.match_set.heap_bytes();
        router.match_into(Subject::trusted(&entry.text), &mut entry.match_set);
        entry.match_set.foreign = Subject::new(entry.text.as_bytes()).is_err();
        entry.match_set.by_receiver &= !entry.match_set.foreign;
        entry.generation = router.generation(entry.kind);
        let receivers = (entry.match_set.plain.len() + entry.match_set.groups.len()) as u64;
        self.receivers += receivers;
        self.receivers_max = self.receivers_max.max(receivers);
        self.account_match_set(id, before);
        &self.entries[id.0]
    }

    /// Swaps a fresh match set's plain subscriptions with the empty `list`, and invalidates the match set.
    pub fn exchange_plain(&mut self, id: SubjectId, list: &mut Vec<Target>) {
        let entry = &mut self.entries[id.0];
        debug_assert!(entry.generation != NEVER && list.is_empty(), "needs a fresh set and an empty list");
        let before = entry.match_set.heap_bytes();
        *list = std::mem::replace(&mut entry.match_set.plain, std::mem::take(list).into()).into_vec();
        entry.generation = NEVER;
        self.account_match_set(id, before);
    }

    /// Accounts for a match set whose size was `before`, and evicts others if needed.
    fn account_match_set(&mut self, id: SubjectId, before: usize) {
        let entry = &mut self.entries[id.0];
        let after = entry.match_set.heap_bytes();
        if after != before {
            self.match_sets_bytes = self.match_sets_bytes - before + after;
            self.quota.match_sets_bytes.update(|all| all - before + after);
            if !std::mem::replace(&mut entry.heavy, true) {
                self.heavy.push_back(id);
            }
            // Other accounts may have cut this one's quota sharply, so shrink gradually.
            let enough = self.match_sets_bytes.saturating_sub(2 * after.saturating_sub(before));
            while self.match_sets_bytes > enough
                && !self.quota.fits_match_sets(self.match_sets_bytes)
                && self.drop_oldest_match_set(id)
            {}
        }
    }

    /// Drops the oldest match set other than `kept`. Returns whether there was one.
    fn drop_oldest_match_set(&mut self, kept: SubjectId) -> bool {
        let Some(oldest) = self.heavy.pop_front() else { return false };
        if oldest == kept {
            self.heavy.push_back(kept);
            return self.heavy.len() > 1;
        }
        self.drop_match_set(oldest);
        true
    }

    /// Drops a match set that was removed from the `heavy` queue.
    fn drop_match_set(&mut self, id: SubjectId) {
        let entry = &mut self.entries[id.0];
        entry.heavy = false;
        entry.generation = NEVER;
        let match_set = std::mem::take(&mut entry.match_set);
        debug_assert!(match_set.heap_bytes() <= self.match_sets_bytes, "accounting underflow");
        self.match_sets_bytes -= match_set.heap_bytes();
        self.quota.match_sets_bytes.update(|all| all - match_set.heap_bytes());
    }

    /// Starts an eviction round over the current entries.
    pub fn round(&self) -> Round {
        Round { match_sets: self.heavy.len(), numbers: self.entries.0.len() - 1 }
    }

    /// Evicts entries unused since the last round, for about `steps`. Returns the unused steps, which are 0
    /// unless the round is complete.
    pub fn evict_unused(&mut self, round: &mut Round, mut steps: usize) -> usize {
        while steps > 0 && round.match_sets > 0 {
            round.match_sets -= 1;
            steps = steps.saturating_sub(self.drop_unused_match_set());
        }
        while steps > 0 && round.numbers > 0 {
            steps = steps.saturating_sub(self.evict_unused_subject(round.numbers as u32));
            round.numbers -= 1;
            if round.numbers == 0 {
                steps = steps.saturating_sub(self.trim_ids());
            }
        }
        steps
    }

    /// Frees the trailing unused ids if they are the majority. Returns the cost.
    fn trim_ids(&mut self) -> usize {
        let before = self.entries.0.len();
        if self.free.len() < before / 2 {
            return 0;
        }
        let count = 1 + self.entries.0.iter().rposition(Option::is_some).expect("the scratch entry exists");
        if count <= before / 2 {
            self.entries.0.truncate(count);
            self.entries.0.shrink_to_fit();
            self.free.retain(|&number| (number as usize) < count);
            self.free.shrink_to_fit();
            self.heavy.shrink_to_fit();
        }
        (before - count) / IDS_PER_STEP
    }

    /// Drops the oldest match set if it is unused. Returns the cost.
    fn drop_unused_match_set(&mut self) -> usize {
        step_check::record(1);
        let Some(oldest) = self.heavy.pop_front() else { return 1 };
        let entry = &self.entries[oldest.0];
        if !entry.is_unused() {
            self.heavy.push_back(oldest);
            return 1;
        }
        let steps =
            EVICT_STEPS + entry.match_set.groups.len() + entry.match_set.heap_bytes() / BYTES_PER_STEP;
        self.drop_match_set(oldest);
        steps
    }

    /// Evicts a subject if it is unused. Returns the cost.
    fn evict_unused_subject(&mut self, number: u32) -> usize {
        step_check::record(1);
        let Some(entry) = &mut self.entries.0[number as usize] else { return 1 };
        if !entry.is_unused() || entry.heavy {
            entry.recent = false;
            return 1;
        }
        self.texts_bytes -= text_bytes(&entry.text);
        self.remove_from_index(number);
        self.entries.0[number as usize] = None;
        self.free.push(number);
        self.quota.subjects.update(|all| all - 1);
        EVICT_STEPS
    }

    fn remove_from_index(&mut self, number: u32) {
        let hash = self.entries[number].hash;
        let part = self.index.of_mut(hash);
        let place = part.find_entry(hash, |&own| own == number);
        place.expect("the subject is indexed").remove();
        shrink(part, |&own| self.entries[own].hash);
    }

    /// Frees the next unpinned entry that was not used for a whole round of the hand.
    fn evict(&mut self) -> u32 {
        let count = self.entries.0.len() as u32;
        // Two sweeps clear every `recent` flag. The cap keeps one message from scanning a large, fully pinned
        // cache.
        for _ in 0..(2 * count).min(256) {
            self.hand = if self.hand + 1 >= count { 1 } else { self.hand + 1 };
            if self.hand >= count {
                break;
            }
            let Some(entry) = &mut self.entries.0[self.hand as usize] else { continue };
            if entry.pins > 0 {
                continue;
            }
            if std::mem::take(&mut entry.recent) {
                continue;
            }
            debug_assert_ne!(self.hand, SCRATCH.0, "the scratch entry stays pinned");
            self.remove_from_index(self.hand);
            return self.hand;
        }
        SCRATCH.0
    }
}

fn text_bytes(text: &CompactString) -> usize {
    if text.is_heap_allocated() { text.capacity() } else { 0 }
}

#[cfg(test)]
mod tests;
