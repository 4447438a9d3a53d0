//! Turns the reports of a queue into records.

use std::ops::Range;
use std::task::{Poll, ready};

use ringbolt_protocol::headers::MESSAGE_ID;
use serde_json::json;

use super::overrun;
use super::proposals::Purpose;
use super::state::Ledger;
use super::task::{Place, Task};
use crate::base::headers::without_headers;
use crate::base::json::without_empty;
use crate::base::task_protocol::{
    ATTEMPT, CAPABILITY, CHECKPOINT, ERRORS, FINAL, INPUT, RUNS, SIGNALS, STEP, WORKER,
};
use crate::base::task_relay::{AttemptError, JobEvent, JobName, Parts, Report};
use crate::base::task_run::Run;
use crate::base::time::Time;
use crate::machine::command::{Message, TaskRecords};
use crate::stream::tasks::records::{
    Block, HEADER_BYTES_MAX, STARTED, cancellation, failure, input_headers, is_passed_on,
};
use crate::stream::tasks::site::Site;

/// Work that the ledger finds for itself pauses while so many commands of a queue are undecided.
pub const PROPOSED_MAX: usize = 4096;

impl Ledger {
    pub(super) fn take_reports(&mut self, key: usize, site: &mut Site<'_, '_>) -> Poll<()> {
        while let Some(report) = self.table[key].link.as_mut().and_then(|link| link.session.pop(site.log)) {
            if self.on_report(key, &report, site).is_pending() {
                self.table[key].link.as_mut().expect("no report ends a session").session.put_back(report);
                return Poll::Pending;
            }
            ready!(site.turn.budget.take(4));
        }
        Poll::Ready(())
    }

    fn on_report(&mut self, key: usize, report: &Report, site: &mut Site<'_, '_>) -> Poll<()> {
        let queue = &mut self.table[key];
        let epoch = queue.epoch;
        let link = queue.link.as_mut().expect("the report is of a session");
        match report {
            // A deletion waits for this.
            Report::Ping => link.session.confirm_promptly(),
            Report::Limits(limits) => {
                let is_first = !std::mem::replace(&mut link.has_limits, true);
                queue.limits = Some(limits.clone());
                queue.failures = 0;
                for (_, request) in queue.held.drain(..).rev() {
                    self.requests.push_front(request);
                }
                if is_first {
                    let steps =
                        self.table.change_tenants(key, |tenants, bytes| tenants.keep_limits_of(epoch, bytes));
                    site.turn.budget.charge(steps);
                }
            }
            Report::Listed => {
                link.next_task = Some(0);
                link.session.confirm_promptly();
            }
            &Report::Explained(question, cause) => self.explanations.on_answer(question, cause),
            Report::Served(is_served) => link.is_served = *is_served,
            Report::Keeps(keeps) => link.keeps = *keeps,
            Report::Provenance(provenance) => link.provenance = provenance.clone(),
            &Report::TenantTasks(tenant, tasks) => {
                self.table
                    .change_tenants(key, |tenants, bytes| tenants.set_limit(tenant, tasks, epoch, bytes));
            }
            Report::Removing(jobs) => return self.cancel_jobs(key, jobs, site),
            Report::Job(job, event) => {
                // Until the confirmation, a new leader would get the error again, and store it twice.
                if matches!(event, JobEvent::AttemptFailed(_)) {
                    link.session.confirm_promptly();
                }
                return self.on_job_event(key, job, event, site);
            }
        }
        Poll::Ready(())
    }

    fn on_job_event(
        &mut self,
        key: usize,
        job: &JobName,
        event: &JobEvent,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        if !self.table.has(&job.id) {
            if self.proposals.locks(&job.id) {
                return Poll::Pending;
            }
            if ready!(site.machine.task_record(&job.id, FINAL)).is_none() {
                return self.on_unrecorded_job(key, job, event, site);
            }
        }
        let ends_step =
            matches!(event, JobEvent::Completed(_) | JobEvent::Failed(..) | JobEvent::Suspended(_));
        if ends_step && self.proposals.locks(&job.id) {
            return Poll::Pending;
        }
        let Some(place) = self.table.bind_or_drop(key, job) else { return Poll::Ready(()) };
        if let Some(start) = event.start() {
            return self.record_run(place, &job.id, start, site);
        }
        let expected = TaskRecords { id: &job.id, submitted: place.position, ..TaskRecords::default() };
        match event {
            JobEvent::Stored(_) | JobEvent::Started { .. } | JobEvent::StartedAt { .. } => {}
            JobEvent::AttemptFailed(error) => {
                self.table[key].set_running(place.position, false);
                let text = error_record(error, self.table.task(place));
                self.table[key].counts.failed_attempts += 1;
                let headers = &Block::new(0).number(ATTEMPT, error.attempt).finish();
                let stored = vec![Message { subject: ERRORS, headers, payload: text.as_bytes() }];
                // The task can do without this record: `final` has its last error.
                if overrun::has_room(text.len(), site) {
                    self.proposals.propose(
                        &mut self.table,
                        key,
                        TaskRecords { stored, ..expected },
                        Purpose::Record,
                        site,
                    );
                }
            }
            JobEvent::Completed(result) if ready!(self.fails_by_result(place, result, site)) => {
                self.proposals.end(
                    &mut self.table,
                    place,
                    &overrun::no_room_for("result"),
                    Purpose::Record,
                    site,
                );
            }
            JobEvent::Completed(result) => self.complete(place, expected, result, site),
            JobEvent::Suspended(parts) => return self.suspend(place, parts, site),
            JobEvent::Failed(end, kept) => {
                let has_input = ready!(site.machine.task_record(&job.id, INPUT)).is_some();
                let headers = &input_headers(&self.table[key].capability, kept.headers().len());
                let payload = &kept.whole;
                let end = &without_headers(end, &[MESSAGE_ID]);
                let mut stored =
                    Vec::from_iter((!has_input).then_some(Message { subject: INPUT, headers, payload }));
                stored.push(Message { subject: FINAL, headers: end, payload: b"" });
                self.proposals.propose(
                    &mut self.table,
                    key,
                    TaskRecords { stored, ..expected },
                    Purpose::Outcome,
                    site,
                );
            }
        }
        Poll::Ready(())
    }

