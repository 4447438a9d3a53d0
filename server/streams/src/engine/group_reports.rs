//! The state of the durable groups that a shard leads, for monitoring.

use super::entry_points::Streams;
use crate::base::group_protocol::{GROUP_CONSUMER, GROUP_STREAM, Presence};
use crate::base::scheduler::earliest;
use crate::base::time::Clock;
use crate::consumer::task_backlog::TaskBacklog;
use crate::consumer::task_jobs::START_WAIT_BOUNDS;
use crate::context::host::StreamId;
use crate::stream::state::Stream;
use serde::{Deserialize, Serialize};
use std::ops::Bound::{Excluded, Unbounded};
use std::task::Poll;

/// A page ends when it has visited this many streams and members.
const VISITED_MAX: usize = 1024;

/// One durable group.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct GroupReport {
    pub account: String,
    /// The group's name without options.
    pub name: String,
    /// The pattern of the group's subjects.
    pub subject: String,
    /// Jobs that wait for a member, for their key or for the end of a backoff.
    pub waiting: u64,
    /// Those of `waiting` that are in backoff.
    pub in_backoff: u64,
    /// Jobs that members hold.
    pub in_flight: u64,
    /// The age of the oldest job that waits for a member or for its key, or that handlers keep handing back.
    /// 0 if there is none.
    pub oldest_waiting_nanos: u64,
    /// The subscribed members.
    pub members: u64,
    /// The further jobs that the members can take now.
    pub free_slots: u64,
    /// The members whose breaker is open or half-open.
    pub open_breakers: u64,
    /// Changes whenever a member finishes a job or reports that it is still working on one.
    pub progress: u64,
    /// The time that a member has to do so.
    pub wait_nanos: u64,
    pub is_paused: bool,
    /// Members have free slots, but a limit or the key of a suspended task holds waiting jobs.
    pub is_limited: bool,
    /// The first starts of tasks' jobs under this leader, by the time that each has waited. The last number
    /// counts those beyond all of [`GroupReport::START_WAIT_BOUNDS`].
    pub start_waits: [u64; START_WAIT_BOUNDS.len() + 1],
    /// The sum of those times.
    pub start_wait_micros: u64,
    /// Only the queue of a capability has this.
    #[doc(hidden)]
    pub tasks: TaskBacklog,
}

impl GroupReport {
    /// Upper bounds, in nanoseconds.
    pub const START_WAIT_BOUNDS: [u64; 8] = START_WAIT_BOUNDS;
}

impl Streams {
    /// A page of the durable groups that this shard leads. `after` is `None` for the first page. Also returns
    /// its value for the next page, if there is one.
    #[doc(hidden)]
    pub fn group_reports(
        &self,
        after: Option<StreamId>,
        clock: Clock,
    ) -> (Vec<GroupReport>, Option<StreamId>) {
        let mut reports = Vec::new();
        let mut visited = 0;
        for stream in self.engine.streams.range((after.map_or(Unbounded, Excluded), Unbounded)) {
            visited += 1;
            reports.extend(report_of(stream, clock, &mut visited));
            if visited >= VISITED_MAX {
                return (reports, Some(stream.id));
            }
        }
        (reports, None)
    }
}

/// Adds the steps that it takes to `cost`.
pub(super) fn report_of(stream: &Stream, clock: Clock, cost: &mut usize) -> Option<GroupReport> {
    let machine = &stream.machine;
    let name = machine.config.name.strip_prefix(GROUP_STREAM)?;
    let consumer = &machine.consumers.all[machine.consumers.find(GROUP_CONSUMER)?];
    if !stream.is_serving() || machine.is_deleted || !consumer.config.is_group_of(&machine.config.name) {
        return None;
    }
    let progress = &consumer.progress;
    let unfinished = (progress.pending.len() - progress.dead_letters) as u64;
    let mut report = GroupReport {
        account: stream.account().to_owned(),
        name: name.to_owned(),
        subject: consumer.config.filter_subject.clone(),
        in_flight: unfinished - progress.redeliveries().len() as u64,
        // Without the members' reports, any removal of a job counts.
        progress: machine.counters.last.saturating_sub(machine.messages.count),
        wait_nanos: consumer.config.wait(1),
        is_paused: consumer.pause_remaining(clock.unix) > 0,
        ..GroupReport::default()
    };
    let mut finished = 0;
    if let Some(group) = &consumer.dispatch {
        let members = &group.members;
        let subscribed = members.all.iter().filter(|(_, member)| member.presence != Presence::Unsubscribed);
        finished = group.results as u64;
        report.in_flight = members.holders.len() as u64 + group.orphans.count();
        report.members = subscribed.clone().count() as u64;
        report.progress = group.progress_count;
        let room = (consumer.config.max_ack_pending as u64).saturating_sub(report.in_flight);
        report.free_slots = members.free_slots.min(room);
        report.open_breakers = subscribed.filter(|(_, member)| member.is_suspect()).count() as u64;
    }
    let retries = unfinished.saturating_sub(report.in_flight + finished);
    report.in_backoff = retries.saturating_sub(consumer.due_retries() as u64);
    report.waiting = consumer.backlog.count() + progress.exhausted.count() + retries;
    let age_of = |first: Option<u64>| {
        let time = first.and_then(|first| match machine.messages.at_least(first) {
            Poll::Ready(entry) => entry.map(|entry| entry.time),
            // The index page is on disk, and the stream's first job is at least as old.
            Poll::Pending => machine.messages.first().map(|(_, time)| time),
        });
        time.map_or(0, |time| clock.unix.saturating_sub(time))
    };
    let mut first_refused = None;
    if let Some(tasks) = consumer.tasks() {
        report.is_limited = report.waiting > report.in_backoff && consumer.is_limited();
        report.start_waits = tasks.start_waits;
        report.start_wait_micros = tasks.start_wait_micros;
        let (backlog, findings) = consumer.count_backlog((report.waiting, report.in_backoff), clock);
        report.tasks = TaskBacklog { oldest_startable_nanos: age_of(findings.first_startable), ..backlog };
        first_refused = findings.first_refused;
        *cost += findings.examined / 2;
    }
    let unparked = (consumer.backlog.count() > 0).then(|| consumer.backlog.next());
    let firsts = [progress.redeliveries().next(), progress.exhausted.at_least(0), unparked, first_refused];
    report.oldest_waiting_nanos = age_of(earliest(firsts));
    *cost += 8 + report.members as usize;
    Some(report)
}
