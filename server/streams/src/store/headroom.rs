//! Keeps disk space free for the tasks that the server has accepted. Ending a task writes more than it
//! removes at first, so a disk that is full of waiting tasks could never empty.

use super::segments::Segments;
use crate::base::settings::Sizes;
use crate::base::time::SECOND;

/// The free space that is kept for the records and the result of each unfinished task.
const TASK_BYTES: u64 = 4 << 10;
/// The free space is measured this often while the volume is written or is short of space.
const MEASUREMENT_NANOS: u64 = SECOND;

/// What a volume refuses to keep the space free.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Shortage {
    #[default]
    None,
    RefusesTasks,
    /// Half of the space is gone, and tasks still need it.
    RefusesMessages,
}

/// What the disk must still take.
#[derive(Clone, Copy, Debug)]
pub struct Demand {
    /// The unfinished tasks of all shards.
    pub tasks: u64,
    /// The bytes that the next checkpoints of all shards write.
    pub pending_bytes: u64,
    /// The length of the volume's state, of which a full checkpoint writes two new copies.
    pub state_bytes: u64,
    pub shards: u16,
}

#[derive(Debug, Default)]
pub struct Headroom {
    pub shortage: Shortage,
    /// `None` until the file system has reported its free space.
    pub free_bytes: Option<u64>,
    /// Somebody waits for another measurement.
    pub is_stale: bool,
    /// The size of the volume's segments at that time.
    segment_bytes: u64,
    /// The monotonic time from which the space may be measured again.
    measure_at: u64,
    /// The number of the volume's flushes at the last measurement.
    flushes: Option<u64>,
}

impl Headroom {
    /// Takes the result of a sync of the directory.
    pub fn on_measured(&mut self, result: &[u8], segments: &Segments) {
        if let Ok(bytes) = result.try_into() {
            self.free_bytes = Some(u64::from_le_bytes(bytes));
            self.segment_bytes = segments.bytes();
            self.is_stale = false;
        }
    }

    /// Makes a measurement due, because other programs may have filled the disk of an idle volume.
    pub fn forget(&mut self) {
        self.is_stale = self.free_bytes.is_some();
        self.flushes = None;
        self.measure_at = 0;
    }

    /// The space that the volume's segments have or could take.
    pub fn usable_bytes(&self) -> Option<u64> {
        self.free_bytes.map(|free| free.saturating_add(self.segment_bytes))
    }

    /// Returns whether a measurement should start now.
    pub fn begin_measurement(&mut self, flushes: u64, now: u64) -> bool {
        let may_have_changed = self.flushes != Some(flushes) || self.shortage > Shortage::None;
        if !may_have_changed || now < self.measure_at {
            return false;
        }
        self.flushes = Some(flushes);
        self.measure_at = now + MEASUREMENT_NANOS;
        true
    }

    /// When to look whether a shortage has ended.
    pub fn due(&self) -> Option<u64> {
        (self.shortage > Shortage::None).then_some(self.measure_at)
    }

    /// Compares the free space with the demand.
    pub fn review(&mut self, demand: Demand, sizes: Sizes) {
        let Some(free) = self.free_bytes else { return };
        let left = free.saturating_sub(demand.pending_bytes);
        // Compaction and a new log file need some checkpoints' worth, and each shard may have written one
        // more since the measurement.
        let working_bytes = (4 + u64::from(demand.shards)) * sizes.checkpoint_bytes;
        let needed = working_bytes + 2 * demand.state_bytes + demand.tasks * TASK_BYTES;
        // A shortage moves the leaders of streams, so it must not come and go with each task.
        let margin = |shortage| if self.shortage >= shortage { sizes.checkpoint_bytes } else { 0 };
        self.shortage = if demand.tasks > 0 && left < needed / 2 + margin(Shortage::RefusesMessages) {
            Shortage::RefusesMessages
        } else if left < needed + margin(Shortage::RefusesTasks) {
            Shortage::RefusesTasks
        } else {
            Shortage::None
        };
    }
}
