//! Keeps the records of accepted tasks within the bound that `engine::task_overrun` sets.
//!
//! A task that needs more fails at once. If it waited for room, it would hold its worker's slot until other
//! tasks expire, which can take days.

use std::task::{Poll, ready};

use crate::base::task_protocol::{INPUT, RUNS, STREAM};
use crate::stream::conditions::OVERRUN_RUNS_MAX;
use crate::stream::tasks::records::failure;
use crate::stream::tasks::site::Site;

/// A record of this size always fits, because the failure of its task would take as much.
const SMALL_BYTES: usize = 256;

/// Whether the stream may grow by this much.
pub(super) fn has_room(bytes: usize, site: &Site<'_, '_>) -> bool {
    site.conditions.has_task_room(site.machine.messages.bytes + (site.log.bytes + bytes) as u64)
}

/// Whether a task may store a record that replaces those of the kinds in `replaced`.
pub(super) fn fits(id: &str, bytes: usize, replaced: &[&str], site: &Site<'_, '_>) -> Poll<bool> {
    if bytes <= SMALL_BYTES || has_room(bytes, site) {
        return Poll::Ready(true);
    }
    let mut freed = 0;
    for kind in replaced {
        if let Some(sequence) = ready!(site.machine.task_record(id, kind)) {
            freed += ready!(site.machine.messages.get(sequence)).map_or(0, |entry| entry.bytes);
        }
    }
    Poll::Ready(bytes <= freed || has_room(bytes - freed, site))
}

/// Whether a task may fail for lack of room. A client of version 0.3.0 has stored the input only in the job,
/// which the ledger would drop, so that nobody could retry the task.
pub(super) fn may_fail(id: &str, site: &Site<'_, '_>) -> Poll<bool> {
    site.machine.task_record(id, INPUT).map(|input| input.is_some())
}

/// Whether the end of a step fails its task, because it does not [fit](fits).
pub(super) fn fails(id: &str, bytes: usize, replaced: &[&str], site: &Site<'_, '_>) -> Poll<bool> {
    Poll::Ready(!ready!(fits(id, bytes, replaced, site)) && ready!(may_fail(id, site)))
}

/// Whether a task may record another run.
pub(super) fn may_run(id: &str, site: &Site<'_, '_>) -> Poll<bool> {
    Poll::Ready(has_room(0, site) || ready!(site.machine.series_record(id, RUNS, OVERRUN_RUNS_MAX)).is_none())
}

pub(super) fn cause(record: &str) -> String {
    format!(
        "stream {STREAM} has no room for the {record}: a storage limit is exceeded; free space, then retry"
    )
}

/// The headers of the final record. After the reason `rejected`, a retry would forget the task's signal.
pub(super) fn no_room_for(record: &str) -> Vec<u8> {
    failure("exhausted", &cause(record))
}
