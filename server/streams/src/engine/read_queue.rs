//! The reads of a shard that are queued, in flight or waiting for a retry.

use crate::context::host::StreamId;
use crate::index::pager::Load;
use slab::Slab;
use std::collections::{BTreeSet, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Read {
    pub stream: StreamId,
    pub load: Load,
    /// How many attempts have failed.
    pub attempt: u32,
    /// How many attempts have returned a damaged page.
    pub damaged: u32,
}

#[derive(Debug, Default)]
pub struct ReadQueue {
    pub queued: VecDeque<Read>,
    /// The started reads by tag, each with its length in bytes.
    pub in_flight: Slab<(Read, usize)>,
    pub in_flight_bytes: usize,
    /// Ordered by the time of the next attempt, in monotonic nanoseconds.
    pub retries: BTreeSet<(u64, Read)>,
    /// The total number of started reads, for the metrics.
    pub started: u64,
}

impl ReadQueue {
    pub fn push(&mut self, stream: StreamId, load: Load) {
        self.queued.push_back(Read { stream, load, attempt: 0, damaged: 0 });
    }
}
