//! What drivers and the reporting thread share: a few numbers, and the moments at which they meet.

use crate::progress::Progress;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::Instant;

/// What the other drivers end with when one has failed.
pub(super) const ABORTED: &str = "the run was aborted";

#[derive(Debug)]
pub struct Shared {
    pub drivers: Vec<Progress>,
    /// Every thread waits here twice, also after a failure: when it is prepared, and for the epoch.
    pub prepared: Barrier,
    /// The run's epoch, and the same moment in Unix nanoseconds.
    pub epoch: OnceLock<(Instant, u64)>,
    /// A driver has failed, or a signal has come before the measured part.
    pub stop: AtomicBool,
    /// When the measured part ends if that is sooner than planned, in nanoseconds since the epoch.
    pub ends_at: AtomicU64,
    /// The drivers that still make load, and the latest end among the others.
    pub loading: AtomicUsize,
    pub last_end: AtomicU64,
    /// Set when the server's usage has been read, which must not include the removal of the streams.
    pub observed: OnceLock<()>,
}

impl Shared {
    pub fn new(drivers: usize) -> Shared {
        Shared {
            drivers: (0..drivers).map(|_| Progress::default()).collect(),
            prepared: Barrier::new(drivers + 1),
            epoch: OnceLock::new(),
            stop: AtomicBool::new(false),
            ends_at: AtomicU64::new(u64::MAX),
            loading: AtomicUsize::new(drivers),
            last_end: AtomicU64::new(0),
            observed: OnceLock::new(),
        }
    }

    /// Of all drivers, as they have last told it.
    pub fn sum(&self, count: fn(&Progress) -> &AtomicU64) -> u64 {
        self.drivers.iter().map(|driver| count(driver).load(Ordering::Relaxed)).sum()
    }

    /// In nanoseconds since the epoch.
    pub fn now(&self) -> u64 {
        self.epoch.get().map_or(0, |(epoch, _)| epoch.elapsed().as_nanos() as u64)
    }
}
