//! Finds a worker for a job that others have declined.
//!
//! A declined job is handed back like that of a closing worker, so the log shows a delivery that has reached
//! nobody, and no leader counts an attempt. The job is then offered to each worker once per *round*. After a
//! round in which all have declined, it rests for a backoff, and then waits behind the other jobs. A new
//! worker ends both.
//!
//! Such jobs take no room from others. They do not count against `max_ack_pending`, and because the number of
//! pending jobs also has a fixed bound, one that has used no attempt is parked again after its rest.

use std::task::{Poll, ready};

use super::delivery::StreamView;
use super::lanes::Urgency;
use super::progress::{Next, Standing};
use super::state::Consumer;
use super::task_refusals::{DECLINERS_MAX, Refusals};
use crate::base::group_protocol::Presence;
use crate::base::time::SECOND;
use crate::context::turn::Turn;

const BACKOFF: (u64, u64) = (SECOND, 30 * SECOND);
/// The interval at which a job looks whether the worker that it waits for is free, or gone.
const LOOK_NANOS: u64 = 2 * SECOND;
/// The other declined jobs that one decision looks at.
const EXAMINED_MAX: usize = 32;

impl Consumer {
    fn refusals(&mut self) -> &mut Refusals {
        &mut self.tasks_mut().expect("the queue is that of a capability").refusals
    }

    /// Takes back the current delivery of a task's job, which its handler has declined or met with a pause.
    pub(super) fn take_refused(&mut self, sequence: u64, is_declined: bool, turn: &mut Turn<'_>) {
        let members = &self.group().members;
        let decliner = members.holder(sequence).filter(|_| is_declined).map(|(key, _)| members.all[key].id.2);
        self.recall(sequence);
        if self.has_task_ended(sequence) {
            return;
        }
        self.refusals().note(sequence, turn.clock.now);
        // A job can return to a worker that has declined it, as when the way to the other is congested.
        if let Some(member) = decliner
            && (!self.refusals().add_decliner(sequence, member, turn.clock.now)
                || self.have_all_declined(sequence))
        {
            self.hold_declined(sequence, turn);
        }
    }

    /// Call this when an attempt has failed, and so has run.
    pub(super) fn forget_refusals(&mut self, sequence: u64) {
        if let Some(tasks) = self.tasks_mut() {
            tasks.refusals.forget(sequence);
            self.task_lanes_mut().set_unwanted(sequence, false);
        }
    }

