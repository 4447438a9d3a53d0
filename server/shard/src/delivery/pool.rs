//! Buffers and queues of one shard, used again instead of freed.

use super::segment::Segment;
use crate::identity::Nanos;
use std::collections::VecDeque;

/// Capacity of a fresh buffer: one small message should not cost a large buffer.
const FRESH_BYTES: usize = 2048;

const LENT_BYTES: usize = FRESH_BYTES + 4 * size_of::<Segment>();

/// A queue that once was longer is freed rather than kept.
const QUEUE_SEGMENTS_MAX: usize = 16;

/// From so many segments on it takes long to move the queues of many receivers.
pub(super) const LONG_QUEUE_SEGMENTS: usize = 48;

/// 2^32 over the golden ratio: however many of its multiples are taken, they are spread evenly.
const GOLDEN_STRIDE: u32 = 0x9e37_79b9;

/// A buffer that was not lent for so long, or twice as long, is freed; so many with a tick.
const UNUSED_NANOS: u64 = 1_000_000_000;
const FREED_AT_ONCE: usize = 128;

/// A bounded stack of empty buffers, and one of empty queues; the last returned is the first lent, and still
/// in the cache.
#[derive(Debug)]
pub struct BufferPool {
    free: Vec<Vec<u8>>,
    /// The bottom of that stack: buffers that were not lent since `aged_at`.
    aged: Vec<Vec<u8>>,
    aged_at: Nanos,
    /// What these leave of `buffers_max`.
    free_max: usize,
    queues: Vec<VecDeque<Segment>>,
    buffers_max: usize,
    /// A larger buffer is freed rather than kept.
    capacity_max: usize,
    pub hits: u64,
    pub misses: u64,
    /// Of queues that are lent.
    lent_bytes: usize,
    /// The last that a long queue drew.
    lot: u32,
}

impl BufferPool {
    pub fn new(buffers_max: usize, segment_bytes: usize) -> BufferPool {
        BufferPool {
            free: Vec::new(),
            aged: Vec::new(),
            aged_at: Nanos(0),
            free_max: buffers_max,
            queues: Vec::new(),
            buffers_max,
            capacity_max: 2 * segment_bytes,
            hits: 0,
            misses: 0,
            lent_bytes: 0,
            lot: 0,
        }
    }

    pub fn take(&mut self) -> Vec<u8> {
        self.take_or_make(FRESH_BYTES)
    }

    /// One with room for so many bytes from the beginning, unless one is free that has less.
    #[cold]
    pub fn take_whole(&mut self, bytes: usize) -> Vec<u8> {
        self.take_or_make(bytes)
    }

    #[inline]
    fn take_or_make(&mut self, bytes: usize) -> Vec<u8> {
        let Some(buffer) = self.free.pop() else { return self.take_aged_or_make(bytes) };
        self.hits += 1;
        debug_assert!(buffer.is_empty(), "what is lent is empty");
        buffer
    }

    #[cold]
    fn take_aged_or_make(&mut self, bytes: usize) -> Vec<u8> {
        let Some(buffer) = self.aged.pop() else {
            self.misses += 1;
            return Vec::with_capacity(bytes);
        };
        self.hits += 1;
        self.free_max += 1;
        buffer
    }

    pub fn give(&mut self, mut buffer: Vec<u8>) {
        let worth_keeping = (FRESH_BYTES..=self.capacity_max).contains(&buffer.capacity());
        if worth_keeping && self.free.len() < self.free_max {
            buffer.clear();
            self.free.push(buffer);
            debug_assert!(self.free() <= self.buffers_max, "idle memory is bounded");
        }
    }

    /// Takes the buffer of a segment that was sent or dropped back, if it has one of its own.
    pub fn give_segment(&mut self, segment: Segment) {
        if let Segment::Copied(buffer) = segment {
            self.give(buffer);
        }
    }

