//! The attempts of tasks: their timeouts, errors and retries. A *worker* is a member with the option `task`.
//! Other members keep the retry delays and breakers of any durable group.

use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, DEADLINE, DELIVERIES};

use super::delivery::StreamView;
use super::job_failures::Failure;
use super::job_headers::{JobHeaders, NO_TENANT};
use super::progress::Next;
use super::state::Consumer;
use super::task_jobs::{Note, TaskJobs};
use crate::base::delivery::Delivery;
use crate::base::headers::put;
use crate::base::task_protocol::{CAUSE, DECLINED, ERROR_DETAIL, LEASE, RESUME, RUN, TIMEOUT, decode};
use crate::base::task_relay::{AttemptError, hash_of_id, header_text};
use crate::base::task_run::Run;
use crate::base::time::{CENTURY, MILLISECOND, SECOND, Time, parse_duration};
use crate::context::content::Status;
use crate::context::input::Input;
use crate::context::turn::Turn;
use crate::index::messages::Stored;

/// The backoff that a durable group stores if none is given.
const GROUP_BACKOFF: (u64, u64) = (100 * MILLISECOND, 30 * SECOND);
/// With these defaults, five attempts span more than two and a half minutes.
const DEFAULT_BACKOFF: (u64, u64) = (SECOND, 300 * SECOND);
const DEFAULT_GROWTH: u64 = 5;
const DETAIL_BYTES_MAX: usize = 8 << 10;
/// Further children are retried when they have failed their parent again.
const CAUSES_MAX: usize = 64;
/// The interval at which a postponed attempt checks that its worker still exists.
const POSTPONED_NANOS: u64 = 5 * SECOND;
pub(super) const STOPPED: Status = Status::new(410, "Attempt Ended");

/// The hashes of the children that a worker has named with a failure. 0 stands for all.
fn causes_in(block: &[u8]) -> Vec<u64> {
    let ids = header_text(block, CAUSE).unwrap_or_default().split_ascii_whitespace();
    ids.take(CAUSES_MAX).map(|id| if id == "*" { 0 } else { hash_of_id(id) }).collect()
}

impl Consumer {
    fn timeout_of(&self, job: Stored<'_>) -> Option<u64> {
        let tasks = self.tasks()?;
        header_text(job.parts().0, TIMEOUT).and_then(parse_duration).or(tasks.options.timeout)
    }

    /// A job whose deadline was extended or moved, with the later one, and the length of its header block.
    pub(super) fn with_extended_deadline(&self, job: Stored<'_>, unix: u64) -> Option<(Vec<u8>, usize)> {
        let (lanes, (block, payload)) = (self.lanes(), job.parts());
        let deadline = if lanes.tasks.as_ref()?.extended.contains(job.sequence) {
            unix.saturating_add(CENTURY)
        } else {
            lanes.jumps.as_ref().and_then(|_| lanes.urgency_in(job.sequence, block).deadline)?
        };
        let deadline = Time(deadline).to_string();
        let mut whole = Vec::with_capacity(job.whole.len());
        headers::with(block, &[(DEADLINE, deadline.as_bytes())], &mut whole);
        let header_bytes = whole.len();
        whole.extend_from_slice(payload);
        Some((whole, header_bytes))
    }

    /// The job as a worker receives it, and the length of its header block.
    pub(super) fn job_for_worker(
        &self,
        job: Stored<'_>,
        task: &JobHeaders,
        deliveries: u64,
        turn: &Turn<'_>,
    ) -> (Vec<u8>, usize) {
        let (block, payload) = job.parts();
        let (first, lines) = headers::first_line(block);
        let mut whole = Vec::with_capacity(job.whole.len() + 192);
        whole.extend_from_slice(first);
        whole.extend_from_slice(LEASE.as_bytes());
        whole.extend_from_slice(b": ");
        decimal::put(&mut whole, self.config.wait(deliveries) / MILLISECOND);
        whole.extend_from_slice(b"ms\r\n");
        whole.extend_from_slice(RUN.as_bytes());
        whole.extend_from_slice(b": ");
        Run { ticket: task.ticket, attempt: deliveries, time: turn.clock.unix }.put(&mut whole);
        whole.extend_from_slice(b"\r\n");
        let is_first =
            |tasks: &TaskJobs| job.sequence >= tasks.inherited_end && !tasks.recalled.contains(job.sequence);
        if !task.resumes && (deliveries > 1 || !self.tasks().is_some_and(is_first)) {
            headers::put(RESUME, b"true", &mut whole);
        }
        if deliveries > 1 {
            put(&mut whole, format_args!("{DELIVERIES}: {deliveries}\r\n"));
        }
        if self
            .tasks()
            .and_then(|tasks| tasks.refusals.jobs.get(&job.sequence))
            .is_some_and(|it| it.is_declined)
        {
            headers::put(DECLINED, b"true", &mut whole);
        }
        let timeout = self.tasks().and_then(|tasks| tasks.options.timeout);
        if let Some(timeout) = timeout.filter(|_| !task.has_timeout) {
            put(&mut whole, format_args!("{TIMEOUT}: {}ms\r\n", timeout.div_ceil(MILLISECOND)));
        }
        task.put_lines(lines, &mut whole);
        let header_bytes = whole.len();
        whole.extend_from_slice(payload);
        (whole, header_bytes)
    }

