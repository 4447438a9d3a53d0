//! The reads of a shard that are queued, in flight or waiting for a retry.

use crate::context::host::StreamId;
use crate::index::pager::Load;
use slab::Slab;
use std::collections::{BTreeSet, VecDeque};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Read {
    pub stream: StreamId,
    pub load: Load,
    pub attempt: u32,
    /// How many attempts have returned a damaged page.
    pub damaged: u32,
}

#[derive(Debug, Default)]
pub struct ReadQueue {
    pub queued: VecDeque<Read>,
    /// With their lengths.
    pub in_flight: Slab<(Read, usize)>,
    pub in_flight_bytes: usize,
    /// By the time of the next attempt.
    pub retries: BTreeSet<(u64, Read)>,
    pub started: u64,
}

impl ReadQueue {
    pub fn push(&mut self, stream: StreamId, load: Load) {
        self.queued.push_back(Read { stream, load, attempt: 0, damaged: 0 });
    }
}
