//! Says why a queue does not start a job.
//!
//! This reads the state by which the queue chooses its jobs, and keeps none of its own, so it costs nothing
//! while nobody asks. It names workers or slots only if a free slot would start the job.

use super::job_headers::NO_TENANT;
use super::start_windows::WHOLE_QUEUE;
use super::state::Consumer;
use crate::base::task_relay::Inquiry;
use crate::base::task_waiting::{Cause, WaitsFor};
use crate::base::time::Clock;

impl Consumer {
    pub fn explain_wait(
        &self,
        Inquiry { sequence, tenant, key, .. }: Inquiry,
        clock: Clock,
    ) -> Option<WaitsFor> {
        let (group, tasks) = self.dispatch.as_ref().zip(self.tasks())?;
        let pending = self.progress.pending.get(&sequence);
        let has_ended = self.has_settled(sequence)
            || group.outcomes.contains_key(&sequence)
            || pending.is_some_and(|pending| pending.death.is_some());
        if has_ended || group.is_in_flight(sequence) {
            return None;
        }
        let until = |cause, is_of_tenant, until| WaitsFor { cause, is_of_tenant, until: Some(until) };
        let paused = self.pause_remaining(clock.unix);
        let tenant_pause = tasks.pauses.get(Some(tenant)).map(|&(_, end)| end);
        let backoff = pending.map(|pending| pending.not_before).filter(|&end| end > clock.unix);
        let unix_of = |due: u64| clock.unix + due.saturating_sub(clock.now);
        let declined =
            tasks.refusals.jobs.get(&sequence).filter(|_| tasks.refusals.resting.contains(sequence));
        let limit = |owner, runs| {
            let (_, cause) = tasks.limiter.room_of(owner, runs).filter(|&(room, _)| room == 0)?;
            let until = tasks.limiter.windows.due_of(owner).filter(|_| cause == Cause::Rate).map(unix_of);
            Some(WaitsFor { cause, is_of_tenant: owner != WHOLE_QUEUE, until })
        };
        let tenant_limit = || limit(tenant, tasks.limiter.usage(tenant).runs).filter(|_| tenant != NO_TENANT);
        let is_behind_key =
            |key| self.lanes().order.as_ref().is_some_and(|order| order.is_queued(key, sequence));
        if paused > 0 || tenant_pause.is_some() {
            let end = tenant_pause.unwrap_or(0).max(clock.unix + paused);
            Some(until(Cause::Pause, tenant_pause == Some(end), end))
        } else if let Some(refusal) = declined {
            Some(until(Cause::Declined, false, unix_of(refusal.rests_until)))
        } else if self.is_unwanted(sequence) {
            Some(Cause::Declined.into())
        } else if let Some(end) = backoff.filter(|_| !tasks.postponed.contains(sequence)) {
            Some(until(Cause::Backoff, false, end))
        } else if key.is_some_and(is_behind_key) {
            Some(Cause::Key.into())
        } else if let Some(limit) = tenant_limit().or_else(|| limit(WHOLE_QUEUE, group.handlers())) {
            Some(limit)
        } else {
            let awaits_busy_worker = backoff.is_some() || tasks.refusals.awaiting_worker.contains(sequence);
            let lacks_room = pending.is_none() && self.room(self.exempt_jobs()) == 0;
            let cause = self.lack_of_slot().or(awaits_busy_worker.then_some(Cause::NoSlot));
            cause.or(lacks_room.then_some(Cause::Concurrency)).map(WaitsFor::from)
        }
    }

    /// Whether a job waits behind all others, for workers that have declined it before.
    pub(super) fn is_unwanted(&self, sequence: u64) -> bool {
        self.task_lanes().traits(sequence).is_unwanted
            && self.progress.is_in_lanes(sequence)
            && self.has_members()
    }

    pub fn has_members(&self) -> bool {
        self.dispatch.as_ref().is_some_and(|group| !group.members.all.is_empty())
    }

    /// Why no job starts, although nothing holds it.
    pub(super) fn lack_of_slot(&self) -> Option<Cause> {
        if !self.has_members() {
            Some(Cause::NoWorker)
        } else if self.dispatch.as_ref()?.members.free_slots == 0 {
            Some(Cause::NoSlot)
        } else {
            (!self.tasks()?.may_deliver()).then_some(Cause::Queue)
        }
    }
}
