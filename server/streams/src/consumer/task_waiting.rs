//! Says why a queue does not start a job.
//!
//! This reads the state by which the queue chooses its jobs, and keeps none of its own, so it costs nothing
//! while nobody asks. Of several causes, it names one that lasts until somebody acts before one that passes.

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
        let limit = |owner, runs| {
            let (cause, due) = tasks.limiter.reached_by(owner, runs)?;
            let until = due.map(|due| clock.unix + due.saturating_sub(clock.now));
            Some(WaitsFor { cause, is_of_tenant: owner != WHOLE_QUEUE, until })
        };
        let tenant_limit = || limit(tenant, tasks.limiter.usage(tenant).runs).filter(|_| tenant != NO_TENANT);
        let is_behind_key =
            |key| self.lanes().order.as_ref().is_some_and(|order| order.is_queued(key, sequence));
        if paused > 0 || tenant_pause.is_some() {
            let end = tenant_pause.unwrap_or(0).max(clock.unix + paused);
            Some(until(Cause::Pause, tenant_pause == Some(end), end))
        } else if group.members.all.is_empty() {
            Some(Cause::NoWorker.into())
        } else if let Some(end) = backoff.filter(|_| !tasks.postponed.contains(sequence)) {
            Some(until(Cause::Backoff, false, end))
        } else if key.is_some_and(is_behind_key) {
            Some(Cause::Key.into())
        } else if let Some(limit) = tenant_limit().or_else(|| limit(WHOLE_QUEUE, group.handlers())) {
            Some(limit)
        } else if group.members.free_slots == 0 || backoff.is_some() {
            Some(Cause::NoSlot.into())
        } else {
            (!tasks.may_deliver()).then(|| Cause::Queue.into())
        }
    }
}
