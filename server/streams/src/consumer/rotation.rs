//! The order of the tasks in one priority lane. Tenants take turns. Each has a *line*, in which its retries
//! come first. Then the steps of woken tasks alternate with its new tasks, each in the order of their
//! arrival. So an approved task does not wait behind a backlog, and woken tasks cannot starve new ones.
//! The jobs that every worker has declined come last, so that they cannot use up a rate.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::job_headers::Tenant;
use super::task_lanes::Traits;

/// One of these is added to the sequence of a job that is no retry, which gives its place in its line.
const WOKEN: u64 = 1 << 62;
const FRESH: u64 = 1 << 63;
/// These are added to that of a retry that goes last, and of a parked job that does.
const UNWANTED: u64 = WOKEN | FRESH;
const UNWANTED_PARKED: u64 = UNWANTED | 1 << 61;
const SEQUENCE: u64 = !UNWANTED_PARKED;
const NO_DEADLINE: u64 = u64::MAX;
const JOB_BYTES: usize = 48;
const TENANT_BYTES: usize = 24;
const LENGTH_BYTES: usize = 32;

#[derive(Debug, Default)]
pub struct Rotation {
    /// The deadline of each job, by tenant and place.
    jobs: BTreeMap<(Tenant, u64), u64>,
    /// The number of each tenant's jobs.
    lengths: BTreeMap<Tenant, usize>,
    pub retries: usize,
    /// The retries that go last.
    pub unwanted_retries: usize,
    /// Each tenant with a job is in one of these.
    turns: VecDeque<Tenant>,
    pub blocked: BTreeSet<Tenant>,
    /// The tenants with a job whose last start was that of a woken task.
    owe_fresh: BTreeSet<Tenant>,
}

impl Rotation {
    pub fn count(&self) -> usize {
        self.jobs.len()
    }

    pub fn bytes(&self) -> usize {
        self.jobs.len() * JOB_BYTES
            + self.lengths.len() * LENGTH_BYTES
            + (self.turns.len() + self.blocked.len() + self.owe_fresh.len()) * TENANT_BYTES
    }

    /// Each tenant with the length of its line.
    pub fn lines(&self) -> impl Iterator<Item = (Tenant, usize)> {
        self.lengths.iter().map(|(&tenant, &length)| (tenant, length))
    }

    /// The sequences of a tenant's jobs.
    pub fn line(&self, tenant: Tenant) -> impl Iterator<Item = u64> {
        self.jobs.range((tenant, 0)..=(tenant, u64::MAX)).map(|(&(_, place), _)| place & SEQUENCE)
    }

    /// The place and the deadline of a tenant's first job.
    fn head(&self, tenant: Tenant) -> Option<(u64, u64)> {
        let lowest = self.jobs.first_key_value().filter(|&(&(own, _), _)| own >= tenant);
        let (&(own, place), &deadline) = lowest.or_else(|| self.jobs.range((tenant, 0)..).next())?;
        if own == tenant
            && place & UNWANTED == WOKEN
            && self.owe_fresh.contains(&tenant)
            && let Some((&(_, fresh), &deadline)) =
                self.jobs.range((tenant, FRESH)..(tenant, UNWANTED)).next()
        {
            return Some((fresh, deadline));
        }
        (own == tenant).then_some((place, deadline))
    }

    /// The sequence and the deadline of the job whose turn it is.
    #[inline]
    pub fn first(&self) -> Option<(u64, Option<u64>)> {
        let (place, deadline) = self.head(*self.turns.front()?)?;
        Some((place & SEQUENCE, (deadline != NO_DEADLINE).then_some(deadline)))
    }

    pub fn insert(&mut self, traits: Traits, sequence: u64, deadline: Option<u64>, is_retry: bool) {
        let Traits { tenant, is_step, is_unwanted, .. } = traits;
        let length = self.lengths.entry(tenant).or_default();
        if *length == 0 {
            self.turns.push_back(tenant);
        }
        let kind = match (is_retry, is_unwanted) {
            (true, false) => 0,
            (true, true) => UNWANTED,
            (false, true) => UNWANTED_PARKED,
            (false, false) if is_step => WOKEN,
            (false, false) => FRESH,
        };
        let place = sequence | kind;
        let is_new = self.jobs.insert((tenant, place), deadline.unwrap_or(NO_DEADLINE)).is_none();
        *length += usize::from(is_new);
        if is_new && is_retry {
            self.retries += 1;
            self.unwanted_retries += usize::from(is_unwanted);
            self.unblock(tenant);
        }
    }

    /// Removes a job if it is the [`Rotation::first`]. Its tenant keeps its turn unless the job has started.
    pub fn remove(&mut self, sequence: u64, has_started: bool) {
        let Some(&tenant) = self.turns.front() else { return };
        let Some((place, _)) = self.head(tenant).filter(|(place, _)| place & SEQUENCE == sequence) else {
            return;
        };
        self.jobs.remove(&(tenant, place));
        let kind = place & !SEQUENCE;
        self.retries -= usize::from(kind == 0 || kind == UNWANTED);
        self.unwanted_retries -= usize::from(kind == UNWANTED);
        if has_started && kind == WOKEN {
            self.owe_fresh.insert(tenant);
        } else if has_started && kind == FRESH && !self.owe_fresh.is_empty() {
            self.owe_fresh.remove(&tenant);
        }
        let length = self.lengths.get_mut(&tenant).expect("the tenant had a job");
        *length -= 1;
        if *length == 0 {
            self.lengths.remove(&tenant);
            self.owe_fresh.remove(&tenant);
            self.turns.pop_front();
        } else if has_started {
            self.turns.rotate_left(1);
        }
    }

    /// Passes over the tenant whose turn it is, until it is unblocked.
    pub fn block_first(&mut self) {
        self.blocked.extend(self.turns.pop_front());
    }

    pub fn unblock(&mut self, tenant: Tenant) {
        self.turns.extend(self.blocked.take(&tenant));
    }

    pub fn check(&self) {
        let mut tenants = Vec::from_iter(self.jobs.keys().map(|(tenant, _)| tenant));
        assert_eq!(tenants.len(), self.lengths.values().sum::<usize>(), "the lengths of the lines");
        tenants.dedup();
        assert_eq!(tenants.len(), self.turns.len() + self.blocked.len(), "a tenant has a turn or is blocked");
    }
}
