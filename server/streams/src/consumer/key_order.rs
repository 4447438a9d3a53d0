//! The queues of an ordered consumer, one for each key.
//!
//! The first open message of a key is its *head*. Only heads enter the lanes; the others stay parked behind
//! them. Like the lanes, the queues only index the open messages, and are rebuilt after a restart.

use crate::base::budget::Budget;
use crate::config::group_options::OrderedBy;
use crate::index::messages::{Messages, ReadError};
use crate::index::page::HAS_HEADERS;
use crate::index::sequences::Sequences;
use ringbolt_protocol::headers;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::task::{Poll, ready};
use twox_hash::XxHash3_64;

/// The memory of a key's entries in both maps.
const KEY_BYTES: usize = 96;

/// The hash of a key. Keys with the same hash share a queue, which keeps the order of each.
pub type Key = u64;

#[derive(Debug)]
pub struct KeyOrder {
    by: OrderedBy,
    /// The messages behind each key's head. Those that were removed meanwhile are skipped later.
    queues: BTreeMap<Key, Sequences>,
    /// The key of each head, by sequence.
    pub heads: BTreeMap<u64, Key>,
    /// The keys whose head is settled, and which need a new one.
    pub freed: VecDeque<Key>,
    /// The number of sequences in `queues`, and their memory.
    pub queued: usize,
    queued_bytes: usize,
    /// A key could not be read from disk. No later message may be queued before it.
    pub is_stalled: bool,
}

impl KeyOrder {
    /// Whether a message is behind the head of its key.
    pub fn is_queued(&self, key: Key, sequence: u64) -> bool {
        self.queues.get(&key).is_some_and(|queue| queue.contains(sequence))
    }

    pub fn new(by: OrderedBy) -> KeyOrder {
        KeyOrder {
            by,
            queues: BTreeMap::new(),
            heads: BTreeMap::new(),
            freed: VecDeque::new(),
            queued: 0,
            queued_bytes: 0,
            is_stalled: false,
        }
    }

    pub fn clear(&mut self) {
        *self = KeyOrder::new(self.by.clone());
    }

    pub fn bytes(&self) -> usize {
        self.queues.len() * KEY_BYTES + self.queued_bytes
    }

    /// Reads a message's key. `Pending` while the message is read from disk.
    pub fn key_of(
        &mut self,
        sequence: u64,
        messages: &mut Messages,
        budget: &mut Budget,
    ) -> Poll<Option<Key>> {
        budget.charge(4);
        let Some(entry) = ready!(messages.get(sequence)) else { return Poll::Ready(None) };
        let OrderedBy::Header(name) = &self.by else {
            return Poll::Ready(Some(XxHash3_64::oneshot(messages.subject(entry).as_bytes())));
        };
        if entry.flags & HAS_HEADERS == 0 {
            return Poll::Ready(None);
        }
        match messages.read(sequence, true) {
            Ok(message) => {
                budget.charge(message.header_bytes / 32);
                Poll::Ready(headers::find(message.parts().0, name).map(XxHash3_64::oneshot))
            }
            Err(ReadError::Absent | ReadError::Lost) => Poll::Ready(None),
            Err(ReadError::Cold) => Poll::Pending,
            Err(ReadError::Failing) => {
                self.is_stalled = true;
                Poll::Pending
            }
        }
    }

    /// Adds a message behind the earlier ones of its key. Returns whether it may be delivered now.
    pub fn push(&mut self, sequence: u64, key: Option<Key>) -> bool {
        let Some(key) = key else { return true };
        match self.queues.entry(key) {
            Entry::Vacant(vacant) => {
                vacant.insert(Sequences::None);
                self.heads.insert(sequence, key);
                true
            }
            Entry::Occupied(mut occupied) => {
                let queue = occupied.get_mut();
                self.queued_bytes -= queue.heap_bytes();
                queue.insert(sequence);
                self.queued_bytes += queue.heap_bytes();
                self.queued += 1;
                false
            }
        }
    }

    /// Frees the key of a settled message, if that was its head.
    pub fn release(&mut self, sequence: u64) {
        self.freed.extend(self.heads.remove(&sequence));
    }

    /// The next message of the first freed key. Keys without one are dropped.
    pub fn successor(&mut self, budget: &mut Budget) -> Poll<Option<u64>> {
        while let Some(key) = self.freed.front() {
            ready!(budget.take(2));
            if let Some(sequence) = self.queues[key].at_least(0) {
                return Poll::Ready(Some(sequence));
            }
            self.queues.remove(key);
            self.freed.pop_front();
        }
        Poll::Ready(None)
    }

    /// Takes the [`KeyOrder::successor`] out of its queue, and makes it the head if it is still open.
    pub fn advance(&mut self, sequence: u64, is_open: bool) {
        let key = self.freed[0];
        let queue = self.queues.get_mut(&key).expect("a freed key has a queue");
        self.queued_bytes -= queue.heap_bytes();
        queue.remove(sequence);
        self.queued_bytes += queue.heap_bytes();
        self.queued -= 1;
        if is_open {
            self.heads.insert(sequence, key);
            self.freed.pop_front();
        }
    }

    pub fn check(&self) {
        assert_eq!(self.queues.len(), self.heads.len() + self.freed.len(), "a key has a head or is freed");
        assert_eq!(
            self.queued as u64,
            self.queues.values().map(Sequences::count).sum::<u64>(),
            "queued keys"
        );
    }
}