    fn record_run(
        &mut self,
        place: Place,
        id: &str,
        (attempt, worker, time): (u64, &str, u64),
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        self.table[place.queue].set_running(place.position, true);
        if !ready!(overrun::may_run(id, site)) {
            if ready!(overrun::may_fail(id, site)) {
                self.proposals.end(
                    &mut self.table,
                    place,
                    &overrun::no_room_for("next run"),
                    Purpose::Record,
                    site,
                );
            }
            return Poll::Ready(());
        }
        let headers = &Block::new(0)
            .text(CAPABILITY, &self.table[place.queue].capability)
            .number(ATTEMPT, attempt)
            .text(WORKER, worker)
            .number_above(STEP, self.table.task(place).step.into(), 1)
            .number_above(STARTED, time, 0)
            .finish();
        let stored = vec![Message { subject: RUNS, headers, payload: b"" }];
        let records = TaskRecords { id, submitted: place.position, stored, ..TaskRecords::default() };
        self.proposals.propose(&mut self.table, place.queue, records, Purpose::Record, site);
        Poll::Ready(())
    }

    fn fails_by_result(&self, place: Place, result: &Parts, site: &Site<'_, '_>) -> Poll<bool> {
        let task = self.table.task(place);
        // A parent keeps a copy of the result. The input is freed twice, because the job goes too.
        let copies = if task.parent().is_some() { 2 } else { 1 };
        let freed: &[&str] =
            if self.table[place.queue].keeps_inputs() { &[INPUT] } else { &[INPUT, INPUT, CHECKPOINT] };
        overrun::fails(&task.id, copies * result.bytes(), freed, site)
    }

    fn complete(&mut self, place: Place, expected: TaskRecords<'_>, result: &Parts, site: &mut Site<'_, '_>) {
        if result.headers().len() > HEADER_BYTES_MAX
            || result.bytes() > site.machine.config.max_msg_size as usize
        {
            let end =
                failure("rejected", "the result cannot be stored: message size exceeds maximum allowed");
            return self.proposals.end(&mut self.table, place, &end, Purpose::Record, site);
        }
        let winner = Run::of_result(result.headers(), self.table.task(place).ticket);
        let headers =
            &Block::new(result.headers().len()).copy(result.headers(), is_passed_on).run(winner).finish();
        let stored = vec![Message { subject: FINAL, headers, payload: result.payload() }];
        let removed = match self.table.task(place).has_step_record {
            _ if self.table[place.queue].keeps_inputs() => Vec::new(),
            true => vec![INPUT, CHECKPOINT, SIGNALS],
            false => vec![INPUT],
        };
        self.proposals.propose(
            &mut self.table,
            place.queue,
            TaskRecords { stored, removed, ..expected },
            Purpose::Outcome,
            site,
        );
    }

    /// Cancels the tasks of these jobs. An open range includes the tasks that have no job yet.
    fn cancel_jobs(&mut self, key: usize, jobs: &Range<u64>, site: &mut Site<'_, '_>) -> Poll<()> {
        let headers = cancellation();
        while self.table[key].proposed < PROPOSED_MAX && !site.conditions.is_behind_disk {
            ready!(site.turn.budget.take(2));
            let queue = &mut self.table[key];
            let link = queue.link.as_mut().expect("the report is of a session");
            let Some((&position, task)) = queue.tasks.range(link.next_canceled..).next() else {
                link.next_canceled = 0;
                link.session.confirm_promptly();
                return Poll::Ready(());
            };
            link.next_canceled = position + 1;
            if queue.job_of(task).map_or(jobs.end == u64::MAX, |job| jobs.contains(&job)) {
                self.proposals.end(
                    &mut self.table,
                    Place { queue: key, position },
                    &headers,
                    Purpose::Record,
                    site,
                );
            }
        }
        Poll::Pending
    }
}

fn error_record(failure: &AttemptError, task: &Task) -> String {
    let AttemptError { attempt, worker, time, cause, error, detail } = failure;
    let fields = json!({
        "generation": task.generation, "step": (task.step > 1).then_some(task.step), "attempt": attempt,
        "worker": worker, "time": Time(*time), "cause": cause, "error": error, "detail": detail,
    });
    without_empty(fields, "attempt").to_string()
}
