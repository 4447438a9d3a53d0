//! The protocol that prevents lost wake-ups.
//!
//! A side stores a request, fences, checks once more for work, and then waits. Its peer stores a position,
//! fences, and loads the request. Whichever fence is first, the waiter sees the position or the peer sees the
//! request. The peer cannot clear a request in memory that it maps read-only, so requests are numbered and
//! each is answered at most once.

use super::atomic::{AtomicU64, Ordering, fence};

/// What a side waits for: bytes to read, space to write, or either.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Interest {
    Read = 1,
    Write = 2,
    Both = 3,
}

#[derive(Default, Debug)]
pub(crate) struct Wakeups {
    pub requests: u64,
    /// The bits of the open request.
    pub interests: u64,
    answered: u64,
}

impl Wakeups {
    /// Replaces the open request with one that also includes `interest`.
    pub fn request(&mut self, own: &AtomicU64, interest: Interest) {
        self.requests += 1;
        self.interests |= interest as u64;
        own.store(self.requests << 2 | self.interests, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub fn cancel(&mut self, own: &AtomicU64) {
        self.interests = 0;
        own.store(0, Ordering::Relaxed);
    }

    /// Call after storing a position that satisfies `interest`.
    #[inline]
    pub fn must_wake(&mut self, peer: &AtomicU64, interest: Interest) -> bool {
        fence(Ordering::SeqCst);
        let request = peer.load(Ordering::Relaxed);
        request & interest as u64 != 0 && std::mem::replace(&mut self.answered, request) != request
    }
}

/// An acquire load that is allowed on read-only memory.
#[inline]
pub(crate) fn load(word: &AtomicU64) -> u64 {
    let value = word.load(Ordering::Relaxed);
    fence(Ordering::Acquire);
    value
}
