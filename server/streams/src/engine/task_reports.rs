//! The figures that only the leaders of tasks, schedules and MQTT sessions have, for monitoring.

use super::entry_points::Streams;
use crate::context::host::StreamId;
use crate::stream::mqtt::losses::Owner;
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

#[derive(Debug, Default)]
pub struct LeaderReports {
    pub tasks: Vec<TaskReport>,
    /// For each account whose MQTT queues are nearly full: the longest, and the thousandths of their share
    /// that they take.
    pub mqtt_queues: Vec<(Owner, u64)>,
}

impl Streams {
    /// A page of reports. `after` is `None` for the first page. Also returns its value for the next
    /// page, if there is one.
    #[doc(hidden)]
    pub fn leader_reports(&self, after: Option<StreamId>) -> (LeaderReports, Option<StreamId>) {
        let mut reports = LeaderReports::default();
        let streams = self.engine.streams.range((after.map_or(Unbounded, Excluded), Unbounded));
        for (visited, stream) in streams.enumerate() {
            reports.mqtt_queues.extend(stream.longest_queue().map(|(owner, share)| (owner.clone(), share)));
            reports.tasks.extend(stream.task_counts().map(|(capability, unfinished, counts)| TaskReport {
                account: stream.account().to_owned(),
                capability: capability.to_owned(),
                unfinished: unfinished as u64,
                counts,
            }));
            if visited + reports.tasks.len() >= VISITED_MAX {
                return (reports, Some(stream.id));
            }
        }
        (reports, None)
    }
}
