//! While a batch or more waits for a link, everyone may add a part of one, and is then held back until less
//! waits: nobody's request is behind all that others say.

use crate::base::ids::Nanos;
use std::collections::BTreeMap;

/// After so long it is enough if half of what the link may hold is free, since what waits may be others'.
const HELD_NANOS: u64 = 20_000_000;

/// Publishers share so many counts: beyond these parts, each of a crowd adds two messages.
const COUNTS: usize = 64;

/// What publishers have added since little waited, or for a while; by their places among connections.
#[derive(Debug)]
pub struct PublisherQuota {
    shared: [usize; COUNTS],
    /// Bytes that have left the link since.
    pub left: usize,
    /// Of each whose count is used up: what will have left with its last message.
    last: BTreeMap<u32, usize>,
    until: Nanos,
}

impl PublisherQuota {
    pub fn since(now: Nanos) -> PublisherQuota {
        PublisherQuota {
            shared: [0; COUNTS],
            left: 0,
            last: BTreeMap::new(),
            until: Nanos(now.0 + HELD_NANOS),
        }
    }

    pub fn is_over(&self, now: Nanos) -> bool {
        now >= self.until
    }

    /// Counts a message of so many bytes. Returns whether its publisher's count has more than a part.
    pub fn is_used_up(&mut self, slot: u32, bytes: usize, part_bytes: usize) -> bool {
        let shared = &mut self.shared[slot as usize % COUNTS];
        *shared += bytes;
        *shared > part_bytes
    }

    /// So many bytes wait with a publisher's message. Returns whether the last one that this was asked about
    /// has left, as that of who waits for an answer has.
    pub fn is_its_only(&mut self, slot: u32, pending_bytes: usize) -> bool {
        self.last.insert(slot, self.left + pending_bytes).is_none_or(|before| before <= self.left)
    }
}
