//! One end of the two rings, without system calls.
//!
//! A side keeps its own positions in private memory, and checks each value that it loads from its peer.

use super::region::Region;
use super::wakeup::{Interest, Wakeups, load};
use crate::layout::{LOANS_READ, LOANS_WRITTEN, Layout, READ, RING, WAKE, WRITTEN, loan_entry};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Relaxed, Release};
use std::{fmt, io};

/// A reader publishes its position this often per lap, which spares small messages a fence. A writer blocks
/// only on a full ring, so it never waits for the unpublished part alone.
const RELEASES_PER_LAP: u64 = 8;
/// In a large ring, the writer must still see that a slow reader makes progress.
const RELEASE_BYTES_MAX: u64 = 16 << 10;
/// A polling reader also fetches this many cache lines of the ring, so that a small message arrives together
/// with its position instead of one cache miss later.
const PREFETCH_LINES: u64 = 3;

/// The peer broke the rules of the transport. The connection must be closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Violation(pub &'static str);

impl fmt::Display for Violation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "shared memory: {}", self.0)
    }
}

impl std::error::Error for Violation {}

impl From<Violation> for io::Error {
    fn from(violation: Violation) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, violation)
    }
}

/// After reading or flushing, the owner must check [`Channel::take_wakeup`].
#[derive(Debug)]
pub struct Channel {
    pub(crate) own: Arc<Region>,
    pub(crate) peer: Arc<Region>,
    /// Its slots are those of the peer's region.
    layout: Layout,
    written: u64,
    loans_written: u64,
    /// The peer's read position when it was last loaded.
    peer_read: u64,
    read: u64,
    released: u64,
    loans_read: u64,
    /// The unread part of the current loan, as offsets in the peer's region.
    loan: Range<usize>,
    wakeups: Wakeups,
    must_wake: bool,
}

/// Detects input without access to the channel, so that a thread can poll without holding its lock.
#[derive(Debug)]
pub struct Probe {
    peer: Arc<Region>,
    read: u64,
    loans_read: u64,
    /// The offsets of the cache lines that the next bytes arrive in.
    lines: [usize; PREFETCH_LINES as usize],
}

impl Probe {
    /// Whether the peer has written more than had been read when the probe was made.
    #[inline]
    pub fn has_input(&self) -> bool {
        self.lines.iter().for_each(|&offset| self.peer.prefetch(offset));
        load(self.peer.word(WRITTEN)) != self.read || load(self.peer.word(LOANS_WRITTEN)) != self.loans_read
    }
}

impl Channel {
    pub(crate) fn new(own: Region, peer: Region, layout: Layout) -> Channel {
        Channel {
            own: Arc::new(own),
            peer: Arc::new(peer),
            layout,
            written: 0,
            loans_written: 0,
            peer_read: 0,
            read: 0,
            released: 0,
            loans_read: 0,
            loan: 0..0,
            wakeups: Wakeups::default(),
            must_wake: false,
        }
    }

    /// Copies out as many bytes as are available and fit.
    #[inline]
    pub fn read(&mut self, into: &mut [u8]) -> Result<usize, Violation> {
        if !self.loan.is_empty() {
            return Ok(self.read_loan(into));
        }
        // In this order, every loan that precedes the position is seen.
        let mut end = load(self.peer.word(WRITTEN));
        let loans = load(self.peer.word(LOANS_WRITTEN)).wrapping_sub(self.loans_read);
        if loans > 0 {
            if loans > self.layout.slots.into() {
                return Err(Violation("there are more unread loans than slots"));
            }
            end = load(self.peer.word(loan_entry(self.loans_read)));
            if end == self.read {
                self.loan = self.next_loan()?;
                return Ok(self.read_loan(into));
            }
        }
        let available = end.wrapping_sub(self.read);
        if available > self.capacity() {
            return Err(Violation("the write position is outside the ring"));
        }
        let bytes = into.len().min(available as usize);
        let (offset, before_wrap) = self.locate(self.read, bytes);
        self.peer.copy_out(offset, &mut into[..before_wrap]);
        if before_wrap < bytes {
            self.peer.copy_out(RING, &mut into[before_wrap..bytes]);
        }
        self.read += bytes as u64;
        if self.read - self.released >= RELEASE_BYTES_MAX.min(self.capacity() / RELEASES_PER_LAP) {
            self.released = self.read;
            self.publish(READ, self.read, Interest::Write);
        }
        Ok(bytes)
    }

