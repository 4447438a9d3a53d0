//! The failed deliveries of a durable group that chooses its members: timeouts, backoff and giving up.

use std::task::{Poll, ready};

use super::delivery::StreamView;
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::time::SECOND;
use crate::context::turn::Turn;

/// The members that are remembered for a job. This is the largest value of the option `poison`.
const TRIED_MAX: usize = u8::MAX as usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Failure {
    /// A negative acknowledgement, with its delay in nanoseconds.
    Nak(Option<u64>),
    TimedOut,
    MemberGone,
}

/// Exponential backoff with full jitter, so that jobs that failed together are not retried together.
fn backoff((least, most): (u64, u64), deliveries: u64, random: u64) -> u64 {
    let longest = least.saturating_mul(1 << deliveries.saturating_sub(1).min(32)).min(most);
    ((u128::from(longest) * u128::from(random)) >> u64::BITS) as u64
}

impl Consumer {
    /// Handles the timers of the members and the jobs that are due.
    pub(super) fn run_group_timers(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let now = turn.clock.now;
        turn.common.awaiting_progress.append(&mut self.group().confirmed);
        while self.group().members.due().is_some_and(|due| due <= now) {
            ready!(turn.budget.take(2));
            self.group().members.readmit(origin.account, turn);
        }
        ready!(self.sweep_members(origin, turn));
        ready!(self.offer_to_new_worker(origin, turn));
        while let Some((_, sequence)) = self.progress.timer().filter(|&(due, _)| due <= now) {
            ready!(turn.budget.take(8));
            self.on_job_timer(sequence, origin, turn);
        }
        Poll::Ready(())
    }

    fn on_job_timer(&mut self, sequence: u64, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if self.has_task_ended(sequence) {
            return self.settle_task_job(sequence, origin, turn);
        }
        if self.resume_declined(sequence) {
            return;
        }
        let pending = self.progress.pending[&sequence];
        let now = turn.clock.now;
        if pending.death == Some(Death::Expired) {
            self.stop_expired_attempt(sequence, origin.account, turn);
        }
        let group = self.group();
        if group.outcomes.contains_key(&sequence) {
            self.send_outcome(sequence, origin, turn);
        } else if let Some(death) = pending.death {
            group.members.release(sequence);
            group.orphans.remove(sequence);
            if group.histories.get(&sequence).is_some_and(|history| history.is_reported) {
                let wait = self.send_dead_letter(sequence, death, origin, turn);
                self.progress.reschedule(sequence, Next::Timer(now + wait));
                // A shorter wait is for the disk.
                if wait >= SECOND {
                    self.on_task_dead_letter(sequence, origin, turn);
                }
            } else {
                let is_inherited = group.tasks.is_some() && !group.histories.contains_key(&sequence);
                if is_inherited && matches!(death, Death::Exhausted | Death::Rejected) {
                    self.set_error(
                        sequence,
                        "the last attempt failed just before the queue's leader changed",
                    );
                }
                self.report_failure(sequence, death, origin, turn);
            }
        } else if pending.next == Next::Unknown && pending.not_before > 0 {
            // Timers are not stored. After a restart, a delay continues from its Unix time.
            self.progress.delay(sequence, pending.not_before.saturating_sub(turn.clock.unix), turn.clock);
        } else if pending.next == Next::Unknown {
            self.progress.reschedule(sequence, Next::Timer(now + self.config.wait(pending.deliveries)));
        } else if group.is_in_flight(sequence) {
            self.fail(sequence, Failure::TimedOut, origin, turn);
        } else {
            self.redeliver_or_give_up(sequence, origin, turn);
        }
    }