    /// Notes the delivery of a job, and starts its timeout.
    pub(super) fn on_attempt_started(
        &mut self,
        job: Stored<'_>,
        task: &JobHeaders,
        attempt: u64,
        turn: &Turn<'_>,
    ) {
        let timeout = if task.has_timeout {
            self.timeout_of(job)
        } else {
            self.tasks().and_then(|tasks| tasks.options.timeout)
        };
        let group = self.group();
        let Some(tasks) = &mut group.tasks else { return };
        if let Some(worker) = group.members.worker_of(job.sequence) {
            let time = turn.clock.unix;
            tasks.note(job.sequence, Note::Started { attempt, worker: worker.into(), time });
        }
        tasks.limiter.on_start(job.sequence, task.tenant, turn.clock.now);
        if attempt == 1 && !tasks.recalled.contains(job.sequence) {
            tasks.count_wait(turn.clock.unix.saturating_sub(job.time));
        }
        tasks.attended.remove(job.sequence);
        tasks.timeouts.remove(&job.sequence);
        if let Some(timeout) = timeout {
            tasks.timeouts.insert(job.sequence, turn.clock.now.saturating_add(timeout));
            let due = turn.clock.now + timeout.min(self.config.wait(attempt));
            self.progress.reschedule(job.sequence, Next::Timer(due));
        }
        // The job may be gone, and its tenant unknown, before its handler has stopped.
        if task.tenant != NO_TENANT {
            self.count_usage(job.sequence);
        }
    }

    /// When the current attempt times out. That of an earlier leader gets its whole timeout again.
    pub(super) fn attempt_end(
        &mut self,
        sequence: u64,
        origin: &mut StreamView<'_>,
        now: u64,
    ) -> Option<u64> {
        if let Some(&end) = self.tasks()?.timeouts.get(&sequence) {
            return Some(end);
        }
        let since = match self.group().members.holder(sequence) {
            Some((_, hold)) => (hold.serial == 0).then_some(hold.since)?,
            None => now,
        };
        let end = since.saturating_add(self.timeout_of(origin.messages.read(sequence, false).ok()?)?);
        self.tasks_mut()?.timeouts.insert(sequence, end);
        Some(end)
    }

    /// Handles a message about a delivery that may have been told to stop. Returns whether it is answered.
    pub(super) fn on_attempt_message(
        &mut self,
        delivery: Delivery,
        is_progress: bool,
        input: Input<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let sequence = delivery.sequence;
        if !is_progress {
            self.group().members.on_stopped(sequence, delivery.deliveries);
            return false;
        }
        let group = self.group();
        if let Some(tasks) = group.tasks.as_mut().filter(|tasks| tasks.limiter.has_concurrency)
            && group.orphans.contains(sequence)
        {
            tasks.attended.insert(sequence);
        }
        let keeps_key = self.has_task_ended(sequence) && self.group().is_in_flight(sequence);
        if keeps_key {
            let due = turn.clock.now + self.config.wait(delivery.deliveries);
            self.progress.reschedule(sequence, Next::Timer(due));
        }
        let has_ended = keeps_key || self.has_settled(sequence);
        let members = &mut self.group().members;
        let is_stopping = members.on_still_running(sequence, delivery.deliveries, turn.clock.now);
        let must_stop = (is_stopping || has_ended) && members.is_worker(input.client, turn);
        if must_stop {
            turn.status(input.reply().within(input.account), &STOPPED);
        }
        must_stop
    }

    /// Whether a run before this attempt's may have written output. A recalled job has had a delivery that
    /// its count omits, and an inherited one may have.
    pub(super) fn has_earlier_runs(&self, sequence: u64, attempt: u64) -> bool {
        let is_uncounted = |it: &TaskJobs| it.recalled.contains(sequence) || sequence < it.inherited_end;
        self.tasks().is_some_and(|tasks| attempt > 1 || is_uncounted(tasks))
    }

    /// The run that a worker has named with a failure, if viewers may have seen another.
    fn named_run(&self, sequence: u64, attempt: u64, block: &[u8]) -> Option<Run> {
        Run::of_outcome(block).filter(|_| self.has_earlier_runs(sequence, attempt))
    }

    /// Notes why the current attempt has failed. `block` has the headers that the member has sent with that.
    pub(super) fn note_attempt_error(
        &mut self,
        sequence: u64,
        (cause, error): (&str, &str),
        block: &[u8],
        turn: &Turn<'_>,
    ) {
        let attempt = self.sent_deliveries(sequence);
        let run = self.named_run(sequence, attempt, block);
        let group = self.group();
        let Some(tasks) = &mut group.tasks else { return };
        let history = group.histories.entry(sequence).or_default();
        history.run = run;
        history.causes = causes_in(block);
        let encoded = headers::find(block, ERROR_DETAIL).unwrap_or_default();
        let mut detail = decode(&encoded[..encoded.len().min(3 * DETAIL_BYTES_MAX)]);
        detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
        let failure = AttemptError {
            attempt,
            worker: group.members.worker_of(sequence).unwrap_or_default().into(),
            time: turn.clock.unix,
            cause: cause.into(),
            error: error.trim().to_owned(),
            detail,
        };
        tasks.note(sequence, Note::AttemptFailed(Box::new(failure)));
    }

