//! Ends the jobs of tasks. A job stays in its queue until the leader of the records drops it.

use std::task::Poll;

use super::delivery::StreamView;
use super::outcomes::publish_stored;
use super::progress::Next;
use super::roll_call::ORPHAN_SWEEPS;
use super::state::Consumer;
use super::task_jobs::{Note, TaskJobs, UNTIL_RECONCILED};
use crate::base::delivery::Delivery;
use crate::base::task_protocol::{FINAL, record_subject};
use crate::base::task_relay::JobName;
use crate::base::time::SECOND;
use crate::context::turn::Turn;

/// The session repeats a relayed outcome by itself, so this timer only keeps its job pending.
const RELAYED_NANOS: u64 = 10 * SECOND;
/// A failed task keeps its input, so its job does not wait indefinitely for a dead letter to be stored.
const DEAD_LETTER_ATTEMPTS: u8 = 3;
const DEAD_LETTER_PAUSE_NANOS: u64 = 60 * SECOND;
/// A job that has been delivered before stays in its lane, and waits so long for the order to drop it.
const WITHHELD_NANOS: u64 = 600 * SECOND;
/// Members report once per second, and the first sweep may come at once.
const ROLL_CALL_SWEEPS: u8 = 2;

impl Consumer {
    pub fn tasks(&self) -> Option<&TaskJobs> {
        self.dispatch.as_ref()?.tasks.as_deref()
    }

    pub fn tasks_mut(&mut self) -> Option<&mut TaskJobs> {
        self.dispatch.as_mut()?.tasks.as_deref_mut()
    }

    /// Starts or stops treating the group's jobs as those of tasks.
    pub(super) fn update_tasks(&mut self, origin: &StreamView<'_>, turn: &Turn<'_>) {
        let now = turn.clock.now;
        if !self.config.delivers_tasks() {
            if self.group().tasks.take().is_some() {
                self.lanes_mut().clear();
            }
        } else if let Some(tasks) = self.tasks_mut() {
            tasks.held_until.take_if(|until| *until <= now);
        } else if origin.config.task_capability().is_some() {
            self.start_tasks(origin, turn);
        }
    }

    #[cold]
    fn start_tasks(&mut self, origin: &StreamView<'_>, turn: &Turn<'_>) {
        let held_until = (origin.messages.count > 0).then_some(UNTIL_RECONCILED);
        let mut tasks = Box::new(TaskJobs::new(self.config.task_options(), origin.end, held_until));
        tasks.limiter.configure(self.config.task_limits());
        tasks.limiter.unread_from = Some(Default::default());
        if turn.common.network.is_enabled && self.progress.delivered.consumer_seq > 0 {
            tasks.roll_call_sweeps = ROLL_CALL_SWEEPS;
        }
        let group = self.group();
        group.members.changed = None;
        group.tasks = Some(tasks);
        // Handlers outlive their connections, so even a standalone server waits for their claims.
        group.orphan_sweeps = group.orphan_sweeps.and(Some(ORPHAN_SWEEPS));
        group.keyless_sweeps = group.orphan_sweeps;
    }

    /// Lets jobs start, because the feed has read the limits in the bookmarks.
    pub fn on_limits_read(&mut self) {
        let group = self.group();
        let Some(tasks) = &mut group.tasks else { return };
        tasks.limiter.unread_from = None;
        tasks.limiter.find_kinds();
        if tasks.limiter.has_concurrency {
            group.keyless_sweeps = None;
        }
    }

    /// Whether the consumer is done with a message that the stream may still have.
    pub fn has_settled(&self, sequence: u64) -> bool {
        sequence <= self.progress.delivered.stream_seq && !self.progress.is_open(sequence)
    }

    pub(super) fn has_task_ended(&self, sequence: u64) -> bool {
        self.tasks().is_some_and(|tasks| tasks.ended.contains(sequence))
    }

    /// Whether a job was dropped, and only waits for its handler or its dead letter. If restored records
    /// open its task again, that task needs another job.
    pub fn is_job_dropped(&self, sequence: u64) -> bool {
        let history = self.dispatch.as_ref().and_then(|group| group.histories.get(&sequence));
        self.has_task_ended(sequence) && self.progress.is_open(sequence)
            || history.is_some_and(|history| history.dead_letter_attempts.is_some())
    }

    /// The jobs that were dropped, and may still be in the stream although they are not settled.
    pub fn dropped_jobs(&self) -> impl Iterator<Item = u64> {
        let histories = self.dispatch.iter().flat_map(|group| &group.histories);
        let dead = histories.filter(|(_, history)| history.dead_letter_attempts.is_some());
        let ended = self.tasks().into_iter().flat_map(|tasks| tasks.ended.iter());
        ended.chain(dead.map(|(&sequence, _)| sequence))
    }

    /// Call this before a job is removed from the stream.
    #[inline(never)]
    pub(super) fn on_removing_job(&mut self, sequence: u64) {
        let is_settled = self.has_settled(sequence);
        if let Some(tasks) = self.tasks_mut() {
            tasks.has_lost_job |= !tasks.ended.remove(sequence) && !is_settled;
        }
    }

