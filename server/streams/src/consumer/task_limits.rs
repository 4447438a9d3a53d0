//! Counts what a capability and each of its tenants use of their limits.
//!
//! Under a limit, every delivery is staged with a *permit*. The log then shows a new leader each job that
//! may be running, and each start that may have been made.

use std::collections::BTreeMap;

use super::job_headers::{NO_TENANT, Tenant, tenant_of};
use super::start_windows::{StartWindows, WHOLE_QUEUE};
use crate::config::task_limits::{StartLimits, TaskLimits};

const ENTRY_BYTES: usize = 80;

/// What one job or one tenant occupies.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// The handlers that run, are stopping or are about to start.
    pub runs: u64,
    /// The jobs that wait for another attempt.
    pub retries: usize,
}

#[derive(Debug)]
struct Permit {
    /// The [`Limiter::version`] under which it was granted.
    version: u64,
    /// The windows in which it has reservations, and the revision that saves them.
    windows: [Option<Tenant>; 2],
    revision: u64,
}

#[derive(Debug, Default)]
pub struct Limiter {
    pub limits: TaskLimits,
    /// Counts the changes of `limits`.
    pub version: u64,
    tenant_limits: BTreeMap<Tenant, StartLimits>,
    /// Whether the queue or any tenant has such a limit.
    pub has_rate: bool,
    pub has_concurrency: bool,
    pub windows: StartWindows,
    permits: BTreeMap<u64, Permit>,
    jobs: BTreeMap<u64, (Tenant, Usage)>,
    tenants: BTreeMap<Tenant, Usage>,
}

/// The limits of a tenant, which are its own or else the defaults. Jobs without a tenant have none.
fn limits_of(all: &BTreeMap<Tenant, StartLimits>, tenant: Tenant) -> StartLimits {
    let find = |owner| all.get(&owner).copied().filter(|_| tenant != NO_TENANT).unwrap_or_default();
    let [own, default] = [tenant, NO_TENANT].map(find);
    StartLimits { rate: own.rate.or(default.rate), concurrency: own.concurrency.or(default.concurrency) }
}

impl Limiter {
    /// Returns whether the limits have changed.
    pub fn configure(&mut self, limits: TaskLimits) -> bool {
        if limits == self.limits {
            return false;
        }
        let all = || limits.tenants.values().chain([&limits.queue]);
        self.has_rate = all().any(|limits| limits.rate.is_some());
        self.has_concurrency = all().any(|limits| limits.concurrency.is_some());
        self.tenant_limits =
            limits.tenants.iter().map(|(name, &own)| (tenant_of(name.as_bytes()), own)).collect();
        self.limits = limits;
        self.version += 1;
        if self.windows.is_loaded {
            self.windows.review();
        }
        true
    }

    pub fn bytes(&self) -> usize {
        (self.permits.len() + self.jobs.len() + self.tenants.len()) * ENTRY_BYTES + self.windows.bytes()
    }

    pub fn has_limits(&self) -> bool {
        self.has_rate || self.has_concurrency
    }

    fn is_reached(&self, limits: StartLimits, owner: Tenant, runs: u64) -> bool {
        limits.concurrency.is_some_and(|most| runs >= most)
            || limits.rate.is_some_and(|rate| self.windows.used(owner) >= rate.starts)
    }

    /// Whether no job may start beside this many handlers.
    pub fn holds_queue(&self, handlers: u64) -> bool {
        self.has_rate && !self.windows.is_loaded
            || self.is_reached(self.limits.queue, WHOLE_QUEUE, handlers + self.permits.len() as u64)
    }

    pub fn holds_tenant(&self, tenant: Tenant) -> bool {
        self.is_reached(limits_of(&self.tenant_limits, tenant), tenant, self.usage(tenant).runs)
    }

    pub fn usage(&self, tenant: Tenant) -> Usage {
        self.tenants.get(&tenant).copied().unwrap_or_default()
    }

    /// Replaces what a job occupies. Returns its tenant, which the caller may not know once the job is gone.
    pub fn set_usage(&mut self, sequence: u64, tenant: Tenant, mut usage: Usage) -> Tenant {
        usage.runs += u64::from(self.permits.contains_key(&sequence));
        let (tenant, before) = self.jobs.remove(&sequence).unwrap_or((tenant, Usage::default()));
        if usage != Usage::default() {
            self.jobs.insert(sequence, (tenant, usage));
        }
        let sum = self.tenants.entry(tenant).or_default();
        sum.runs = sum.runs + usage.runs - before.runs;
        sum.retries = sum.retries + usage.retries - before.retries;
        if *sum == Usage::default() {
            self.tenants.remove(&tenant);
        }
        tenant
    }

    /// The owner and the period of each window in which a tenant's start counts.
    fn windows_of(&self, tenant: Tenant) -> [Option<(Tenant, u64)>; 2] {
        [(WHOLE_QUEUE, self.limits.queue), (tenant, limits_of(&self.tenant_limits, tenant))]
            .map(|(owner, limits)| Some((owner, limits.rate?.period)))
    }

    pub fn grant(&mut self, sequence: u64, tenant: Tenant) {
        self.revoke(sequence);
        let windows = self.windows_of(tenant).map(|window| window.map(|(owner, _)| owner));
        let revision = windows.into_iter().flatten().map(|owner| self.windows.reserve(owner)).max();
        self.permits
            .insert(sequence, Permit { version: self.version, windows, revision: revision.unwrap_or(0) });
    }

    /// Whether a job's permit is saved. `None` if it has none under the current limits.
    pub fn is_permit_saved(&self, sequence: u64) -> Option<bool> {
        let permit = self.permits.get(&sequence).filter(|permit| permit.version == self.version)?;
        Some(permit.revision <= self.windows.saved_revision)
    }

    pub fn revoke(&mut self, sequence: u64) {
        let Some(permit) = self.permits.remove(&sequence) else { return };
        for owner in permit.windows.into_iter().flatten() {
            self.windows.unreserve(owner);
        }
    }

    pub fn on_start(&mut self, sequence: u64, tenant: Tenant, now: u64) {
        if self.has_rate {
            for (owner, period) in self.windows_of(tenant).into_iter().flatten() {
                self.windows.record(owner, period, now);
            }
        }
        self.revoke(sequence);
    }

    /// See [`StartWindows::expire_next`].
    pub fn expire_next(&mut self, now: u64) -> Option<Tenant> {
        self.windows.expire_next(now, |owner| {
            let limits =
                if owner == WHOLE_QUEUE { self.limits.queue } else { limits_of(&self.tenant_limits, owner) };
            limits.rate.map(|rate| rate.period)
        })
    }

    pub fn permitted(&self) -> impl Iterator<Item = u64> {
        self.permits.keys().copied()
    }
}