    /// Ends a job's current delivery, and retries the job or makes it a dead letter.
    pub(super) fn fail(
        &mut self,
        sequence: u64,
        failure: Failure,
        origin: &StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let pending = self.progress.pending.get(&sequence).copied();
        let is_exhausted = self.has_reached_max_deliver(sequence);
        let task_backoff = self.task_backoff(sequence, turn);
        let is_unexplained = self.tasks().is_some() && !matches!(failure, Failure::Nak(_));
        // The server's own interruption costs a task no attempt.
        if self.has_task_ended(sequence) || is_unexplained && self.is_interrupted(sequence, failure, turn) {
            return self.recall(sequence);
        }
        let is_running =
            is_unexplained && self.explain_attempt(sequence, failure == Failure::MemberGone, turn);
        self.forget_refusals(sequence);
        let group = self.group();
        group.orphans.remove(sequence);
        let holder = match is_running {
            true => group.members.stop(sequence, "timeout", origin.account, turn),
            false => group.members.release(sequence),
        };
        let Some(pending) = pending.filter(|pending| pending.death.is_none()) else { return };
        let history = group.histories.entry(sequence).or_default();
        history.is_overload = matches!(failure, Failure::Nak(Some(_)) | Failure::TimedOut);
        if let Some((key, _)) = holder {
            let (.., number) = group.members.all[key].id;
            if !history.tried.contains(&number) && history.tried.len() < TRIED_MAX {
                history.tried.push(number);
            }
            // Delayed NAKs come from working members, and closed members need no breaker.
            if matches!(failure, Failure::Nak(None) | Failure::TimedOut) {
                group.members.record(key, false, origin.account, turn);
            }
        }
        let options = &group.members.options;
        history.is_poison = options.poison.is_some_and(|members| history.tried.len() >= usize::from(members));
        let delay = match (failure, options.backoff) {
            (Failure::Nak(Some(delay)), _) => delay,
            (Failure::MemberGone, _) => 0,
            (_, None) => task_backoff.unwrap_or(0),
            (_, Some(range)) => {
                task_backoff.unwrap_or_else(|| backoff(range, pending.deliveries, turn.random()))
            }
        };
        if history.is_poison && !is_exhausted {
            self.mark_dead_letter(sequence, Death::Exhausted);
        } else if is_exhausted || delay == 0 {
            self.redeliver_or_give_up(sequence, origin, turn);
        } else {
            self.progress.delay(sequence, delay, turn.clock);
            self.has_progress_changed = true;
        }
    }

    /// Takes a job back from its member and queues it, without counting the delivery.
    pub(super) fn recall(&mut self, sequence: u64) {
        let group = self.group();
        group.members.release(sequence);
        group.orphans.remove(sequence);
        if self.has_task_ended(sequence) {
            self.progress.reschedule(sequence, Next::Unknown);
        } else if self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none()) {
            if let Some(tasks) = self.tasks_mut() {
                tasks.recalled.insert(sequence);
            }
            self.lanes_mut().unsent.insert(sequence);
            self.progress.queue_redelivery(sequence);
        }
    }

    /// Makes a pending job a dead letter with the reason `rejected`. An empty `error` keeps the last one.
    pub(super) fn reject(&mut self, sequence: u64, error: &str) {
        // A dead job without a history has failed under an earlier leader.
        self.group().histories.entry(sequence).or_default();
        self.set_error(sequence, error);
        self.group().members.release(sequence);
        self.mark_dead_letter(sequence, Death::Rejected);
    }

    pub(super) fn set_error(&mut self, sequence: u64, error: &str) {
        const CHARS_MAX: usize = 200;
        let line: String = error.trim().lines().next().unwrap_or_default().chars().take(CHARS_MAX).collect();
        if !line.is_empty() {
            let history = self.group().histories.entry(sequence).or_default();
            history.error = ringbolt_protocol::headers::one_line(&line).into_owned();
        }
    }

    /// Counts the deliveries of a pending job that an earlier leader has made without logging them.
    pub(super) fn raise_deliveries(&mut self, sequence: u64, deliveries: u64) {
        let pending = self.progress.pending[&sequence];
        if pending.deliveries < deliveries {
            self.progress.set(sequence, Standing::Pending(Pending { deliveries, ..pending }));
            self.has_progress_changed = true;
        }
    }
}
