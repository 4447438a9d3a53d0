//! The protocol that prevents lost wake-ups.
//!
//! The consumer stores `sleeping`, fences, checks once more for work, and only then waits. A producer queues
//! work, fences, and loads `sleeping`. Whichever fence is first, either the consumer sees the work or the
//! producer sees the flag. A queue that is expensive to poll has a [`Ready`] flag. `server/tests/sleeper.rs`
//! checks every interleaving.

use super::atomic::{AtomicBool, Ordering, fence};

/// Aligned to its own cache lines, because its owner writes it often.
#[derive(Debug)]
#[repr(align(128))]
pub struct Sleeper {
    sleeping: AtomicBool,
}

impl Sleeper {
    pub fn new() -> Sleeper {
        Sleeper { sleeping: AtomicBool::new(false) }
    }

    /// A thread that sees the flag also sees the owner's earlier stores.
    pub fn prepare_to_sleep(&self) {
        self.sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
    }

    pub fn finish_sleep(&self) {
        self.sleeping.store(false, Ordering::Relaxed);
    }

    /// Call after queueing work. Of several concurrent callers, only one gets true.
    pub fn must_be_woken(&self) -> bool {
        fence(Ordering::SeqCst);
        self.sleeping.load(Ordering::Relaxed) && self.sleeping.swap(false, Ordering::Relaxed)
    }
}

/// A producer's request to be woken when its full queue has capacity again.
#[derive(Debug)]
#[repr(align(128))]
pub struct CapacityRequest {
    open: AtomicBool,
}

impl CapacityRequest {
    pub fn new() -> CapacityRequest {
        CapacityRequest { open: AtomicBool::new(false) }
    }

    /// Call before [`Sleeper::prepare_to_sleep`], whose fence publishes it, and before the last check of the
    /// queue.
    pub fn ask(&self) {
        self.open.store(true, Ordering::Relaxed);
    }

    /// The consumer calls this after taking an item. Returns whether capacity was requested.
    pub fn take(&self) -> bool {
        fence(Ordering::SeqCst);
        self.open.load(Ordering::Relaxed) && self.open.swap(false, Ordering::Relaxed)
    }
}

/// Signals that a queue may have items, so that its consumer need not poll it.
#[derive(Debug)]
#[repr(align(128))]
pub struct Ready {
    set: AtomicBool,
}

impl Ready {
    pub fn new() -> Ready {
        Ready { set: AtomicBool::new(false) }
    }

    /// Call after queueing. A plain store would break the release sequence of another producer.
    pub fn set(&self) {
        self.set.swap(true, Ordering::Release);
    }

    pub fn is_set(&self) -> bool {
        self.set.load(Ordering::Relaxed)
    }

    /// Call before polling. A plain store could erase a `set` whose item the poll then misses; a swap that
    /// finds the flag set sees every earlier item.
    pub fn take(&self) -> bool {
        self.set.swap(false, Ordering::Acquire)
    }
}
