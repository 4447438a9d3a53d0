//! Counts the waiting jobs of a capability by their cause, for metrics and for scaling.
//!
//! A queue learns that a job cannot start only when a slot is free for it, and its lines keep the entries of
//! canceled jobs for a while. So this looks at the front of each line, and trusts the length of the rest. The
//! counts are exact for short queues, and the work is bounded for long ones.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::job_headers::{NO_TENANT, Tenant};
use super::start_windows::WHOLE_QUEUE;
use super::state::Consumer;
use crate::base::scheduler::earliest;
use crate::base::task_waiting::Cause;
use crate::base::time::{Clock, SECOND};

const LINES_MAX: usize = 1024;
/// The jobs that are examined in one line, and in all.
const LINE_JOBS_MAX: usize = 256;
const JOBS_MAX: usize = 2048;
/// A handler that has kept a job for so long has accepted it.
const ACCEPTED_NANOS: u64 = 30 * SECOND;

/// The jobs of one capability.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskBacklog {
    /// The waiting jobs by the `cause` of their `waits_for`. No count is 0.
    pub by_cause: BTreeMap<String, u64>,
    /// The jobs that a free slot could start now, and the age of the oldest.
    pub startable: u64,
    pub oldest_startable_nanos: u64,
    /// Counts from the attempt's start, or from when this leader has learned of it, also for a handler that
    /// was told to stop.
    pub oldest_running_nanos: u64,
    /// The longest time between the first and the last pause or decline of a job that has yet to run.
    pub handed_back_nanos: u64,
}

/// What a census finds besides its [`TaskBacklog`].
#[derive(Debug, Default)]
pub struct Findings {
    /// The sequences of the first job that could start, and of the first that handlers have handed back.
    pub first_startable: Option<u64>,
    pub first_refused: Option<u64>,
    pub examined: usize,
}

struct Census {
    backlog: TaskBacklog,
    findings: Findings,
    /// The waiting jobs that have no cause yet.
    uncounted: u64,
}

impl Census {
    fn add(&mut self, cause: Cause, count: u64) -> u64 {
        let count = count.min(self.uncounted);
        self.uncounted -= count;
        if count > 0 {
            *self.backlog.by_cause.entry(cause.name()).or_default() += count;
        }
        count
    }

    /// Counts the jobs beyond the room that a limit leaves, and returns the number of the others.
    fn limit(&mut self, count: u64, room: Option<(u64, Cause)>) -> u64 {
        let Some((room, cause)) = room else { return count };
        self.add(cause, count.saturating_sub(room));
        count.min(room)
    }
}

impl Consumer {
    /// `waiting` includes `in_backoff`.
    pub fn count_backlog(&self, (waiting, in_backoff): (u64, u64), clock: Clock) -> (TaskBacklog, Findings) {
        let mut census =
            Census { backlog: TaskBacklog::default(), findings: Findings::default(), uncounted: waiting };
        self.find_ages(&mut census, clock.now);
        if self.pause_remaining(clock.unix) > 0 {
            census.add(Cause::Pause, waiting);
        } else if waiting > 0 {
            self.count_causes(&mut census, in_backoff);
        }
        (census.backlog, census.findings)
    }

    fn find_ages(&self, Census { backlog, findings, .. }: &mut Census, now: u64) {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return };
        let age_of = |sequence| Some(now.saturating_sub(group.members.holder(sequence)?.1.since));
        // Jobs start roughly in the order of their sequences, so a hung one soon is among the first.
        let running = group.members.holders.keys().take(JOBS_MAX);
        findings.examined += running.len();
        let stopping = group.members.stopping.values().take(JOBS_MAX);
        let ages = stopping.map(|&(_, since)| now.saturating_sub(since));
        backlog.oldest_running_nanos =
            running.filter_map(|&sequence| age_of(sequence)).chain(ages).max().unwrap_or(0);
        for (&sequence, refusal) in tasks.refusals.jobs.iter().take(JOBS_MAX) {
            findings.examined += 1;
            if age_of(sequence).is_none_or(|age| age < ACCEPTED_NANOS) {
                backlog.handed_back_nanos = backlog.handed_back_nanos.max(refusal.last - refusal.first);
                findings.first_refused.get_or_insert(sequence);
            }
        }
    }

    fn count_causes(&self, census: &mut Census, in_backoff: u64) {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return };
        let declined = census.add(Cause::Declined, tasks.refusals.resting.count());
        // These have timers too, but wait for a busy worker.
        let choosy = tasks.refusals.awaiting_worker.count() + tasks.postponed.count();
        census.add(Cause::Backoff, in_backoff.saturating_sub(declined + choosy));
        let retries = self.progress.redeliveries().len();
        let mut first = earliest([
            tasks.refusals.awaiting_worker.at_least(0),
            tasks.postponed.at_least(0),
            self.progress.redeliveries().next(),
            (self.backlog.count() > 0).then(|| self.backlog.next()),
        ]);
        let (lines, unexamined) = self.examine_lines(census);
        let mut ready = choosy + retries as u64 + self.backlog.count() + unexamined;
        for (tenant, (count, head)) in lines {
            let room = match tenant {
                _ if tasks.pauses.holds(tenant) => Some((0, Cause::Pause)),
                NO_TENANT => None,
                _ => tasks.limiter.room_of(tenant, tasks.limiter.usage(tenant).runs),
            };
            let count = census.limit(count, room);
            first = earliest([first, head.filter(|_| count > 0)]);
            ready += count;
        }
        let ready =
            census.limit(ready.min(census.uncounted), tasks.limiter.room_of(WHOLE_QUEUE, group.handlers()));
        census.backlog.startable = census.add(self.lack_of_slot().unwrap_or(Cause::NoSlot), ready);
        census.findings.first_startable = first.filter(|_| census.backlog.startable > 0);
        if !tasks.knows_held_keys {
            census.add(Cause::Queue, census.uncounted);
        } else if self.has_jobs_behind_keys() {
            census.add(Cause::Key, census.uncounted);
        }
    }

    fn has_jobs_behind_keys(&self) -> bool {
        self.task_lanes().has_held_keys() || self.lanes().order.as_ref().is_some_and(|order| order.queued > 0)
    }

    /// For each tenant, the jobs that no key holds and the first of those. Also the jobs of further tenants.
    fn examine_lines(&self, census: &mut Census) -> (BTreeMap<Tenant, (u64, Option<u64>)>, u64) {
        let mut lines = BTreeMap::<Tenant, (u64, Option<u64>)>::new();
        let mut unexamined = 0;
        let end = census.findings.examined + JOBS_MAX;
        for rotation in self.lanes().parked.iter().flat_map(|lane| &lane.rotation) {
            unexamined += rotation.count();
            for (tenant, length) in rotation.lines().take(LINES_MAX) {
                unexamined -= length;
                let (count, first) = lines.entry(tenant).or_default();
                *count += length as u64;
                let most = end.saturating_sub(census.findings.examined).clamp(1, LINE_JOBS_MAX);
                for sequence in rotation.line(tenant).take(most) {
                    census.findings.examined += 1;
                    if self.is_unwanted(sequence) {
                        census.add(Cause::Declined, 1);
                        *count -= 1;
                    } else if self.progress.is_in_lanes(sequence) && self.held_key_of(sequence).is_none() {
                        *first = earliest([*first, Some(sequence)]);
                    } else {
                        *count -= 1;
                    }
                }
            }
        }
        (lines, unexamined as u64)
    }
}
