//! The ring of provided buffers that multishot receives fill.
//!
//! The kernel uses buffers in the order in which they were recycled, so with many buffers each has left the
//! CPU cache before it is reused. Under light load only a few buffers circulate, and the others are *spare*.
#![allow(unsafe_code)]

use crate::memory::{Region, RegionBacking};
use io_uring::{IoUring, types::BufRingEntry};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, AtomicU32, Ordering};

/// The id of a ring's only buffer group.
pub(crate) const BUFFER_GROUP: u16 = 0;

/// The offset of `len` in `struct io_uring_buf`, after the address (io_uring_register_buf_ring(3)).
const LENGTH_OFFSET: usize = size_of::<u64>();

/// After a busy turn, which fills at least the favoured number of buffers, all buffers circulate until this
/// many have been filled without another busy turn.
const CALM_BUFFERS: u32 = 1 << 14;

static NEXT_RING: AtomicU32 = AtomicU32::new(0);

/// The size and number of a ring's receive buffers.
#[derive(Clone, Copy, Debug)]
pub struct BufferRingConfig {
    /// The size of each buffer.
    pub buffer_bytes: u32,
    /// The number of buffers: a power of two, at most 32768.
    pub buffers: u16,
    /// The number of buffers to use while turns need fewer, so that they stay in the CPU cache. A receive
    /// that finds none of them free ends with [`crate::ReceiveOutcome::Cancelled`], and the ring then uses
    /// all buffers for a while.
    pub favoured: Option<u16>,
    /// Whether to try reserved huge pages first.
    pub huge_pages: bool,
}

impl BufferRingConfig {
    fn bytes(&self) -> usize {
        usize::from(self.buffers) * self.buffer_bytes as usize
    }
}

/// A buffer with received bytes, which the caller holds until it calls [`crate::Ring::recycle`]. A ring
/// panics if it is given a buffer of another ring.
///
/// Callers can neither copy nor construct it, so a buffer is never recycled twice.
#[derive(Debug)]
#[must_use = "a buffer that is not recycled is lost to the ring"]
pub struct ReceivedBuffer {
    ring: u32,
    pub(crate) id: u16,
    pub(crate) filled_bytes: u32,
}

/// A received buffer that keeps its memory mapped, so that it can be part of a send.
#[derive(Debug)]
pub struct LentBuffer {
    buffer: ReceivedBuffer,
    region: Arc<Region>,
    offset: usize,
}

impl LentBuffer {
    pub fn bytes(&self) -> &[u8] {
        // SAFETY: the bytes are inside the region, which this value keeps mapped. The kernel does not write
        // to a buffer until it is recycled, which consumes the `ReceivedBuffer` that this value owns.
        unsafe {
            let start = self.region.start().add(self.offset);
            std::slice::from_raw_parts(start, self.buffer.filled_bytes as usize)
        }
    }

    /// Returns the buffer, so that the caller can recycle it.
    pub fn into_received(self) -> ReceivedBuffer {
        self.buffer
    }
}

pub(crate) struct BufferRing {
    /// Distinguishes the rings of a process.
    number: u32,
    /// Never in reserved huge pages, which other processes may be waiting for: the kernel pins these pages
    /// until it has torn the ring down, some time after its descriptor is closed.
    entries: Region,
    region: Arc<Region>,
    pub(crate) buffer_bytes: u32,
    /// The length in each entry provided to the kernel.
    fill_bytes: u32,
    mask: u16,
    /// The next entry that the epoll backend fills. With io_uring the kernel tracks this.
    head: u16,
    tail: u16,
    lent: u16,
    /// Buffers that are neither lent to the caller nor provided to the kernel.
    spare: Vec<u16>,
    /// Maximum number of buffers in circulation.
    usable: u16,
    /// The number of buffers in circulation under light load. The load counts as light once `until_calm` more
    /// buffers have been filled.
    few: u16,
    until_calm: u32,
    /// The buffers filled in this turn. `ran_short` is set if the kernel ran out while some were spare.
    filled: u32,
    ran_short: bool,
}

impl BufferRing {
    pub(crate) fn new(config: BufferRingConfig) -> io::Result<BufferRing> {
        BufferRing::within(config, Region::new(config.bytes(), config.huge_pages)?)
    }

