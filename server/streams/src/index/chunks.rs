//! The chunks of a stream, with running totals of their memory, disk usage and unsaved changes.

use super::chunk::{BodiesPlace, Chunk};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The change in live bytes, by segment number.
pub type UsageChanges = BTreeMap<u64, i64>;

/// Bodies on disk whose chunk was emptied or is being rewritten, with the spare copy of their page that
/// follows them. The copy in the index file stays, because a replay may need it.
#[derive(Clone, Debug)]
pub struct Retired {
    pub sequences: Range<u64>,
    pub place: BodiesPlace,
    /// The length in the segment, including the page's copy if it is in the same segment.
    pub bytes: u64,
}

#[derive(Debug, Default)]
pub struct Chunks {
    /// A chunk's key is the sequence of its first row. Each chunk has a live message.
    by_key: BTreeMap<u64, Box<Chunk>>,
    /// Purged chunks that the totals still include.
    purged: BTreeMap<u64, Box<Chunk>>,
    /// The sum of [`Chunk::weight`].
    pub weight: [usize; 3],
    /// The deadline of each summary that has one.
    pub deadlines: BTreeSet<(u64, u64)>,
    /// Whether checkpoints save these chunks.
    pub is_durable: bool,
    /// The keys of chunks that were added, changed or dropped since a checkpoint saved them.
    unsaved: BTreeSet<u64>,
    pub usage_changes: UsageChanges,
    pub retired: Vec<Retired>,
}

/// One chunk's share of the totals.
#[derive(Default)]
struct Contribution {
    weight: [usize; 3],
    deadline: Option<(u64, u64)>,
    /// See [`super::chunk::Summary::disk_usage`].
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
        &self.by_key
    }

    pub fn last(&self) -> Option<(u64, &Chunk)> {
        self.by_key.last_key_value().map(|(&key, chunk)| (key, &**chunk))
    }

    /// The last chunk that starts at or before `sequence`.
    pub fn at_most(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        // Most lookups are at one of the ends, and these need no search.
        let found = self.by_key.last_key_value().filter(|(key, _)| **key <= sequence);
        let found = found.or_else(|| {
            self.by_key
                .first_key_value()
                .filter(|(key, chunk)| (**key..chunk.summary.end).contains(&sequence))
        });
        found.or_else(|| self.by_key.range(..=sequence).next_back()).map(|(&key, chunk)| (key, &**chunk))
    }

    /// The first chunk that ends after `sequence`.
    pub fn at_least(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        if let Some((&key, first)) = self.by_key.first_key_value()
            && sequence < first.summary.end
        {
            return Some((key, first));
        }
        let later = || self.by_key.range(sequence..).next().map(|(&key, chunk)| (key, &**chunk));
        self.at_most(sequence).filter(|(_, chunk)| sequence < chunk.summary.end).or_else(later)
    }

    /// The only chunk that can hold a live message with this sequence.
    pub fn around(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        self.at_most(sequence)
            .filter(|(_, chunk)| (chunk.summary.first_sequence()..chunk.summary.end).contains(&sequence))
    }

    /// Updates the totals after a chunk has changed.
    #[inline(always)]
    fn update_totals(&mut self, before: &Contribution, after: &Contribution) {
        self.weight =
            std::array::from_fn(|kind| self.weight[kind] + after.weight[kind] - before.weight[kind]);
        if before.deadline != after.deadline || before.usage != after.usage {
            self.update_deadlines_and_usage(before, after);
        }
    }

    #[cold]
    fn update_deadlines_and_usage(&mut self, before: &Contribution, after: &Contribution) {
        if let Some(deadline) = before.deadline {
            self.deadlines.remove(&deadline);
        }
        if let Some(deadline) = after.deadline {
            self.deadlines.insert(deadline);
        }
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
        if chunk.is_unsaved && self.is_durable {
            self.unsaved.insert(key);
        }
        self.update_totals(&Contribution::default(), &Contribution::of(&chunk));
        assert!(self.by_key.insert(key, chunk).is_none(), "chunks do not overlap");
    }

    /// Removes a chunk, which may be a purged one. Bodies that it has on disk are added to `retired`.
    pub fn remove(&mut self, key: u64) -> Box<Chunk> {
        let chunk = self.by_key.remove(&key).or_else(|| self.purged.remove(&key)).expect("the chunk exists");
        self.update_totals(&Contribution::of(&chunk), &Contribution::default());
        if self.is_durable {
            self.unsaved.insert(key);
        }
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
        let chunk = match self.by_key.last_entry().filter(|last| *last.key() == key) {
            Some(last) => last.into_mut(),
            None => self.by_key.get_mut(&key).expect("the chunk exists"),
        };
        let before = Contribution::of(chunk);
        let was_unsaved = chunk.is_unsaved;
        let result = change(chunk);
        let after = Contribution::of(chunk);
        if chunk.is_unsaved && !was_unsaved {
            self.unsaved.insert(key);
        }
        self.update_totals(&before, &after);
        result
    }

    pub fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// The first unsaved key at or after `key`.
    pub fn unsaved_from(&self, key: u64) -> Option<u64> {
        self.unsaved.range(key..).next().copied()
    }

    /// Marks the first unsaved key as saved, and returns it. Its chunk may no longer exist.
    pub fn pop_unsaved(&mut self) -> Option<u64> {
        let key = self.unsaved.pop_first()?;
        if let Some(chunk) = self.by_key.get_mut(&key) {
            chunk.is_unsaved = false;
        }
        Some(key)
    }

    /// Hides all chunks at once. Call [`Chunks::free_purged`] until it returns false.
    pub fn purge(&mut self) {
        self.purged.append(&mut self.by_key);
    }

    /// Frees one purged chunk. Returns whether there was one.
    pub fn free_purged(&mut self) -> bool {
        let Some(&key) = self.purged.keys().next() else { return false };
        self.remove(key);
        true
    }

    /// Asserts that the totals match the chunks.
    pub fn check(&self) {
        let chunks = || self.by_key.values().chain(self.purged.values());
        let weight = |kind: usize| chunks().map(|chunk| chunk.weight()[kind]).sum::<usize>();
        assert_eq!(self.weight, std::array::from_fn(weight), "memory of chunks");
        let deadlines: BTreeSet<_> = chunks().filter_map(|chunk| chunk.summary.deadline).collect();
        assert_eq!(self.deadlines, deadlines, "deadlines");
    }
}