    /// Passes a job's outcome to the records of its task. Returns false if it must be published instead.
    pub(super) fn relay_outcome(
        &mut self,
        sequence: u64,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.has_task_ended(sequence) {
            self.settle_task_job(sequence, origin, turn);
            return true;
        }
        let group = self.group();
        let Some(tasks) = &mut group.tasks else { return false };
        if !tasks.relayed.contains(sequence) {
            let job = origin.messages.read(sequence, false).ok();
            let name = job.and_then(|job| JobName::read(sequence, job.parts().0));
            let Some(name) = name else { return false };
            group.outcomes.get_mut(&sequence).expect("the job has an outcome").subject =
                record_subject(&name.id, FINAL);
            tasks.relayed.insert(sequence);
            tasks.note(sequence, Note::Ended);
        }
        self.progress.reschedule(sequence, Next::Timer(turn.clock.now + RELAYED_NANOS));
        true
    }

    /// Keeps a job from starting, and frees no key and no slot. The order to drop it follows.
    pub fn withhold_task_job(&mut self, sequence: u64, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) {
        if !self.progress.pending.contains_key(&sequence) || self.progress.is_deferred(sequence) {
            self.drop_task_job(sequence, false, origin, turn);
        } else if let Some(tasks) = self.tasks_mut() {
            tasks.withheld.insert(sequence);
        }
    }

    /// Call this for a job that is chosen for delivery. Returns whether it waits instead.
    pub(super) fn delay_if_withheld(&mut self, sequence: u64, turn: &Turn<'_>) -> bool {
        let is_withheld = self.tasks().is_some_and(|tasks| tasks.withheld.contains(sequence))
            && self.progress.pending.contains_key(&sequence);
        if is_withheld {
            self.progress.delay(sequence, WITHHELD_NANOS, turn.clock);
        }
        is_withheld
    }

    /// Ends a job whose task needs it no more. With `has_outcome`, the task has ended with the job's outcome.
    pub fn drop_task_job(
        &mut self,
        sequence: u64,
        has_outcome: bool,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        if self.has_settled(sequence) || origin.messages.contains(sequence) == Poll::Ready(false) {
            return;
        }
        let is_dead = self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_some());
        let awaits_handler = self.lanes().has_key(sequence) || self.limits_concurrency();
        let is_open = self.progress.is_open(sequence);
        let group = self.group();
        let is_in_flight = group.is_in_flight(sequence);
        if let Some(outcome) =
            group.take_outcome(sequence).filter(|outcome| has_outcome && !outcome.is_suspension)
            && turn.host.may_be_received(origin.account, &outcome.subject, false)
        {
            publish_stored(&outcome, origin.account, turn);
        }
        let Some(tasks) = &mut group.tasks else { return };
        if is_dead {
            let history = group.histories.entry(sequence).or_default();
            history.is_reported = true;
            history.dead_letter_attempts.get_or_insert(0);
            self.progress.reschedule(sequence, Next::Unknown);
        } else if !is_open {
            tasks.ended.insert(sequence);
            origin.settled.push(sequence);
            self.task_lanes_mut().extended.remove(sequence);
        } else if is_in_flight && awaits_handler {
            // The key stays blocked, and any leader counts the handler, until that has stopped.
            tasks.ended.insert(sequence);
            group.members.tell_to_stop(sequence, "ended", origin.account, turn);
        } else {
            self.settle_task_job(sequence, origin, turn);
        }
    }

    /// Settles the job of a task that has ended. Its worker need not wait for the queue's log.
    pub(super) fn settle_task_job(
        &mut self,
        sequence: u64,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let group = self.group();
        group.members.stop(sequence, "ended", origin.account, turn);
        for reply in group.unconfirmed.remove(&sequence).into_iter().flatten() {
            turn.confirm_ack(reply.within(origin.account));
        }
        if let Some(&pending) = self.progress.pending.get(&sequence) {
            let delivery =
                Delivery { deliveries: pending.deliveries, sequence, consumer_seq: pending.consumer_seq };
            self.on_ack(delivery, origin, turn);
        } else if self.progress.settle(sequence) {
            origin.settled.push(sequence);
            self.has_progress_changed = true;
        }
        self.forget(sequence);
    }

    /// Counts an attempt to store the dead letter of a failed task, and settles the job after the last.
    pub(super) fn on_task_dead_letter(
        &mut self,
        sequence: u64,
        origin: &mut StreamView<'_>,
        turn: &mut Turn<'_>,
    ) {
        let now = turn.clock.now;
        let group = self.group();
        let attempts =
            group.histories.get_mut(&sequence).and_then(|history| history.dead_letter_attempts.as_mut());
        let Some((tasks, attempts)) = group.tasks.as_mut().zip(attempts) else { return };
        *attempts += 1;
        if *attempts >= DEAD_LETTER_ATTEMPTS {
            tasks.lacks_dead_letters_until = now + DEAD_LETTER_PAUSE_NANOS;
        }
        if now < tasks.lacks_dead_letters_until {
            self.settle_task_job(sequence, origin, turn);
        }
    }
}