    /// A queue for a connection that has something to send.
    #[inline]
    pub fn take_queue(&mut self) -> VecDeque<Segment> {
        let queue = self.queues.pop().unwrap_or_default();
        debug_assert!(queue.is_empty(), "what is lent is empty");
        self.lent_bytes += LENT_BYTES;
        queue
    }

    /// A long queue doubles somewhere in its last quarter, the more likely the less room it has: those of a
    /// fan-out's receivers fill alike, and one message would move them all.
    #[cold]
    #[inline(never)]
    pub fn grow_in_time(&mut self, queue: &mut VecDeque<Segment>) {
        let (capacity, room) = (queue.capacity(), queue.capacity() - queue.len());
        if room <= capacity / 4 {
            self.lot = self.lot.wrapping_add(GOLDEN_STRIDE);
            // Four in `room`, since a message may add three segments and asks once.
            if (u64::from(self.lot) * room as u64) >> u32::BITS < 4 {
                queue.reserve_exact(room + capacity);
            }
        }
    }

    /// An idle connection keeps no memory for its queue.
    #[inline]
    pub fn give_queue(&mut self, queue: VecDeque<Segment>) {
        debug_assert!(queue.is_empty(), "what is queued would be lost");
        self.is_back(&queue);
        let worth_keeping = (1..=QUEUE_SEGMENTS_MAX).contains(&queue.capacity());
        if worth_keeping && self.queues.len() < self.buffers_max {
            self.queues.push(queue);
        }
    }

    /// A queue is given back, or discarded with what is in it. One without room was not lent.
    #[inline]
    pub fn is_back(&mut self, queue: &VecDeque<Segment>) {
        if queue.capacity() > 0 {
            debug_assert!(self.lent_bytes >= LENT_BYTES, "what comes back was lent");
            self.lent_bytes -= LENT_BYTES;
        }
    }

    /// Memory of queues that are lent, and of the buffer that each has at least.
    #[inline]
    pub fn lent_bytes(&self) -> usize {
        self.lent_bytes
    }

    /// Buffers that wait to be lent.
    pub fn free(&self) -> usize {
        self.free.len() + self.aged.len()
    }

    /// Frees some of those that nobody has needed for a while.
    pub fn pass_time(&mut self, now: Nanos) {
        if now.since(self.aged_at) < UNUSED_NANOS {
            return;
        }
        self.aged.truncate(self.aged.len().saturating_sub(FREED_AT_ONCE));
        if self.aged.is_empty() {
            std::mem::swap(&mut self.aged, &mut self.free);
            self.aged_at = now;
        }
        self.free_max = self.buffers_max - self.aged.len();
    }
}

/// What the queue of an outbox takes, with the buffer it has at least.
pub(super) fn lent_bytes_of(queue: &VecDeque<Segment>) -> usize {
    if queue.capacity() > 0 { LENT_BYTES } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_is_bounded_in_count_and_size_and_lends_empty_buffers() {
        let mut pool = BufferPool::new(2, 4096);
        for _ in 0..5 {
            pool.give(vec![1; 4096]);
        }
        pool.give(Vec::with_capacity(1 << 20));
        assert_eq!(pool.free(), 2);
        assert!(pool.take().is_empty());
        assert_eq!((pool.hits, pool.misses), (1, 0));
    }

    #[test]
    fn the_pool_keeps_as_many_buffers_as_are_needed_and_no_more() {
        let mut pool = BufferPool::new(1000, 4096);
        (0..1000).for_each(|_| pool.give(vec![1; 4096]));
        for tick in 1..=40 {
            let before = pool.free();
            pool.pass_time(Nanos(tick * UNUSED_NANOS / 10));
            assert!(before - pool.free() <= FREED_AT_ONCE);
            let needed = [(); 3].map(|()| pool.take());
            needed.into_iter().for_each(|buffer| pool.give(buffer));
        }
        assert_eq!((pool.free(), pool.misses), (3, 0));
    }
}
