//! Reusable buffers and queues.
//!
//! Outboxes are accounted for by length, but a reused buffer may be far larger. A large buffer is therefore
//! lent only as the first of a queue or after a full one. While outboxes hold much memory, the pool is in
//! **compact** mode: it lends only small buffers, deliveries start a new one every two pages, and finished
//! buffers are shrunk to fit.

use super::payload_cache::PayloadCache;
use super::segment::Segment;
use crate::base::ids::Nanos;
use bytes::Bytes;
use ringbolt_protocol::command::Flags;
use std::collections::VecDeque;

/// Capacity of a fresh buffer: one small message should not cost a large buffer.
const FRESH_BYTES: usize = 2048;

/// The segment size in compact mode. A fan-out's buffers fill in step, so growing them to full segments would
/// make one message move megabytes to new pages.
const COMPACT_SEGMENT_BYTES: usize = 8 << 10;

const LENT_BYTES: usize = FRESH_BYTES + 4 * size_of::<Segment>();

/// Small buffers reserved for partial input. One that has grown returns to the general pool.
const PARTIALS_MAX: usize = 16;

/// Queues with more capacity are freed instead of pooled.
const QUEUE_SEGMENTS_MAX: usize = 16;

/// From this length, reallocating many subscribers' queues at once is slow.
pub(super) const LONG_QUEUE_SEGMENTS: usize = 48;

/// 2^32 divided by the golden ratio, whose multiples are evenly spread.
const GOLDEN_STRIDE: u32 = 0x9e37_79b9;

/// Buffers are freed after one to two such idle periods, in limited numbers per tick.
const UNUSED_NANOS: u64 = 1_000_000_000;
const FREED_AT_ONCE: usize = 128;

/// Compact mode starts when outboxes hold this fraction of shard memory. Until then, a buffer's capacity can
/// be four times its length plus 2 KiB.
const QUEUED_OF_MEMORY: usize = 64;
/// Large buffers are not lent once the first buffers of all queues, which are never shrunk, could use this
/// fraction of shard memory. As many again may be in flight.
const FIRST_BUFFERS_OF_MEMORY: usize = 32;

/// Bounded stacks of empty buffers and queues. The most recently returned item is still in the CPU cache.
#[derive(Debug)]
pub struct BufferPool {
    /// Buffers of the initial size, and buffers that have grown.
    small: Vec<Vec<u8>>,
    large: Vec<Vec<u8>>,
    /// Buffers that have been idle since `aged_at`.
    aged: Vec<Vec<u8>>,
    aged_at: Nanos,
    /// `buffers_max` minus the aged buffers.
    free_max: usize,
    /// Kept apart, or outboxes would prefer them to large buffers and grow them.
    partials: Vec<Vec<u8>>,
    queues: Vec<VecDeque<Segment>>,
    buffers_max: usize,
    /// A larger buffer is freed rather than kept.
    capacity_max: usize,
    pub hits: u64,
    pub misses: u64,
    /// Memory of the lent queues.
    lent_bytes: usize,
    /// The last value of the sequence that staggers queue growth.
    lot: u32,
    is_compact: bool,
    /// Outbox bytes above which compact mode applies.
    compact_above: usize,
    /// Outbox bytes from which the mode is re-evaluated; 0 in compact mode.
    update_from: usize,
    /// The size to which deliveries fill a buffer.
    pub segment_bytes: usize,
    lent_bytes_for_large_max: usize,
    /// The last shared payload with its headers stripped, and with headers added for flags and correlation
    /// id. These are not accounted for, and last until the next tick or, in compact mode, one event.
    pub without_headers: PayloadCache<usize>,
    pub with_headers: PayloadCache<(u32, Flags, u64)>,
}

impl BufferPool {
    pub fn new(buffers_max: usize, segment_bytes: usize) -> BufferPool {
        BufferPool {
            small: Vec::new(),
            large: Vec::new(),
            aged: Vec::new(),
            aged_at: Nanos(0),
            free_max: buffers_max,
            partials: Vec::new(),
            queues: Vec::new(),
            buffers_max,
            capacity_max: 2 * segment_bytes,
            hits: 0,
            misses: 0,
            lent_bytes: 0,
            lot: 0,
            is_compact: false,
            segment_bytes,
            compact_above: usize::MAX,
            update_from: usize::MAX,
            lent_bytes_for_large_max: usize::MAX,
            without_headers: PayloadCache::default(),
            with_headers: PayloadCache::default(),
        }
    }

