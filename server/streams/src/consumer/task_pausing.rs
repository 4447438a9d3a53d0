//! How a queue starts, shows and ends its [pauses](super::task_pauses).

use serde_json::{Value, json};

use super::delivery::StreamView;
use super::job_headers::tenant_of;
use super::state::Consumer;
use super::task_jobs::RequestedPause;
use super::task_pauses::{Cause, Scope, read_pause};
use crate::base::json::without_empty;
use crate::base::task_protocol::decode;
use crate::base::task_relay::Erasure;
use crate::base::time::{Clock, SECOND, Time};

const SHOWN_MAX: usize = 100;
const ERROR_CHARS_MAX: usize = 200;

impl Consumer {
    /// Handles the headers of a `-NAK` for a job. Returns whether their pause is valid, if they have one.
    pub(super) fn request_pause(
        &mut self,
        sequence: u64,
        (block, error): (&[u8], impl FnOnce() -> String),
        origin: &mut StreamView<'_>,
        unix: u64,
    ) -> Option<bool> {
        let has_room = self.tasks()?.pauses.has_room();
        let Some((nanos, is_for_tenant)) = read_pause(block)? else { return Some(false) };
        let remaining = self.pause_remaining(unix);
        let is_open = self.progress.is_open(sequence);
        let tenant = self.task_lanes_mut().traits(sequence).tenant;
        let scope = (is_for_tenant && has_room).then_some(tenant);
        let tasks = self.tasks_mut()?;
        let until = unix + nanos;
        let is_needed = match scope {
            // Once the job is gone, so is its tenant. That tenant's next job asks again.
            Some(_) => is_open && tasks.pauses.get(scope).is_none_or(|&(_, earlier)| earlier < until),
            None => nanos > remaining,
        };
        if is_needed {
            if scope.is_none() {
                let log_at = tasks.pause.map_or(0, |earlier| earlier.log_at);
                tasks.pause = Some(RequestedPause { until, log_at });
            }
            let error = error().trim().chars().take(ERROR_CHARS_MAX).collect();
            tasks.pauses.set(Cause { scope, error, ..Cause::default() }, until);
            match origin.messages.read(sequence, false) {
                Ok(job) => tasks.pauses.name(scope, Some(job.parts().0)),
                Err(_) => _ = tasks.pauses.unnamed.insert(scope, sequence),
            }
        }
        Some(true)
    }

    /// The nanoseconds for which the consumer stays paused.
    pub fn pause_remaining(&self, unix: u64) -> u64 {
        let requested = self.tasks().and_then(|tasks| tasks.pause).map_or(0, |pause| pause.until);
        self.config.pause_remaining(unix).max(requested.saturating_sub(unix))
    }

    /// Moves the ends of a queue's pauses, because the clock has jumped by `nanos` to `unix`.
    pub(super) fn move_pauses(&mut self, nanos: i64, unix: u64) {
        let remaining = self.pause_remaining(unix.saturating_add_signed(-nanos));
        let Some(tasks) = self.tasks_mut() else { return };
        if remaining > 0 {
            tasks.pause = Some(RequestedPause { until: unix.saturating_add(remaining), log_at: 0 });
        }
        for (cause, until) in Vec::from_iter(tasks.pauses.iter().cloned()) {
            tasks.pauses.set(cause, until.saturating_add_signed(nanos));
        }
    }

    /// Whether to try now to log the requested pause, or a configuration without deleted tenants.
    pub fn should_log_pause(&mut self, clock: Clock) -> bool {
        let Some(tasks) = self.tasks_mut() else { return false };
        tasks.pause.take_if(|pause| pause.until <= clock.unix);
        let Some(pause) = tasks.pause.as_mut().filter(|pause| pause.log_at <= clock.now) else {
            return std::mem::take(&mut tasks.must_log_limits);
        };
        pause.log_at = clock.now + SECOND;
        true
    }

    /// Call this when the configuration gets another pause. Ending that also ends a requested one.
    pub(super) fn on_pause_configured(&mut self, until: Option<u64>) {
        if let Some(tasks) = self.tasks_mut() {
            let longer = tasks.pause.filter(|pause| until.is_some_and(|until| until < pause.until));
            tasks.pause = longer.map(|pause| RequestedPause { log_at: 0, ..pause });
        }
    }

    pub fn end_pause(&mut self, scope: Scope) {
        if let Some(tasks) = self.tasks_mut() {
            tasks.pauses.remove(scope);
        }
        if let Some(tenant) = scope {
            self.lanes_mut().unblock(tenant);
        }
    }

    /// Ends all pauses of handlers, because an operator has resumed the queue.
    pub(super) fn end_pauses(&mut self) {
        self.on_pause_configured(None);
        while let Some((_, scope)) = self.tasks().and_then(|tasks| tasks.pauses.first()) {
            self.end_pause(scope);
        }
    }

    /// The member `task_pauses` of the consumer's info.
    pub(super) fn describe_pauses(&self, unix: u64) -> Vec<Value> {
        let Some(tasks) = self.tasks() else { return Vec::new() };
        let remaining = self.pause_remaining(unix);
        let by_hand = (Cause::default(), unix + remaining);
        let of_queue = tasks.pauses.get(None).filter(|(_, until)| *until == by_hand.1).unwrap_or(&by_hand);
        let of_tenants = tasks.pauses.iter().filter(|(cause, _)| cause.scope.is_some());
        let describe = |(cause, until): &(Cause, u64)| {
            let fields = json!({
                "scope": if cause.scope.is_some() { "tenant" } else { "capability" }, "until": Time(*until),
                "tenant": decode(cause.tenant.as_bytes()), "task": decode(cause.task.as_bytes()),
                "error": cause.error,
            });
            without_empty(fields, "")
        };
        let all = (remaining > 0).then_some(of_queue).into_iter().chain(of_tenants);
        all.take(SHOWN_MAX).map(describe).collect()
    }

    /// Removes the pauses and the limits of a deleted tenant, and the causes that name deleted tasks. Returns
    /// whether the log has none of these any more. `now` is monotonic.
    pub fn forget_deleted(&mut self, erasure: &Erasure, now: u64) -> bool {
        let tenant = &erasure.tenant;
        if !tenant.is_empty() {
            self.end_pause(Some(tenant_of(tenant.as_bytes())));
        }
        let Some(tasks) = self.tasks_mut() else { return false };
        let is_deleted =
            |cause: &Cause| erasure.has_task(&cause.task) || !tenant.is_empty() && cause.tenant == tenant;
        for (cause, until) in Vec::from_iter(tasks.pauses.iter().filter(|it| is_deleted(&it.0)).cloned()) {
            let tenant = if cause.scope.is_some() { cause.tenant } else { Default::default() };
            tasks.pauses.set(Cause { scope: cause.scope, tenant, ..Cause::default() }, until);
        }
        let has_limits = tasks.limiter.limits.has_tenant(tenant);
        if has_limits && tasks.deleted_tenants.get(tenant).is_none_or(|&repeat_at| repeat_at <= now) {
            tasks.deleted_tenants.insert(tenant.clone(), now + SECOND);
            tasks.must_log_limits = true;
        }
        !has_limits
            && tasks.pauses.unnamed.is_empty()
            && tasks.pauses.unsaved.is_empty()
            && !tasks.pauses.is_saving
    }
}
