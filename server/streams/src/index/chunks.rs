//! The chunks of a stream, and the memory they take.

use super::chunk::{Chunk, Entry};
use std::collections::BTreeMap;

/// Each has a message. Its key is at or below its first sequence, and above all of the chunk before.
#[derive(Debug, Default)]
pub struct Chunks {
    all: BTreeMap<u64, Chunk>,
    /// The sum of [`Chunk::weight`].
    pub weight: [usize; 3],
}

impl Chunks {
    pub fn all(&self) -> &BTreeMap<u64, Chunk> {
        &self.all
    }

    /// The one that a sequence would be in.
    pub fn around(&self, sequence: u64) -> Option<(u64, &Chunk)> {
        self.all.range(..=sequence).next_back().map(|(&key, chunk)| (key, chunk))
    }

    /// Messages from that sequence on.
    pub fn entries(&self, from: u64) -> impl Iterator<Item = Entry> {
        let first = self.around(from);
        let later =
            std::iter::once(()).flat_map(move |()| self.all.range(first.map_or(0, |(key, _)| key + 1)..));
        let chunks = first.map(|(_, chunk)| chunk).into_iter().chain(later.map(|(_, chunk)| chunk));
        chunks.flat_map(move |chunk| chunk.live_from(chunk.rank(from)).map(|at| chunk.entry(at)))
    }

    /// The last message below a sequence.
    pub fn before(&self, end: u64) -> Option<Entry> {
        self.all
            .range(..end)
            .rev()
            .find_map(|(_, chunk)| chunk.live_before(chunk.rank(end)).map(|at| chunk.entry(at)))
    }

    /// Makes it if it is not there, and drops it if it is empty afterwards.
    pub fn change<R>(&mut self, key: u64, change: impl FnOnce(&mut Chunk) -> R) -> R {
        let weight = |chunk: &Chunk| if chunk.count == 0 { [0; 3] } else { chunk.weight() };
        let chunk = match self.all.last_entry().filter(|last| *last.key() == key) {
            Some(last) => last.into_mut(),
            None => self.all.entry(key).or_default(),
        };
        let before = weight(chunk);
        let result = change(chunk);
        let after = weight(chunk);
        self.weight = std::array::from_fn(|kind| self.weight[kind] + after[kind] - before[kind]);
        if chunk.count == 0 {
            self.all.remove(&key);
        }
        result
    }
}