    /// Derives the thresholds from the shard's memory limit.
    pub fn limit(&mut self, memory_bytes_max: usize) {
        let queues = memory_bytes_max / FIRST_BUFFERS_OF_MEMORY / self.capacity_max;
        self.compact_above = memory_bytes_max / QUEUED_OF_MEMORY;
        self.update_from = 0;
        self.lent_bytes_for_large_max = queues * LENT_BYTES;
    }

    /// Updates the mode from the total size of the outboxes.
    #[inline]
    pub fn update_mode(&mut self, queued_bytes: usize) {
        if queued_bytes >= self.update_from {
            self.set_compact(queued_bytes > self.compact_above);
        }
    }

    #[cold]
    #[inline(never)]
    fn set_compact(&mut self, is_compact: bool) {
        let whole = self.capacity_max / 2;
        self.is_compact = is_compact;
        self.update_from = if is_compact { 0 } else { self.compact_above + 1 };
        self.segment_bytes = if is_compact { whole.min(COMPACT_SEGMENT_BYTES) } else { whole };
        if is_compact {
            self.clear_payload_caches();
        }
    }

    #[inline]
    pub fn is_compact(&self) -> bool {
        self.is_compact
    }

    fn clear_payload_caches(&mut self) {
        (self.without_headers, self.with_headers) = Default::default();
    }

    /// Marks a queue's last segment as finished.
    #[inline]
    pub fn seal(&mut self, queue: &mut VecDeque<Segment>) {
        if self.is_compact {
            self.fit_last(queue);
        }
    }

    #[cold]
    fn fit_last(&mut self, queue: &mut VecDeque<Segment>) {
        if let Some(Segment::Copied(last)) = queue.back_mut() {
            self.fit_closer(last);
        }
    }

    /// Shrinks a possibly long-lived buffer that has too much spare capacity.
    #[inline]
    pub fn fit(&mut self, buffer: &mut Vec<u8>) {
        if self.is_compact { self.fit_closer(buffer) } else { self.fit_roughly(buffer) }
    }

    /// Shrinks a buffer that may still grow, if it is mostly empty.
    #[inline]
    pub fn fit_roughly(&mut self, buffer: &mut Vec<u8>) {
        if buffer.capacity() > 4 * buffer.len() + FRESH_BYTES {
            self.fit_closer(buffer);
        }
    }

    #[cold]
    fn fit_closer(&mut self, buffer: &mut Vec<u8>) {
        if is_loose(buffer.len(), buffer.capacity()) {
            // Outside compact mode, allocate a size that the pool can reuse.
            let mut fitting =
                Vec::with_capacity(buffer.len().max(if self.is_compact { 0 } else { FRESH_BYTES }));
            fitting.extend_from_slice(buffer);
            self.give(std::mem::replace(buffer, fitting));
        }
    }

    /// Converts a reassembly buffer into shareable bytes with little spare capacity.
    pub fn share(&mut self, buffer: Vec<u8>) -> Bytes {
        if !is_loose(buffer.len(), buffer.capacity()) {
            return Bytes::from(buffer);
        }
        let fitting = Bytes::copy_from_slice(&buffer);
        self.give(buffer);
        fitting
    }

    /// Takes a buffer, preferring a small one.
    #[inline]
    pub fn take(&mut self) -> Vec<u8> {
        let Some(buffer) = self.small.pop() else { return self.take_whole(FRESH_BYTES) };
        self.hits += 1;
        buffer
    }

    /// Whether a buffer from before compact mode has space for `bytes`. Such buffers are filled up, because
    /// shrinking them for a whole fan-out would copy them all at once.
    #[cold]
    pub fn has_room_left(&self, buffer: &Vec<u8>, bytes: usize) -> bool {
        self.is_compact && buffer.len() + bytes <= buffer.capacity().min(self.capacity_max / 2)
    }

