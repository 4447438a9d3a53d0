//! The read cache. It evicts index pages and blocks of message bodies with the clock algorithm. Each kind may
//! keep half of the cache, so that a replay of a stream does not evict the index.

use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::host::StreamId;
use crate::index::pager::{Load, Part};
use std::collections::VecDeque;

/// The number of items that are never evicted, because one command can need a few pages at once.
const ITEMS_MIN: usize = 4;
/// How long an item is kept for the reader that requested it.
const AWAITED_NANOS: u64 = SECOND;
/// The delay after two rounds of the clock hand that evicted nothing.
const RETRY_NANOS: u64 = 10 * MILLISECOND;

#[derive(Debug)]
struct Item {
    stream: StreamId,
    load: Load,
    bytes: usize,
    /// When the item was added, in monotonic nanoseconds.
    added: u64,
}

/// The items of one kind, with the clock hand at the front. An item stays and is counted until the hand
/// reaches it, even if its chunk no longer exists.
#[derive(Debug, Default)]
struct Ring {
    items: VecDeque<Item>,
    bytes: usize,
    /// How many items the hand has passed since it evicted one.
    passed: usize,
}

#[derive(Debug, Default)]
pub struct Cache {
    /// The blocks of bodies, then the index pages.
    rings: [Ring; 2],
}

impl Cache {
    pub fn bytes(&self) -> usize {
        self.rings[0].bytes + self.rings[1].bytes
    }

    pub fn add(&mut self, stream: StreamId, load: Load, bytes: usize, added: u64) {
        let ring = &mut self.rings[usize::from(load.part == Part::Page)];
        let bytes = bytes + 2 * size_of::<Item>();
        ring.bytes += bytes;
        ring.items.push_back(Item { stream, load, bytes, added });
    }

    /// Evicts items until the cache fits into `bytes_max`. `stays` receives each candidate and whether its
    /// reader may still wait for it, and either evicts it or returns true. Returns when to continue.
    pub fn shrink(
        &mut self,
        bytes_max: usize,
        now: u64,
        budget: &mut Budget,
        mut stays: impl FnMut(StreamId, Load, bool) -> bool,
    ) -> Option<u64> {
        earliest([0, 1].map(|kind| {
            let allowed = bytes_max.saturating_sub(self.rings[1 - kind].bytes).max(bytes_max / 2);
            let ring = &mut self.rings[kind];
            while ring.bytes > allowed && ring.items.len() > ITEMS_MIN {
                let item = ring.items.pop_front()?;
                if stays(item.stream, item.load, now < item.added + AWAITED_NANOS) {
                    ring.items.push_back(item);
                    ring.passed += 1;
                } else {
                    ring.bytes -= item.bytes;
                    ring.passed = 0;
                }
                if ring.passed > 2 * ring.items.len() {
                    ring.passed = 0;
                    return Some(now + RETRY_NANOS);
                }
                if budget.take(8).is_pending() {
                    // Without progress, time has to pass before the next attempt.
                    return Some(now + u64::from(ring.passed > 0));
                }
            }
            None
        }))
    }
}
