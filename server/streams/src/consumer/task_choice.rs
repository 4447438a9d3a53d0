//! Chooses the next job of a capability's queue: one whose turn it is, and that no limit or held key
//! keeps from starting.
//!
//! A retry normally goes ahead of all waiting jobs. With tenants or limits, or if it cannot start, it is
//! *deferred* instead: it stays pending, and waits in the line of its tenant.

use std::task::{Poll, ready};

use super::delivery::{StopReason, StreamView};
use super::job_headers::{Tenant, tenant_of};
use super::key_order::Key;
use super::progress::{DEFERRED, Pending, Standing};
use super::state::Consumer;
use super::task_lanes::TaskLanes;
use super::task_limits::Usage;
use crate::base::budget::Budget;
use crate::config::task_limits::OwnLimits;
use crate::context::turn::Turn;

/// Why a job cannot start, although others may.
#[derive(Clone, Copy, Debug)]
enum Obstacle {
    HeldKey(Key),
    TenantLimit,
    /// The job's tenant needs this much room for pending jobs.
    NoRoom(usize, Tenant),
}

impl Consumer {
    pub(super) fn task_lanes(&self) -> &TaskLanes {
        self.lanes().tasks.as_deref().expect("the queue is that of a capability")
    }

    pub fn task_lanes_mut(&mut self) -> &mut TaskLanes {
        self.lanes_mut().tasks.as_deref_mut().expect("the queue is that of a capability")
    }

    pub(super) fn chooses_tasks(&self) -> bool {
        self.dispatch.is_some() && self.lanes().tasks.is_some()
    }

    pub(super) fn has_start_limits(&self) -> bool {
        self.tasks().is_some_and(|tasks| tasks.limiter.has_limits())
    }

    pub(super) fn limits_concurrency(&self) -> bool {
        self.tasks().is_some_and(|tasks| tasks.limiter.has_concurrency || tasks.limiter.unread_from.is_some())
    }

    /// Call this when a tenant's bookmark has changed.
    pub fn on_tenant_limits(&mut self, name: &str, limits: &OwnLimits, budget: &mut Budget) {
        let Some(tasks) = self.tasks_mut() else { return };
        let tenant = tenant_of(name.as_bytes());
        budget.charge(tasks.limiter.change(tenant, limits));
        self.lanes_mut().unblock(tenant);
    }