    pub(crate) fn within(config: BufferRingConfig, region: Region) -> io::Result<BufferRing> {
        assert!(region.bytes() >= config.bytes(), "the region holds all buffers");
        assert!(config.buffers.is_power_of_two() && config.buffers <= 32768, "buffers: a power of two");
        assert!(config.buffer_bytes > 0, "an empty buffer receives nothing");
        assert!(config.favoured != Some(0), "something is received");
        let entries = Region::new(usize::from(config.buffers) * size_of::<BufRingEntry>(), false)?;
        let mut this = BufferRing {
            number: NEXT_RING.fetch_add(1, Ordering::Relaxed),
            entries,
            region: Arc::new(region),
            buffer_bytes: config.buffer_bytes,
            fill_bytes: config.buffer_bytes,
            mask: config.buffers - 1,
            head: 0,
            tail: 0,
            lent: config.buffers,
            spare: Vec::new(),
            usable: config.buffers,
            few: config.favoured.unwrap_or(config.buffers),
            until_calm: 0,
            filled: 0,
            ran_short: false,
        };
        for id in 0..config.buffers {
            this.recycle(ReceivedBuffer { ring: this.number, id, filled_bytes: 0 });
        }
        Ok(this)
    }

    pub(crate) fn register(&self, ring: &IoUring) -> io::Result<()> {
        let entries = self.entries.start() as u64;
        // SAFETY: the region outlives the registration (`Ring` quiesces before it drops this). It has space
        // for all entries and is page-aligned, as the kernel requires.
        unsafe { ring.submitter().register_buf_ring_with_flags(entries, self.count(), BUFFER_GROUP, 0) }
    }

    /// The next provided buffer and its id. Only for the epoll backend, which takes the kernel's role.
    pub(crate) fn front(&mut self) -> Option<(u16, &mut [u8])> {
        let entries = self.entries.start().cast::<BufRingEntry>();
        // SAFETY: the index is masked into the entries. A provided buffer is not lent, so nothing else refers
        // to its bytes.
        (self.head != self.tail).then(|| unsafe {
            let id = (*entries.add(usize::from(self.head & self.mask))).bid();
            (id, std::slice::from_raw_parts_mut(self.address(id), self.fill_bytes as usize))
        })
    }

    /// Marks the buffer from [`BufferRing::front`] as filled.
    pub(crate) fn pop_front(&mut self) {
        self.head = self.head.wrapping_add(1);
    }

    /// Takes ownership of buffer `id`, in which the kernel has filled `bytes`.
    pub(crate) fn lend(&mut self, id: u16, bytes: u32) -> ReceivedBuffer {
        assert!(
            id <= self.mask && bytes <= self.buffer_bytes,
            "the kernel named a buffer it was never given"
        );
        self.lent += 1;
        self.filled += 1;
        ReceivedBuffer { ring: self.number, id, filled_bytes: bytes }
    }

    pub(crate) fn limit(&mut self, most: u16) {
        assert!(most > 0, "something is received");
        self.usable = most.min(self.count());
    }