    /// Whether every member that takes jobs has declined this one.
    fn have_all_declined(&self, sequence: u64) -> bool {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return false };
        let decliners = tasks.refusals.decliners(sequence);
        let mut ready = group.members.all.iter().filter(|(_, member)| member.presence == Presence::Ready);
        decliners.len() == DECLINERS_MAX || ready.all(|(_, member)| member.is_among(decliners))
    }

    fn hold_declined(&mut self, sequence: u64, turn: &mut Turn<'_>) {
        turn.budget.charge(self.group().members.all.len() / 8);
        let is_unwanted = self.have_all_declined(sequence);
        let refusals = self.refusals();
        let due = match refusals.jobs.get_mut(&sequence).filter(|_| is_unwanted) {
            Some(refusal) => {
                let delay = (BACKOFF.0 << refusal.rounds.min(8)).min(BACKOFF.1);
                refusal.rounds = refusal.rounds.saturating_add(1);
                // Jobs that were declined together do not return together.
                refusal.rests_until = turn.clock.now + delay - turn.random() % (delay / 4);
                refusals.resting.insert(sequence);
                refusal.rests_until
            }
            None => {
                refusals.awaiting_worker.insert(sequence);
                turn.clock.now + LOOK_NANOS
            }
        };
        // A logged delay would tell the next leader to count an attempt.
        self.progress.reschedule(sequence, Next::Timer(due));
    }

    /// Call this for a job that is chosen for delivery. Returns whether it waits instead, because each free
    /// worker has declined it.
    pub(super) fn hold_if_declined(&mut self, sequence: u64, turn: &mut Turn<'_>) -> bool {
        let refusal = self.tasks_mut().and_then(|tasks| tasks.refusals.jobs.get_mut(&sequence));
        let Some(refusal) = refusal else { return false };
        // A worker that has joined meanwhile gets the job before the others are asked again.
        if std::mem::take(&mut refusal.has_rested) && self.have_all_declined(sequence) {
            self.refusals().begin_round(sequence);
        }
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return false };
        let decliners = tasks.refusals.decliners(sequence);
        if decliners.is_empty() {
            return false;
        }
        // The declined jobs that are staged will take slots of the same workers.
        let is_declined = |&&staged: &&u64| !tasks.refusals.decliners(staged).is_empty();
        let staged = self.lanes().staged.iter().take(EXAMINED_MAX).filter(is_declined).count();
        let free = group.members.available.iter().map(|&key| &group.members.all[key]);
        let willing = free.filter(|member| !member.is_among(decliners)).take(staged + 1);
        let waits = willing.map(|member| member.free_slots as usize).sum::<usize>() <= staged;
        if waits {
            if !self.progress.pending.contains_key(&sequence) {
                self.reserve(sequence);
            }
            self.hold_declined(sequence, turn);
        }
        waits
    }

    /// Call this when the timer of a job is due. Returns whether that was the timer of a declined job.
    pub(super) fn resume_declined(&mut self, sequence: u64) -> bool {
        let Some(tasks) = self.tasks_mut() else { return false };
        let Refusals { jobs, resting, .. } = &mut tasks.refusals;
        if let Some(refusal) = jobs.get_mut(&sequence).filter(|_| resting.contains(sequence)) {
            refusal.has_rested = true;
            self.task_lanes_mut().set_unwanted(sequence, true);
        }
        self.offer_declined(sequence)
    }

    /// Whether all have declined a job that loses nothing without its pending state.
    pub(super) fn may_park(&self, sequence: u64) -> bool {
        self.task_lanes().traits(sequence).is_unwanted
            && self.sent_deliveries(sequence) == 0
            && self.tasks().is_some_and(|tasks| !tasks.withheld.contains(sequence))
    }

    /// Puts a job that has used no attempt at the end of its line, as one that was never delivered.
    pub(super) fn park_unwanted(&mut self, sequence: u64, urgency: Urgency) {
        self.progress.set(sequence, Standing::Exhausted);
        self.has_progress_changed = true;
        let lanes = self.lanes_mut();
        lanes.unsent.remove(sequence);
        if let Some(deadline) = urgency.deadline {
            lanes.in_flight.remove(&(deadline, sequence));
        }
        lanes.enter(sequence, urgency, false);
    }

    fn offer_declined(&mut self, sequence: u64) -> bool {
        let is_idle = self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none())
            && self.lanes().unsent.contains(sequence)
            && !self.group().outcomes.contains_key(&sequence)
            && !self.has_task_ended(sequence);
        let is_offered = self.refusals().end_wait(sequence) && is_idle;
        if is_offered {
            self.progress.queue_redelivery(sequence);
        }
        is_offered
    }

    /// Gives the slot of a member that has finished a job to one that waits for this member.
    pub(super) fn offer_freed_slot(&mut self, member: u64) {
        let Some(refusals) = self.tasks().map(|tasks| &tasks.refusals).filter(|it| !it.jobs.is_empty())
        else {
            return;
        };
        let mut waiting = refusals.awaiting_worker.iter().take(EXAMINED_MAX);
        let found = waiting.find(|&sequence| !refusals.decliners(sequence).contains(&member));
        drop(waiting);
        if let Some(sequence) = found {
            self.offer_declined(sequence);
        }
    }

    /// Queues the declined jobs for a worker that has joined.
    pub(super) fn offer_to_new_worker(
        &mut self,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> Poll<()> {
        while let Some(first) = self.tasks().and_then(|tasks| tasks.refusals.offer_from) {
            ready!(turn.budget.take(8));
            let Some((&sequence, _)) = self.refusals().jobs.range(first..).next() else {
                self.refusals().offer_from = None;
                break;
            };
            let was_last = self.task_lanes().traits(sequence).is_unwanted;
            let mut parked = None;
            if was_last && self.progress.exhausted.contains(sequence) {
                parked = Some(ready!(self.lanes().urgency(sequence, origin.messages, &mut turn.budget)));
            }
            self.refusals().offer_from = Some(sequence + 1);
            self.task_lanes_mut().set_unwanted(sequence, false);
            if let Some(urgency) = parked {
                self.lanes_mut().enter(sequence, urgency, false);
            } else if !self.offer_declined(sequence) && was_last && self.progress.is_deferred(sequence) {
                self.progress.queue_redelivery(sequence);
            }
        }
        Poll::Ready(())
    }
}