    /// Finishes `last` and returns its successor, for frames of about `bytes` each.
    #[cold]
    pub fn take_behind(&mut self, last: &mut Vec<u8>, bytes: usize, segment_bytes: usize) -> Vec<u8> {
        self.fit(last);
        // The backlog filled a buffer, so start the next at full size.
        match (last.len() > segment_bytes / 2, self.is_compact) {
            (true, true) => {
                self.misses += 1;
                Vec::with_capacity(bytes.max(self.segment_bytes - self.segment_bytes % bytes.max(1)))
            }
            (true, false) => self.take_whole(segment_bytes),
            (false, _) => self.take_small(),
        }
    }

    /// Takes a large buffer if those may be lent, otherwise a small one. A new large one has capacity
    /// `bytes`.
    #[inline(never)]
    fn take_whole(&mut self, bytes: usize) -> Vec<u8> {
        if self.is_compact || self.lent_bytes > self.lent_bytes_for_large_max {
            return self.take_small();
        }
        self.take_large(bytes)
    }

    /// Takes a large buffer in any mode. The caller must [`BufferPool::fit`] it.
    #[inline]
    pub fn take_large(&mut self, bytes: usize) -> Vec<u8> {
        let Some(buffer) = self.large.pop() else { return self.take_aged_or_make(bytes) };
        self.hits += 1;
        debug_assert!(buffer.is_empty(), "pooled items must be empty");
        buffer
    }

    /// Small buffers grow and return as large ones, so each new small one frees a large one.
    #[inline(never)]
    pub fn take_small(&mut self) -> Vec<u8> {
        let Some(buffer) = self.small.pop() else {
            self.misses += 1;
            self.large.pop();
            return Vec::with_capacity(FRESH_BYTES);
        };
        self.hits += 1;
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
        if self.small.len() + self.large.len() < self.free_max {
            buffer.clear();
            if buffer.capacity() == FRESH_BYTES {
                self.small.push(buffer);
            } else if (FRESH_BYTES..=self.capacity_max).contains(&buffer.capacity()) {
                self.large.push(buffer);
            }
            debug_assert!(self.free() <= self.buffers_max, "idle memory is bounded");
        }
    }

    /// Takes a small buffer for partial input.
    pub fn take_partial(&mut self) -> Vec<u8> {
        let Some(buffer) = self.partials.pop() else { return self.take_small() };
        self.hits += 1;
        buffer
    }

    /// Returns the buffer of a completed or abandoned operation.
    pub fn give_partial(&mut self, mut buffer: Vec<u8>) {
        if buffer.capacity() == FRESH_BYTES && self.partials.len() < PARTIALS_MAX.min(self.buffers_max) {
            buffer.clear();
            self.partials.push(buffer);
        } else {
            self.give(buffer);
        }
    }

    /// Recycles a segment's buffer, if it owns one.
    pub fn give_segment(&mut self, segment: Segment) {
        if let Segment::Copied(buffer) = segment {
            self.give(buffer);
        }
    }

    /// A queue for a connection that has something to send.
    #[inline]
    pub fn take_queue(&mut self) -> VecDeque<Segment> {
        let queue = self.queues.pop().unwrap_or_default();
        debug_assert!(queue.is_empty(), "pooled items must be empty");
        self.lent_bytes += LENT_BYTES;
        queue
    }

    /// Doubles a long queue at a random point in its last quarter. A fan-out's queues fill in step, so one
    /// message would otherwise reallocate them all.
    #[cold]
    #[inline(never)]
    pub fn grow_staggered(&mut self, queue: &mut VecDeque<Segment>) {
        let (capacity, room) = (queue.capacity(), queue.capacity() - queue.len());
        if room <= capacity / 4 {
            self.lot = self.lot.wrapping_add(GOLDEN_STRIDE);
            // The probability is 4 in `room`, since a message can add three segments per call.
            if (u64::from(self.lot) * room as u64) >> u32::BITS < 4 {
                queue.reserve_exact(room + capacity);
            }
        }
    }