    #[cold]
    pub(crate) fn set_fill(&mut self, bytes: u32) {
        assert!((1..=self.buffer_bytes).contains(&bytes), "something is received, into a buffer");
        self.fill_bytes = bytes;
        let entries = self.entries.start().cast::<BufRingEntry>();
        for back in 1..=self.provided() {
            // SAFETY: the index is masked into the entries, and the field is an aligned u32. The kernel reads
            // it when it takes the buffer, and both the old and the new length fit that buffer. The kernel
            // writes the field only for bundles and incremental buffers, which this crate does not use.
            unsafe {
                let entry = entries.add(usize::from(self.tail.wrapping_sub(back) & self.mask));
                AtomicU32::from_ptr(entry.byte_add(LENGTH_OFFSET).cast()).store(bytes, Ordering::Relaxed);
            }
        }
    }

    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        let filled = std::mem::take(&mut self.filled);
        let is_crowded = filled >= self.few.into();
        self.until_calm = if is_crowded { CALM_BUFFERS } else { self.until_calm.saturating_sub(filled) };
        self.ran_short = false;
    }

    /// Provides spare buffers, up to the limit, after the kernel ran out. Returns whether any were provided
    /// in this turn.
    #[cold]
    pub(crate) fn give_spare(&mut self) -> bool {
        self.until_calm = CALM_BUFFERS;
        while self.going_round() < self.usable
            && let Some(id) = self.spare.pop()
        {
            self.provide(id);
            self.ran_short = true;
        }
        self.ran_short
    }

    /// Another ring's buffer may lie outside this region, or name bytes that the kernel is filling.
    #[inline]
    fn assert_owns(&self, buffer: &ReceivedBuffer) {
        assert!(buffer.ring == self.number, "the buffer belongs to another ring");
    }

    pub(crate) fn bytes(&self, buffer: &ReceivedBuffer) -> &[u8] {
        self.assert_owns(buffer);
        // SAFETY: the bytes are inside the region. The kernel does not write to a buffer between its
        // completion and its recycling, which consumes the `ReceivedBuffer` and cannot happen while the slice
        // borrows `self`.
        unsafe { std::slice::from_raw_parts(self.address(buffer.id), buffer.filled_bytes as usize) }
    }

    pub(crate) fn bytes_mut(&mut self, buffer: &mut ReceivedBuffer) -> &mut [u8] {
        self.assert_owns(buffer);
        // SAFETY: as in `bytes`, and both borrows are exclusive. The only other access to the bytes is
        // through a `LentBuffer`, which would own the `ReceivedBuffer`.
        unsafe { std::slice::from_raw_parts_mut(self.address(buffer.id), buffer.filled_bytes as usize) }
    }

    pub(crate) fn keep(&self, buffer: ReceivedBuffer) -> LentBuffer {
        self.assert_owns(&buffer);
        let offset = usize::from(buffer.id) * self.buffer_bytes as usize;
        LentBuffer { buffer, region: Arc::clone(&self.region), offset }
    }

    pub(crate) fn recycle(&mut self, buffer: ReceivedBuffer) {
        self.assert_owns(&buffer);
        let provided = self.provided();
        self.lent -= 1;
        let few_will_do = self.until_calm == 0 && provided >= self.few;
        if few_will_do || self.going_round() > self.usable {
            self.spare.push(buffer.id);
        } else {
            self.provide(buffer.id);
        }
    }

    /// Provides a buffer to the kernel. It must not be lent, spare or already provided.
    #[inline]
    fn provide(&mut self, id: u16) {
        let entries = self.entries.start().cast::<BufRingEntry>();
        let address = self.address(id) as u64;
        // SAFETY: the index is masked into the entries, which fit the region. The kernel reads an entry only
        // after the tail, stored below with release ordering, has moved past it.
        unsafe {
            let entry = &mut *entries.add(usize::from(self.tail & self.mask));
            entry.set_addr(address);
            entry.set_len(self.fill_bytes);
            entry.set_bid(id);
        }
        self.tail = self.tail.wrapping_add(1);
        // SAFETY: the tail lies in the first entry's reserved field, aligned for a u16, and only this
        // thread writes it.
        unsafe {
            let tail = BufRingEntry::tail(entries).cast::<AtomicU16>();
            (*tail).store(self.tail, Ordering::Release);
        }
    }

    fn count(&self) -> u16 {
        self.mask + 1
    }

    /// The number of buffers in circulation: lent to the caller or provided to the kernel.
    fn going_round(&self) -> u16 {
        self.count() - self.spare.len() as u16
    }

    /// The number of buffers provided to the kernel. They are the last entries before the tail.
    #[inline]
    pub(crate) fn provided(&self) -> u16 {
        self.going_round() - self.lent
    }

    pub(crate) fn usable(&self) -> u16 {
        self.usable
    }

    /// The number of buffers that the kernel may fill, including spare ones that it gets when it runs out.
    pub(crate) fn free(&self) -> u16 {
        self.usable.saturating_sub(self.lent)
    }

    pub(crate) fn backing(&self) -> RegionBacking {
        self.region.backing()
    }

    pub(crate) fn addresses(&self) -> Range<usize> {
        self.region.start().addr()..self.region.start().addr() + self.region.bytes()
    }

    pub(crate) fn locked(&self) -> bool {
        self.region.locked()
    }

    /// Keeps the memory mapped permanently, because the kernel may still write to it.
    pub(crate) fn leak(&mut self) {
        self.entries.leak();
        std::mem::forget(Arc::clone(&self.region));
    }

    fn address(&self, id: u16) -> *mut u8 {
        let offset = usize::from(id) * self.buffer_bytes as usize;
        debug_assert!(offset + self.buffer_bytes as usize <= self.region.bytes());
        // SAFETY: the region was sized for every id up to the mask.
        unsafe { self.region.start().add(offset) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    #[test]
    fn a_buffer_of_another_ring_is_refused() {
        let config = BufferRingConfig { buffer_bytes: 64, buffers: 8, favoured: None, huge_pages: false };
        let uses: [fn(&mut BufferRing, ReceivedBuffer); 4] = [
            |ring, buffer| _ = ring.bytes(&buffer),
            |ring, mut buffer| _ = ring.bytes_mut(&mut buffer),
            |ring, buffer| _ = ring.keep(buffer),
            |ring, buffer| ring.recycle(buffer),
        ];
        for use_buffer in uses {
            let mut first = BufferRing::new(config).expect("a ring");
            let mut second = BufferRing::new(config).expect("a ring");
            let own = second.lend(0, 1);
            let foreign = first.lend(0, 1);
            assert!(catch_unwind(AssertUnwindSafe(|| use_buffer(&mut second, foreign))).is_err());
            use_buffer(&mut second, own);
        }
    }
}
