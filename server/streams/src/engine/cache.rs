//! Evicts index pages and blocks of bodies with the clock algorithm. Each kind may keep half of the cache, so
//! that a replay does not push out the index.

use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::base::time::{MILLISECOND, SECOND};
use crate::context::host::StreamId;
use crate::index::pager::{Load, Part};
use std::collections::VecDeque;

/// One command can need a few pages at once.
const ITEMS_MIN: usize = 4;
/// How long an item is kept for the reader that asked for it.
const AWAITED_NANOS: u64 = SECOND;
const RETRY_NANOS: u64 = 10 * MILLISECOND;

#[derive(Debug)]
struct Item {
    stream: StreamId,
    load: Load,
    bytes: usize,
    added: u64,
}

/// Items stay here, and are counted, until the hand reaches them, even if their chunk is gone.
#[derive(Debug, Default)]
struct Ring {
    items: VecDeque<Item>,
    bytes: usize,
    /// How many items the hand has passed since it evicted one.
    passed: usize,
}

/// Blocks, then pages.
#[derive(Debug, Default)]
pub struct Cache([Ring; 2]);

impl Cache {
    pub fn bytes(&self) -> usize {
        self.0[0].bytes + self.0[1].bytes
    }

    pub fn add(&mut self, stream: StreamId, load: Load, bytes: usize, added: u64) {
        let (ring, bytes) =
            (&mut self.0[usize::from(load.part == Part::Page)], bytes + 2 * size_of::<Item>());
        ring.bytes += bytes;
        ring.items.push_back(Item { stream, load, bytes, added });
    }

    /// Offers items to `stays`, with whether they may still be awaited. Returns when there is more to evict.
    pub fn shrink(
        &mut self,
        bytes_max: usize,
        now: u64,
        budget: &mut Budget,
        mut stays: impl FnMut(StreamId, Load, bool) -> bool,
    ) -> Option<u64> {
        earliest([0, 1].map(|kind| {
            let allowed = bytes_max.saturating_sub(self.0[1 - kind].bytes).max(bytes_max / 2);
            let ring = &mut self.0[kind];
            while ring.bytes > allowed && ring.items.len() > ITEMS_MIN {
                let item = ring.items.pop_front()?;
                if stays(item.stream, item.load, now < item.added + AWAITED_NANOS) {
                    ring.items.push_back(item);
                    ring.passed += 1;
                } else {
                    (ring.bytes, ring.passed) = (ring.bytes - item.bytes, 0);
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