    /// Whether a job has lost its member through the server's own interruption: a new leader has not heard of
    /// the member, or the member's node has restarted or become unreachable since its last report.
    pub(super) fn is_interrupted(&mut self, sequence: u64, failure: Failure, turn: &Turn<'_>) -> bool {
        let group = self.group();
        let is_cut_off =
            group.members.holder(sequence).is_some_and(|(key, _)| group.members.all[key].is_cut_off(turn));
        group.orphans.contains(sequence) || is_cut_off && failure == Failure::TimedOut
    }

    /// Names the cause of an attempt that has ended without a word from its member. Returns whether the
    /// member is still running it.
    pub(super) fn explain_attempt(&mut self, sequence: u64, is_member_gone: bool, turn: &Turn<'_>) -> bool {
        let end = self.tasks_mut().and_then(|tasks| tasks.timeouts.remove(&sequence));
        let has_timed_out = !is_member_gone && end.is_some_and(|end| end <= turn.clock.now);
        let (cause, error) = match (is_member_gone, has_timed_out) {
            (true, _) => ("disconnected", "the worker's connection closed"),
            (false, true) => ("timeout", "the attempt exceeded its timeout"),
            (false, false) => ("silent", "the worker sent nothing within the ack wait"),
        };
        self.set_error(sequence, error);
        self.note_attempt_error(sequence, (cause, error), b"", turn);
        has_timed_out
    }

    /// Stops the attempt of a task whose deadline has passed.
    pub(super) fn stop_expired_attempt(&mut self, sequence: u64, account: &str, turn: &mut Turn<'_>) {
        if self.tasks().is_some() && self.group().members.holders.contains_key(&sequence) {
            let error = "the task's deadline passed";
            if self.group().histories.get(&sequence).is_none_or(|history| history.error.is_empty()) {
                self.set_error(sequence, error);
            }
            self.note_attempt_error(sequence, ("expired", error), b"", turn);
            self.group().members.stop(sequence, "expired", account, turn);
        }
    }

    /// The delay after the failure of the current attempt. `None` if the group's own backoff applies.
    pub(super) fn task_backoff(&self, sequence: u64, turn: &mut Turn<'_>) -> Option<u64> {
        let members = &self.dispatch.as_ref()?.members;
        let is_released_member =
            members.holders.contains_key(&sequence) && members.worker_of(sequence).is_none();
        let ((first, most), growth) = match self.tasks()?.options.backoff {
            Some(range) => (range, 2),
            None if members.options.backoff == Some(GROUP_BACKOFF) && !is_released_member => {
                (DEFAULT_BACKOFF, DEFAULT_GROWTH)
            }
            None => return None,
        };
        let retries = self.sent_deliveries(sequence).clamp(1, 64) as u32 - 1;
        let delay = first.saturating_mul(growth.saturating_pow(retries)).min(most);
        // Tasks that failed together are not retried together.
        Some(delay + turn.random() % (delay / 4 + 1))
    }

    /// Keeps a task's last attempt from workers that fail everything, if a busy worker has not tried it yet.
    pub(super) fn postpone_last_attempt(&mut self, sequence: u64, turn: &mut Turn<'_>) -> bool {
        let Some(group) = self.dispatch.as_ref().filter(|group| group.tasks.is_some()) else { return false };
        let Some(history) = group.histories.get(&sequence) else { return false };
        let failed = self.sent_deliveries(sequence);
        let waits = failed + 1 == self.config.max_deliver as u64
            && !self.lanes().unsent.contains(sequence)
            && group.members.has_only_failing_slots(&history.tried, failed);
        if let Some(tasks) = self.tasks_mut().filter(|_| waits) {
            tasks.postponed.insert(sequence);
            self.progress.delay(sequence, POSTPONED_NANOS, turn.clock);
        }
        waits
    }

    /// A task that succeeds was no bad input, so it counts against the workers that have failed it. The freed
    /// slot goes to a postponed attempt.
    pub(super) fn on_attempt_succeeded(&mut self, sequence: u64, account: &str, turn: &mut Turn<'_>) {
        let Some(group) = &mut self.dispatch else { return };
        let Some(tasks) = &mut group.tasks else { return };
        if let Some(history) = group.histories.get(&sequence) {
            group.members.blame(&history.tried, account, turn);
        }
        while let Some(postponed) = tasks.postponed.at_least(0) {
            tasks.postponed.remove(postponed);
            let pending = self.progress.pending.get(&postponed);
            if pending.is_some_and(|pending| pending.not_before > 0 && pending.death.is_none()) {
                return self.progress.queue_redelivery(postponed);
            }
        }
    }
}