    fn next_loan(&self) -> Result<Range<usize>, Violation> {
        let word = load(self.peer.word(loan_entry(self.loans_read) + 8));
        let (slot, bytes) = ((word >> 32) as u32, word as u32);
        if slot >= self.layout.slots || !(1..=self.layout.slot_bytes).contains(&bytes) {
            return Err(Violation("a loan is outside the slots"));
        }
        let offset = self.layout.slot_offset(slot);
        Ok(offset..offset + bytes as usize)
    }

    fn read_loan(&mut self, into: &mut [u8]) -> usize {
        let bytes = into.len().min(self.loan.len());
        self.peer.copy_out(self.loan.start, &mut into[..bytes]);
        self.loan.start += bytes;
        if self.loan.is_empty() {
            self.loans_read += 1;
            self.own.word(LOANS_READ).store(self.loans_read, Release);
        }
        bytes
    }

    /// Copies in as many bytes as fit. The peer sees them after [`Channel::flush`].
    #[inline]
    pub fn write(&mut self, from: &[u8]) -> Result<usize, Violation> {
        if self.space() < from.len() {
            let read = load(self.peer.word(READ));
            if !(self.peer_read..=self.written).contains(&read) {
                return Err(Violation("the read position is outside the ring"));
            }
            self.peer_read = read;
        }
        let bytes = from.len().min(self.space());
        let (offset, before_wrap) = self.locate(self.written, bytes);
        self.own.copy_in(offset, &from[..before_wrap]);
        if before_wrap < bytes {
            self.own.copy_in(RING, &from[before_wrap..bytes]);
        }
        self.written += bytes as u64;
        Ok(bytes)
    }

    #[inline]
    pub fn flush(&mut self) {
        self.publish(WRITTEN, self.written, Interest::Read);
    }

    /// Appends the start of a slot to the flushed stream. The table has an entry for every slot.
    pub(crate) fn write_loan(&mut self, slot: u32, bytes: usize) {
        let entry = loan_entry(self.loans_written);
        self.own.word(entry).store(self.written, Relaxed);
        self.own.word(entry + 8).store(u64::from(slot) << 32 | bytes as u64, Relaxed);
        self.loans_written += 1;
        self.publish(LOANS_WRITTEN, self.loans_written, Interest::Read);
    }

    /// Whether a read or write would make progress or fail.
    #[inline]
    pub fn is_ready(&self, interest: Interest) -> bool {
        (interest != Interest::Write && self.is_readable())
            || (interest != Interest::Read
                && (self.space() > 0 || load(self.peer.word(READ)) != self.peer_read))
    }

    #[inline]
    fn is_readable(&self) -> bool {
        for line in 0..PREFETCH_LINES {
            self.peer.prefetch(self.locate(self.read + line * 64, 0).0);
        }
        load(self.peer.word(WRITTEN)) != self.read
            || load(self.peer.word(LOANS_WRITTEN)) != self.loans_read
            || !self.loan.is_empty()
    }

    #[inline]
    pub(crate) fn probe(&self) -> Probe {
        let lines = std::array::from_fn(|line| self.locate(self.read + line as u64 * 64, 0).0);
        Probe { peer: self.peer.clone(), read: self.read, loans_read: self.loans_read, lines }
    }

    /// Asks the peer for one wake-up. Returns false if the channel is ready, so that none may come.
    pub fn request_wakeup(&mut self, interest: Interest) -> bool {
        self.wakeups.request(self.own.word(WAKE), interest);
        !self.is_ready(interest)
    }

    /// Tells the peer that this side polls again.
    pub fn cancel_wakeup(&mut self) {
        self.wakeups.cancel(self.own.word(WAKE));
    }

    /// An upper bound on the wake-ups that a correct peer has sent.
    pub fn wakeups_requested(&self) -> u64 {
        self.wakeups.requests
    }

    pub(crate) fn is_waiting(&self) -> bool {
        self.wakeups.interests != 0
    }

    /// Returns true if the owner must now send the peer a byte on the socket.
    #[inline]
    pub fn take_wakeup(&mut self) -> bool {
        std::mem::take(&mut self.must_wake)
    }

    #[inline]
    fn publish(&mut self, offset: usize, value: u64, satisfies: Interest) {
        self.own.word(offset).store(value, Release);
        self.must_wake |= self.wakeups.must_wake(self.peer.word(WAKE), satisfies);
    }

    #[inline]
    fn capacity(&self) -> u64 {
        self.layout.ring_bytes.into()
    }

    #[inline]
    fn space(&self) -> usize {
        (self.capacity() - (self.written - self.peer_read)) as usize
    }

    /// The offset of a position, and how many of `bytes` precede the end of the ring.
    #[inline]
    fn locate(&self, position: u64, bytes: usize) -> (usize, usize) {
        let index = position & (self.capacity() - 1);
        (RING + index as usize, bytes.min((self.capacity() - index) as usize))
    }
}
