//! Remembers what may have separated the jobs of tasks from their records.
//!
//! A job without a record is an unfinished task if a purge has taken its records, and is the remains of a
//! deleted or ended one if a restore has mixed two points in time. The job looks the same in both cases. So
//! each purge begins a new *era*, which tickets carry, and each restore leaves a bookmark.

use twox_hash::XxHash3_64;

use super::bookmarks::{PURGED, RESTORED};
use super::state::Machine;

/// The random bits of a ticket. The era is above them, and is 0 in the tickets of version 0.5.0.
pub const TICKET_BITS: u32 = 40;
/// With more, a ticket could exceed 19 digits.
const ERA_BITS: u32 = 22;

impl Machine {
    /// A stream that was deleted and created again has another seed, and so other eras.
    pub fn task_era(&self) -> u64 {
        let purged = PURGED.get(&self.counters.positions).unwrap_or(0);
        (XxHash3_64::oneshot_with_seed(self.birth.seed, &purged.to_le_bytes()) >> (64 - ERA_BITS)).max(1)
    }

    /// For the records, this lasts until the next purge. For a queue, it lasts until its feed has compared
    /// the jobs with the records.
    pub fn restored_until(&self) -> Option<u64> {
        RESTORED.get(&self.counters.positions)
    }

    pub(super) fn on_restored(&mut self) {
        if self.config.holds_tasks() || self.config.task_capability().is_some() {
            RESTORED.set(&mut self.counters.positions, self.counters.last);
        }
    }

    pub(super) fn on_removed_open_task(&mut self) {
        self.has_removed_open_task = true;
        if self.config.holds_tasks() {
            RESTORED.remove(&mut self.counters.positions);
            PURGED.set(&mut self.counters.positions, self.counters.last);
        }
    }
}
