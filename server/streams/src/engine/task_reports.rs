//! The figures of the tasks whose records or schedules a shard leads, for monitoring.

use super::entry_points::Streams;
use crate::context::host::StreamId;
use crate::stream::tasks::ledger::queue::TaskCounts;
use std::ops::Bound::{Excluded, Unbounded};

/// A page ends with the stream at which it has visited this many streams and capabilities.
const VISITED_MAX: usize = 1024;

/// The tasks of one capability. The leader of the schedules gives a second report for it, which has only
/// `stopped_schedules`. So a reader adds up the reports of a capability.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TaskReport {
    pub account: String,
    pub capability: String,
    pub unfinished: u64,
    pub counts: TaskCounts,
}

impl Streams {
    /// A page of capabilities. `after` is `None` for the first page. Also returns its value for the next
    /// page, if there is one.
    #[doc(hidden)]
    pub fn task_reports(&self, after: Option<StreamId>) -> (Vec<TaskReport>, Option<StreamId>) {
        let mut reports = Vec::new();
        let streams = self.engine.streams.range((after.map_or(Unbounded, Excluded), Unbounded));
        for (visited, (&id, (stream, _))) in streams.enumerate() {
            reports.extend(stream.task_counts().map(|(capability, unfinished, counts)| TaskReport {
                account: stream.account().to_owned(),
                capability: capability.to_owned(),
                unfinished: unfinished as u64,
                counts,
            }));
            if visited + reports.len() >= VISITED_MAX {
                return (reports, Some(id));
            }
        }
        (reports, None)
    }
}