    /// An idle connection keeps no memory for its queue.
    #[inline]
    pub fn give_queue(&mut self, queue: VecDeque<Segment>) {
        debug_assert!(queue.is_empty(), "pooled items must be empty");
        self.is_back(&queue);
        let worth_keeping = (1..=QUEUE_SEGMENTS_MAX).contains(&queue.capacity());
        if worth_keeping && self.queues.len() < self.buffers_max {
            self.queues.push(queue);
        }
    }

    /// Accounts for a returned or discarded queue. One without capacity was never lent.
    #[inline]
    pub fn is_back(&mut self, queue: &VecDeque<Segment>) {
        if queue.capacity() > 0 {
            debug_assert!(self.lent_bytes >= LENT_BYTES, "accounting underflow");
            self.lent_bytes -= LENT_BYTES;
        }
    }

    /// Memory of the lent queues and their minimum buffers.
    #[inline]
    pub fn lent_bytes(&self) -> usize {
        self.lent_bytes
    }

    /// The number of idle general-purpose buffers.
    pub fn free(&self) -> usize {
        self.small.len() + self.large.len() + self.aged.len()
    }

    /// Frees some buffers that have been idle for long.
    pub fn tick(&mut self, now: Nanos) {
        self.clear_payload_caches();
        if now.since(self.aged_at) < UNUSED_NANOS {
            return;
        }
        self.aged.truncate(self.aged.len().saturating_sub(FREED_AT_ONCE));
        if self.aged.is_empty() {
            std::mem::swap(&mut self.aged, &mut self.large);
            self.aged.append(&mut self.small);
            self.aged_at = now;
        }
        self.free_max = self.buffers_max - self.aged.len();
    }
}

/// Whether an allocation exceeds its contents by more than an eighth.
#[inline]
pub fn is_loose(bytes: usize, kept_bytes: usize) -> bool {
    kept_bytes - bytes > bytes / 8
}

/// Memory of the queue and its minimum buffer.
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
    fn small_buffers_that_grow_do_not_fill_the_pool() {
        let mut pool = BufferPool::new(1000, 4096);
        for _ in 0..100 {
            let mut buffer = pool.take_small();
            buffer.resize(2 * FRESH_BYTES, 0);
            pool.give(buffer);
        }
        assert_eq!(pool.free(), 1);
    }

    #[test]
    fn an_outbox_keeps_its_large_buffer_while_operations_arrive_in_pieces() {
        let mut pool = BufferPool::new(1000, 4096);
        for _ in 0..100 {
            let partial = pool.take_partial();
            pool.give_partial(partial);
            let mut buffer = pool.take();
            buffer.resize(2 * FRESH_BYTES, 0);
            pool.give(buffer);
        }
        assert_eq!(pool.misses, 2);
        (0..100).for_each(|_| pool.give_partial(Vec::with_capacity(FRESH_BYTES)));
        assert_eq!(pool.partials.len(), PARTIALS_MAX);
    }

    #[test]
    fn a_payload_that_is_much_of_the_memory_is_not_remembered() {
        for (bytes, is_remembered) in [(1 << 10, true), (1 << 16, false)] {
            let (mut pool, payload) = (BufferPool::new(2, 4096), Bytes::from(vec![0; bytes]));
            pool.limit(1 << 20);
            pool.without_headers.of(&payload, 0, Vec::new);
            pool.update_mode(bytes);
            assert_eq!(payload.is_unique(), !is_remembered);
        }
    }

    #[test]
    fn the_pool_keeps_as_many_buffers_as_are_needed_and_no_more() {
        let mut pool = BufferPool::new(1000, 4096);
        (0..1000).for_each(|_| pool.give(vec![1; 4096]));
        for tick in 1..=40 {
            let before = pool.free();
            pool.tick(Nanos(tick * UNUSED_NANOS / 10));
            assert!(before - pool.free() <= FREED_AT_ONCE);
            let needed = [(); 3].map(|()| pool.take());
            needed.into_iter().for_each(|buffer| pool.give(buffer));
        }
        assert_eq!((pool.free(), pool.misses), (3, 0));
    }
}
