//! The chunks of a stream, with running totals of their memory, disk usage and unsaved changes.

use super::chunk::{BodiesPlace, Chunk};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Changes of live bytes, by segment.
pub type UsageChanges = BTreeMap<u64, i64>;

/// Bodies on disk whose chunk was emptied or is being rewritten, with the spare copy of their page that
/// follows them. The copy in the index file stays, because a replay may need it.
#[derive(Clone, Debug)]
pub struct Retired {
    pub sequences: Range<u64>,
    pub place: BodiesPlace,
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub struct Chunks {
    /// By the sequence of the first row. Each has a live message.
    all: BTreeMap<u64, Box<Chunk>>,
    /// Purged chunks that the totals still include.
    purged: BTreeMap<u64, Box<Chunk>>,
    /// The sum of [`Chunk::weight`].
    pub weight: [usize; 3],
    /// The deadline of each summary that has one.
    pub deadlines: BTreeSet<(u64, u64)>,
    /// Whether checkpoints save these chunks.
    pub is_durable: bool,
    /// Keys that were added, changed or dropped since a checkpoint saved them.
    unsaved: BTreeSet<u64>,
    pub usage_changes: UsageChanges,
    pub retired: Vec<Retired>,
}

/// What one chunk contributes to the totals.
#[derive(Default)]
struct Contribution {
    weight: [usize; 3],
    deadline: Option<(u64, u64)>,
    usage: [Option<(u64, u64)>; 2],
}

impl Contribution {
    #[inline]
    fn of(chunk: &Chunk) -> Contribution {
        let summary = &chunk.summary;
        Contribution { weight: chunk.weight(), deadline: summary.deadline, usage: summary.disk_usage() }
    }
}

impl Chunks {
    pub fn new(is_durable: bool) -> Chunks {
        Chunks { is_durable, ..Chunks::default() }
    }

    pub fn all(&self) -> &BTreeMap<u64, Box<Chunk>> {
        &self.all
    }

    pub fn last(&self) -> Option<(u64, &Chunk)> {
        self.all.last_key_value().map(|(&key, chunk)| (key, &**chunk))
    }

    /// The last chunk that starts at or before `sequence`.
    pub fn at_most(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        // Most lookups are at one of the ends, and these need no search.
        let found = self.all.last_key_value().filter(|(key, _)| **key <= sequence);
        let found = found.or_else(|| {
            self.all.first_key_value().filter(|(key, chunk)| (**key..chunk.summary.end).contains(&sequence))
        });
        found.or_else(|| self.all.range(..=sequence).next_back()).map(|(&key, chunk)| (key, &**chunk))
    }

    /// The first chunk that ends after `sequence`.
    pub fn at_least(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        if let Some((&key, first)) =
            self.all.first_key_value().filter(|(_, first)| sequence < first.summary.end)
        {
            return Some((key, first));
        }
        let later = || self.all.range(sequence..).next().map(|(&key, chunk)| (key, &**chunk));
        self.at_most(sequence).filter(|(_, chunk)| sequence < chunk.summary.end).or_else(later)
    }

    /// The only chunk that can hold a live message with this sequence.
    pub fn around(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        self.at_most(sequence)
            .filter(|(_, chunk)| (chunk.summary.first.0..chunk.summary.end).contains(&sequence))
    }

    #[inline(always)]
    fn replace(&mut self, before: &Contribution, after: &Contribution) {
        self.weight =
            std::array::from_fn(|kind| self.weight[kind] + after.weight[kind] - before.weight[kind]);
        if before.deadline != after.deadline || before.usage != after.usage {
            self.replace_indexed(before, after);
        }
    }

    #[cold]
    fn replace_indexed(&mut self, before: &Contribution, after: &Contribution) {
        before.deadline.inspect(|deadline| _ = self.deadlines.remove(deadline));
        self.deadlines.extend(after.deadline);
        if before.usage != after.usage {
            for (usage, sign) in [(before.usage, -1), (after.usage, 1)] {
                for (segment, bytes) in usage.into_iter().flatten() {
                    *self.usage_changes.entry(segment).or_default() += sign * bytes as i64;
                }
            }
        }
    }

    /// Adds a chunk. The next checkpoint saves it unless it is already on disk.
    pub fn insert(&mut self, key: u64, mut chunk: Box<Chunk>) {
        chunk.is_unsaved = !chunk.summary.is_written();
        self.unsaved.extend((chunk.is_unsaved && self.is_durable).then_some(key));
        self.replace(&Contribution::default(), &Contribution::of(&chunk));
        assert!(self.all.insert(key, chunk).is_none(), "chunks do not overlap");
    }

    pub fn remove(&mut self, key: u64) -> Box<Chunk> {
        let chunk = self.all.remove(&key).or_else(|| self.purged.remove(&key)).expect("the chunk exists");
        self.replace(&Contribution::of(&chunk), &Contribution::default());
        self.unsaved.extend(self.is_durable.then_some(key));
        if let Some(place) = chunk.summary.bodies_at {
            let page = chunk.summary.page_at.filter(|page| page.segment == place.segment);
            let bytes = u64::from(chunk.summary.stored_bytes()) + page.map_or(0, |page| page.bytes.into());
            self.retired.push(Retired { sequences: key..chunk.summary.end, place, bytes });
        }
        chunk
    }

    /// Changes a chunk. If `change` sets [`Chunk::is_unsaved`], the next checkpoint saves its summary.
    #[inline]
    pub fn change<R>(&mut self, key: u64, change: impl FnOnce(&mut Chunk) -> R) -> R {
        let chunk = match self.all.last_entry().filter(|last| *last.key() == key) {
            Some(last) => last.into_mut(),
            None => self.all.get_mut(&key).expect("the chunk exists"),
        };
        let (before, was_unsaved) = (Contribution::of(chunk), chunk.is_unsaved);
        let result = change(chunk);
        let after = Contribution::of(chunk);
        if chunk.is_unsaved && !was_unsaved {
            self.unsaved.insert(key);
        }
        self.replace(&before, &after);
        result
    }

    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    pub fn unsaved_from(&self, key: u64) -> Option<u64> {
        self.unsaved.range(key..).next().copied()
    }

    pub fn pop_unsaved(&mut self) -> Option<u64> {
        let key = self.unsaved.pop_first()?;
        self.all.entry(key).and_modify(|chunk| chunk.is_unsaved = false);
        Some(key)
    }

    /// Hides all chunks at once. Call [`Chunks::free_purged`] until it returns false.
    pub fn purge(&mut self) {
        self.purged.append(&mut self.all);
    }

    /// Frees one purged chunk. Returns whether there was one.
    pub fn free_purged(&mut self) -> bool {
        self.purged.keys().next().copied().map(|key| self.remove(key)).is_some()
    }

    /// Recomputes the totals.
    pub fn check(&self) {
        let all = || self.all.values().chain(self.purged.values());
        let weight = |kind: usize| all().map(|chunk| chunk.weight()[kind]).sum::<usize>();
        assert_eq!(self.weight, std::array::from_fn(weight), "memory of chunks");
        assert_eq!(self.deadlines, all().filter_map(|chunk| chunk.summary.deadline).collect(), "deadlines");
    }
}
