//! What drivers and the reporting thread share: a few numbers, each with one writer.

pub use crate::progress::Progress;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Barrier, OnceLock};
use std::time::Instant;

#[derive(Debug)]
pub struct Shared {
    pub drivers: Vec<Progress>,
    /// Deliveries by publisher, for the windows of closed loops.
    pub delivered_of: Vec<AtomicU64>,
    /// Every driver waits here once its connections are ready.
    pub prepared: Barrier,
    /// The run's epoch, and the same moment in Unix nanoseconds.
    pub epoch: OnceLock<(Instant, u64)>,
    pub stop: AtomicBool,
    /// When the measured part ends if that is sooner than planned, in nanoseconds since the epoch.
    pub ends_at: AtomicU64,
}

impl Shared {
    pub fn new(drivers: usize, publishers: u32) -> Shared {
        Shared {
            drivers: (0..drivers).map(|_| Progress::default()).collect(),
            delivered_of: (0..publishers).map(|_| AtomicU64::new(0)).collect(),
            prepared: Barrier::new(drivers + 1),
            epoch: OnceLock::new(),
            stop: AtomicBool::new(false),
            ends_at: AtomicU64::new(u64::MAX),
        }
    }
}