    /// Whether a limit or the key of a suspended task keeps jobs from free slots.
    pub fn is_limited(&self) -> bool {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return false };
        let awaits_key = tasks.knows_held_keys && !self.task_lanes().aside.for_key.is_empty();
        group.members.free_slots > 0
            && (awaits_key
                || tasks.limiter.holds_queue(group.handlers())
                || self.lanes().has_blocked_tenants())
    }

    /// The retries whose backoff is over.
    pub fn due_retries(&self) -> usize {
        self.progress.redeliveries().len() + self.lanes.as_ref().map_or(0, |lanes| lanes.deferred())
    }

    /// No job with a key starts between this call and [`Consumer::on_keys_listed`].
    pub fn forget_held_keys(&mut self) {
        self.task_lanes_mut().forget_holding_tasks();
        if let Some(tasks) = self.tasks_mut() {
            tasks.knows_held_keys = false;
        }
    }

    pub fn on_keys_listed(&mut self) {
        self.task_lanes_mut().aside.frees_all_keys = true;
        if let Some(tasks) = self.tasks_mut() {
            tasks.knows_held_keys = true;
        }
    }

    /// Keeps a job from expiring at the deadline in its headers.
    pub fn extend(&mut self, sequence: u64) {
        if !self.has_settled(sequence) {
            self.task_lanes_mut().extended.insert(sequence);
        }
    }

    /// Brings the rotations up to date with all that has happened since the last turn.
    pub(super) fn update_rotations(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let lanes = self.lanes.as_deref_mut().expect("the consumer has lanes");
        ready!(lanes.readmit(&self.progress, turn.expiry_time(), &mut turn.budget));
        while let Some(tenant) = self.tasks_mut().and_then(|tasks| tasks.limiter.expire_next(turn.clock.now))
        {
            self.lanes_mut().unblock(tenant);
            ready!(turn.budget.take(8));
        }
        self.review_attempts(origin, turn)
    }

    /// Counts the attempts that have begun or ended for their tenants, and defers retries.
    pub(super) fn review_attempts(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let has_tenants = self.task_lanes().has_tenants;
        if let Some(group) =
            self.dispatch.as_mut().filter(|group| has_tenants && group.members.changed.is_none())
        {
            turn.budget.charge(self.progress.pending.len() / 8);
            group.members.watch(self.progress.pending.keys());
        }
        while let Some(sequence) = self.group().members.changed.as_mut().and_then(Vec::pop) {
            self.count_usage(sequence);
            ready!(turn.budget.take(4));
        }
        loop {
            let must_wait = |&retry: &u64| {
                has_tenants
                    || self.has_start_limits()
                    || self.task_lanes().traits(retry).is_unwanted
                    || self.obstacle(retry, 0).is_some()
            };
            let Some(retry) = self.progress.redeliveries().next().filter(must_wait) else {
                return Poll::Ready(());
            };
            let urgency = ready!(self.lanes().urgency(retry, origin.messages, &mut turn.budget));
            if self.may_park(retry) {
                self.park_unwanted(retry, urgency);
                ready!(turn.budget.take(4));
                continue;
            }
            // A delay that is over tells the next leader that no member has the job, and to count an attempt.
            let not_before = u64::from(!self.lanes().unsent.contains(retry));
            let pending = Pending { next: DEFERRED, not_before, ..self.progress.pending[&retry] };
            self.progress.set(retry, Standing::Pending(pending));
            self.has_progress_changed = true;
            self.lanes_mut().enter(retry, urgency, true);
            ready!(turn.budget.take(4));
        }
    }

    pub(super) fn count_usage(&mut self, sequence: u64) {
        let tenant = self.task_lanes().traits(sequence).tenant;
        let has_failed =
            self.progress.pending.contains_key(&sequence) && !self.lanes().unsent.contains(sequence);
        let group = self.group();
        let usage = Usage {
            runs: group.members.handlers_of(sequence).max(group.orphans.contains(sequence).into()),
            retries: usize::from(
                has_failed && !group.is_in_flight(sequence) && !group.outcomes.contains_key(&sequence),
            ),
        };
        if let Some(tasks) = &mut group.tasks {
            let tenant = tasks.limiter.set_usage(sequence, tenant, usage);
            self.lanes_mut().unblock(tenant);
        }
    }

    /// The key for which a job has to wait, because a task holds it or may do so.
    pub(super) fn held_key_of(&self, sequence: u64) -> Option<Key> {
        let key = *self.lanes().order.as_ref()?.heads.get(&sequence)?;
        let is_unknown = self.tasks().is_some_and(|tasks| !tasks.knows_held_keys);
        (is_unknown || self.task_lanes().is_held(key)).then_some(key)
    }

    fn is_paused_for(&self, sequence: u64) -> bool {
        let pauses = self.tasks().map(|tasks| &tasks.pauses).filter(|pauses| !pauses.is_idle());
        pauses.is_some_and(|pauses| pauses.holds(self.task_lanes().traits(sequence).tenant))
    }

    /// `room` is the number of further jobs that may become pending.
    fn obstacle(&self, sequence: u64, room: usize) -> Option<Obstacle> {
        let traits = self.task_lanes().traits(sequence);
        let limiter = self.tasks().filter(|_| self.task_lanes().has_tenants).map(|tasks| &tasks.limiter);
        // A tenant whose jobs fail leaves the others as much room as its retries take.
        let retries = limiter.map_or(0, |limiter| limiter.usage(traits.tenant).retries);
        if let Some(key) = self.held_key_of(sequence) {
            Some(Obstacle::HeldKey(key))
        } else if limiter.is_some_and(|limiter| limiter.holds_tenant(traits.tenant))
            || self.is_paused_for(sequence)
        {
            Some(Obstacle::TenantLimit)
        } else if room <= retries && !self.progress.pending.contains_key(&sequence) {
            Some(Obstacle::NoRoom(retries + 1, traits.tenant))
        } else {
            None
        }
    }

    /// Whether the limits of the whole queue allow no further start now.
    pub(super) fn is_at_limit(&self) -> bool {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return false };
        // Declined jobs take no room while they wait, so more than this may be pending.
        group.members.holders.len() + self.lanes().staged.len() >= self.config.max_ack_pending as usize
            || tasks.limiter.has_limits() && tasks.limiter.holds_queue(group.handlers())
            || tasks.limiter.has_concurrency && tasks.roll_call_sweeps > 0
    }

    /// The pending jobs that do not count against `max_ack_pending`: finished and declined ones.
    pub(super) fn exempt_jobs(&self) -> usize {
        let Some((group, tasks)) = self.dispatch.as_ref().zip(self.tasks()) else { return 0 };
        let held = tasks.refusals.resting.count() + tasks.refusals.awaiting_worker.count();
        group.results + held as usize + self.lanes().unwanted_retries()
    }

    pub(super) fn choose_task(&mut self, turn: &mut Turn<'_>) -> Poll<Result<u64, StopReason>> {
        let exempt = self.exempt_jobs();
        let room = match self.check_room(exempt, turn) {
            None => self.room(exempt).max(1),
            Some(_) if self.lanes().deferred() > 0 => 0,
            Some(halt) => return Poll::Ready(Err(halt)),
        };
        loop {
            let lanes = self.lanes.as_deref_mut().expect("the consumer has lanes");
            let crowded = lanes.tasks.as_mut().map(|tasks| &mut tasks.aside.for_room);
            let crowded =
                crowded.filter(|tenants| tenants.first().is_some_and(|&(needed, _)| needed <= room));
            let unblocked = crowded.and_then(|tenants| tenants.pop_first());
            if let Some((_, tenant)) = unblocked {
                lanes.unblock(tenant);
            }
            if let Some(sequence) = ready!(lanes.choose(None, &self.progress, turn)) {
                let Some(obstacle) = self.obstacle(sequence, room) else { return Poll::Ready(Ok(sequence)) };
                self.pass_over(sequence, obstacle);
            } else if unblocked.is_none() {
                return Poll::Ready(Err(StopReason::NoMessages));
            }
            ready!(turn.budget.take(8));
        }
    }

    /// Sets the chosen job aside, or blocks its tenant.
    fn pass_over(&mut self, sequence: u64, obstacle: Obstacle) {
        let lanes = self.lanes_mut();
        let urgency = lanes.urgency_of_choice(sequence);
        let rotation = lanes.parked[urgency.lane].rotation.as_mut().expect("tasks have rotations");
        match obstacle {
            Obstacle::HeldKey(_) => rotation.remove(sequence, false),
            Obstacle::TenantLimit | Obstacle::NoRoom(..) => rotation.block_first(),
        }
        let aside = &mut self.task_lanes_mut().aside;
        match obstacle {
            Obstacle::HeldKey(key) => {
                _ = aside.for_key.insert(key, (sequence, urgency.lane, urgency.deadline));
            }
            Obstacle::NoRoom(needed, tenant) => _ = aside.for_room.insert((needed, tenant)),
            Obstacle::TenantLimit => {}
        }
    }

    pub(super) fn grant_permit(&mut self, sequence: u64) {
        let tenant = self.task_lanes().traits(sequence).tenant;
        self.group().members.note_change(sequence);
        if let Some(tasks) = self.tasks_mut() {
            tasks.limiter.grant(sequence, tenant);
        }
    }

    /// Call this when a delivery is no longer staged.
    pub(super) fn revoke_permit(&mut self, sequence: u64) {
        if let Some(tasks) = self.tasks_mut() {
            tasks.limiter.revoke(sequence);
            self.group().members.note_change(sequence);
        }
    }

    /// Whether the first staged job may be sent once it is committed. `None` if it has to be chosen again.
    pub(super) fn may_send_staged(&self, sequence: u64) -> Option<bool> {
        if !self.chooses_tasks() {
            return Some(true);
        }
        match self.tasks() {
            _ if self.held_key_of(sequence).is_some() || self.is_paused_for(sequence) => None,
            Some(tasks) if tasks.limiter.has_limits() => tasks.limiter.is_permit_saved(sequence),
            _ => Some(true),
        }
    }
}
