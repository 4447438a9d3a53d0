//! What the drivers of a run of messages share.

use crate::engine::names::Names;
use crate::payload::Pattern;
use crate::workload::Workload;
use std::sync::atomic::AtomicU64;

pub struct Scene<'w> {
    pub workload: &'w Workload,
    pub names: Names,
    pub pattern: Pattern,
    /// By subject: the deliveries that one of its messages causes.
    pub receivers: Vec<u32>,
    /// Deliveries by sender, for the windows of closed loops.
    pub delivered_of: Vec<AtomicU64>,
}

impl Scene<'_> {
    pub fn new(workload: &Workload) -> Scene<'_> {
        Scene {
            workload,
            names: Names::of(workload),
            pattern: Pattern::new(workload.payload.largest()),
            receivers: workload.receivers(),
            delivered_of: (0..workload.publishers).map(|_| AtomicU64::new(0)).collect(),
        }
    }
}

/// A series of random numbers of 32 bits, which is the same in every run.
pub struct Random(pub u64);

impl Default for Random {
    fn default() -> Random {
        Random(0x1234_5678_9abc_def1)
    }
}

impl Random {
    /// The upper half of its state, which is the random one.
    #[inline]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_mul(0x5851_f42d_4c95_7f2d).wrapping_add(0x1405_7b7e_f767_814f);
        self.0 >> 32
    }
}
