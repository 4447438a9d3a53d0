//! Remembers what may have separated the jobs of tasks from their records.
//!
//! A job without a record is an unfinished task if a purge has taken its records, and is the remains of a
//! deleted or ended one if a restore has mixed two points in time. The job looks the same in both cases. So
//! each purge begins a new *era*, which tickets carry, and each restore leaves a bookmark.

use twox_hash::XxHash3_64;

use super::command::Position;
use super::state::Machine;

/// Its sequence was the stream's last when an administrator last removed the record of an unfinished task.
const PURGES: &str = " purges";
/// Its sequence was the stream's last at the end of a restore.
pub const RESTORED: &str = " restored";
/// The random bits of a ticket. The era is above them, and is 0 in the tickets of version 0.5.0.
pub const TICKET_BITS: u32 = 40;
/// With more, a ticket could exceed 19 digits.
const ERA_BITS: u32 = 22;

impl Machine {
    /// A stream that was deleted and created again has another seed, and so other eras.
    pub fn task_era(&self) -> u64 {
        let purged = self.counters.positions.get(PURGES).map_or(0, |bookmark| bookmark.sequence);
        (XxHash3_64::oneshot_with_seed(self.birth.seed, &purged.to_le_bytes()) >> (64 - ERA_BITS)).max(1)
    }

    /// For the records, this lasts until the next purge. For a queue, it lasts until its feed has compared
    /// the jobs with the records.
    pub fn restored_until(&self) -> Option<u64> {
        self.counters.positions.get(RESTORED).map(|bookmark| bookmark.sequence)
    }

    pub(super) fn on_restored(&mut self) {
        if self.config.holds_tasks() || self.config.task_capability().is_some() {
            self.bookmark_last(RESTORED);
        }
    }

    pub(super) fn on_removed_open_task(&mut self) {
        self.has_removed_open_task = true;
        if self.config.holds_tasks() {
            self.counters.positions.remove(RESTORED);
            self.bookmark_last(PURGES);
        }
    }

    fn bookmark_last(&mut self, name: &str) {
        let bookmark = Position { sequence: self.counters.last, ..Position::default() };
        self.counters.positions.insert(name.to_owned(), bookmark);
    }
}
