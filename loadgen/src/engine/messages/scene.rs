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
