//! Counts what a capability and each of its tenants use of their limits.
//!
//! Under a limit, every delivery is staged with a *permit*. The log then shows a new leader each job that
//! may be running, and each start that may have been made.

use std::collections::BTreeMap;

use compact_str::CompactString;

use super::job_headers::{NO_TENANT, Tenant, tenant_of};
use super::start_windows::{StartWindows, WHOLE_QUEUE};
use crate::base::task_waiting::Cause;
use crate::config::task_limits::{OwnLimits, StartLimits, TaskLimits};

const ENTRY_BYTES: usize = 80;
const STORED_BYTES: usize = 128;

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
    tenant: Tenant,
    /// The [`Limiter::version`] under which it was granted, until the limits of its tenant change.
    version: Option<u64>,
    /// The windows in which it has reservations, and the revision that saves them.
    windows: [Option<Tenant>; 2],
    revision: u64,
}

#[derive(Debug, Default)]
pub struct Limiter {
    pub limits: TaskLimits,
    /// Counts the changes of `limits`.
    pub version: u64,
    tenant_limits: TenantLimits,
    /// How many of the limits in bookmarks are rates, and how many are concurrencies.
    stored_counts: [usize; 2],
    /// The encoded name from which the bookmarks are not read yet. No job starts until all are.
    pub unread_from: Option<CompactString>,
    /// The limits on unfinished tasks that have changed in the bookmarks, until the feed reports them.
    pub unreported: BTreeMap<Tenant, u64>,
    /// Whether the queue or any tenant has such a limit.
    pub has_rate: bool,
    pub has_concurrency: bool,
    pub windows: StartWindows,
    permits: BTreeMap<u64, Permit>,
    jobs: BTreeMap<u64, (Tenant, Usage)>,
    tenants: BTreeMap<Tenant, Usage>,
}

#[derive(Debug, Default)]
struct TenantLimits {
    /// Those in the consumer's metadata, with the defaults.
    configured: BTreeMap<Tenant, StartLimits>,
    /// Those in bookmarks, each with the limit on unfinished tasks.
    stored: BTreeMap<Tenant, (StartLimits, u64)>,
}

impl TenantLimits {
    /// The limits of a tenant, which are its own or else the defaults. Jobs without a tenant have none.
    fn of(&self, tenant: Tenant) -> StartLimits {
        if tenant == NO_TENANT {
            return StartLimits::default();
        }
        let stored = self.stored.get(&tenant).map(|(limits, _)| limits);
        let all = [self.configured.get(&tenant), stored, self.configured.get(&NO_TENANT)];
        StartLimits {
            rate: all.iter().flatten().find_map(|limits| limits.rate),
            concurrency: all.iter().flatten().find_map(|limits| limits.concurrency),
        }
    }
}

impl Limiter {
    /// Returns whether the limits have changed.
    pub fn configure(&mut self, limits: TaskLimits) -> bool {
        if limits == self.limits {
            return false;
        }
        self.tenant_limits.configured =
            limits.tenants.iter().map(|(name, &own)| (tenant_of(name.as_bytes()), own)).collect();
        self.limits = limits;
        self.version += 1;
        self.find_kinds();
        if self.windows.is_loaded {
            self.windows.review();
        }
        true
    }

    pub fn find_kinds(&mut self) {
        let all = || self.limits.tenants.values().chain([&self.limits.queue]);
        let [rates, concurrencies] = self.stored_counts;
        self.has_rate = rates > 0 || all().any(|limits| limits.rate.is_some());
        self.has_concurrency = concurrencies > 0 || all().any(|limits| limits.concurrency.is_some());
    }

    /// Takes over a tenant's bookmark. [`Limiter::find_kinds`] must follow before the next start.
    pub fn load(&mut self, tenant: Tenant, limits: &OwnLimits) {
        let stored = &mut self.tenant_limits.stored;
        let starts = limits.starts();
        let before = match limits.is_empty() {
            true => stored.remove(&tenant),
            false => stored.insert(tenant, (starts, limits.tasks)),
        };
        let kinds =
            |limits: StartLimits| [limits.rate.is_some(), limits.concurrency.is_some()].map(usize::from);
        let [added, removed] = [starts, before.unwrap_or_default().0].map(kinds);
        self.stored_counts = [0, 1].map(|kind| self.stored_counts[kind] + added[kind] - removed[kind]);
    }

    /// Applies a change of one tenant's bookmark, which disturbs no other tenant. Returns the steps taken.
    pub fn change(&mut self, tenant: Tenant, limits: &OwnLimits) -> usize {
        self.load(tenant, limits);
        self.find_kinds();
        self.unreported.insert(tenant, limits.tasks);
        self.windows.review_one(tenant);
        for permit in self.permits.values_mut().filter(|permit| permit.tenant == tenant) {
            permit.version = None;
        }
        16 + self.permits.len() / 8
    }

    /// The first tenant with a bookmark from this one on, and its limit on unfinished tasks.
    pub fn stored_from(&self, first: Tenant) -> Option<(Tenant, u64)> {
        self.tenant_limits.stored.range(first..).next().map(|(&tenant, &(_, tasks))| (tenant, tasks))
    }

    pub fn bytes(&self) -> usize {
        let entries = self.permits.len() + self.jobs.len() + self.tenants.len() + self.unreported.len();
        entries * ENTRY_BYTES + self.tenant_limits.stored.len() * STORED_BYTES + self.windows.bytes()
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
        self.is_reached(self.tenant_limits.of(tenant), tenant, self.usage(tenant).runs)
    }

    /// The starts that the tighter limit of a tenant or of the whole queue allows beside so many handlers.
    pub fn room_of(&self, owner: Tenant, runs: u64) -> Option<(u64, Cause)> {
        let limits = if owner == WHOLE_QUEUE { self.limits.queue } else { self.tenant_limits.of(owner) };
        let slots = limits.concurrency.map(|most| (most.saturating_sub(runs), Cause::Concurrency));
        let starts =
            limits.rate.map(|rate| (rate.starts.saturating_sub(self.windows.used(owner)), Cause::Rate));
        slots.into_iter().chain(starts).min_by_key(|&(room, _)| room)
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
        [(WHOLE_QUEUE, self.limits.queue), (tenant, self.tenant_limits.of(tenant))]
            .map(|(owner, limits)| Some((owner, limits.rate?.period)))
    }

    pub fn grant(&mut self, sequence: u64, tenant: Tenant) {
        self.revoke(sequence);
        let windows = self.windows_of(tenant).map(|window| window.map(|(owner, _)| owner));
        let revision = windows.into_iter().flatten().map(|owner| self.windows.reserve(owner)).max();
        self.permits.insert(
            sequence,
            Permit { tenant, version: Some(self.version), windows, revision: revision.unwrap_or(0) },
        );
    }

    /// Whether a job's permit is saved. `None` if it has none under the current limits.
    pub fn is_permit_saved(&self, sequence: u64) -> Option<bool> {
        let permit = self.permits.get(&sequence).filter(|permit| permit.version == Some(self.version))?;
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
            let limits = if owner == WHOLE_QUEUE { self.limits.queue } else { self.tenant_limits.of(owner) };
            limits.rate.map(|rate| rate.period)
        })
    }

    pub fn permitted(&self) -> impl Iterator<Item = u64> {
        self.permits.keys().copied()
    }
}
