//! Fairness on a backlogged mesh link. Each publisher may add part of a batch and is then paused, so that a
//! request does not wait behind all bulk traffic.

use crate::base::ids::Nanos;
use std::collections::BTreeMap;

/// After this long, publishers resume at half of the link's limit, since the backlog may not be theirs.
const HELD_NANOS: u64 = 20_000_000;

/// Publishers share this many counters. Beyond their quota, each can add two more messages.
const COUNTS: usize = 64;

/// Bytes added by publishers during the current backlog period, by connection slot.
#[derive(Debug)]
pub struct PublisherQuota {
    shared: [usize; COUNTS],
    /// Bytes sent in this period.
    pub left: usize,
    /// For each publisher over quota, the value of `left` at which its last message will have been sent.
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

    /// Counts a message. Returns whether the publisher's counter exceeds the quota.
    pub fn is_used_up(&mut self, slot: u32, bytes: usize, part_bytes: usize) -> bool {
        let shared = &mut self.shared[slot as usize % COUNTS];
        *shared += bytes;
        *shared > part_bytes
    }

    /// Records a message's position. Returns whether the publisher's previous one was sent, as it is for a
    /// client that waits for replies.
    pub fn is_only_queued(&mut self, slot: u32, pending_bytes: usize) -> bool {
        self.last.insert(slot, self.left + pending_bytes).is_none_or(|before| before <= self.left)
    }
}
