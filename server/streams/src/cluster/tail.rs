//! The recent entries of a Raft log. Raft reads only these, never the write-ahead log.

use crate::base::members::Point;
use raft::eraftpb::{Entry, Snapshot};
use raft::{GetEntriesContext, RaftState, StorageError};
use std::collections::VecDeque;

#[derive(Debug)]
pub struct Tail {
    initial: RaftState,
    /// The term and index of the entry before the first one in `entries`.
    pub start: Point,
    pub entries: VecDeque<Entry>,
    /// The memory that the entries use.
    pub bytes: usize,
}

fn size(entry: &Entry) -> usize {
    size_of::<Entry>() + entry.data.len()
}

impl Tail {
    pub fn new(initial: RaftState, start: Point) -> Tail {
        Tail { initial, start, entries: VecDeque::new(), bytes: 0 }
    }

    /// Replaces all entries from this one's index on.
    pub fn append(&mut self, entry: Entry) {
        let kept = (entry.index - self.start.index - 1) as usize;
        self.bytes -= self.entries.drain(kept..).map(|entry| size(&entry)).sum::<usize>();
        self.bytes += size(&entry);
        self.entries.push_back(entry);
    }

    /// Drops the oldest entry for as long as `should_drop` returns true.
    pub fn drop_while(&mut self, should_drop: impl Fn(&Tail) -> bool) {
        while should_drop(self)
            && let Some(entry) = self.entries.pop_front()
        {
            self.start = Point { term: entry.term, index: entry.index };
            self.bytes -= size(&entry);
        }
        if self.entries.is_empty() {
            self.entries.shrink_to(4);
        }
    }

    fn position(&self, index: u64) -> raft::Result<usize> {
        Ok(index.checked_sub(self.start.index + 1).ok_or(StorageError::Compacted)? as usize)
    }
}

impl raft::Storage for Tail {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(self.initial.clone())
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        bytes_max: impl Into<Option<u64>>,
        _: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        let bytes_max = bytes_max.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += size(entry) as u64;
            entry.index == low || bytes <= bytes_max
        };
        Ok(self.entries.range(self.position(low)?..self.position(high)?).take_while(fits).cloned().collect())
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        if index == self.start.index {
            return Ok(self.start.term);
        }
        Ok(self.entries.get(self.position(index)?).ok_or(StorageError::Unavailable)?.term)
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.start.index + 1)
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.start.index + self.entries.len() as u64)
    }

    /// Raft's snapshots are not used, because the leader runs catch-ups outside of Raft.
    fn snapshot(&self, _: u64, _: u64) -> raft::Result<Snapshot> {
        Err(StorageError::SnapshotTemporarilyUnavailable.into())
    }
}
