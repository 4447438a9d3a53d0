//! What the lanes of a capability's queue have beyond those of any group: the tenants and steps of the jobs,
//! the keys of suspended tasks, and the jobs that are *set aside* so that they block no others.

use std::collections::{BTreeMap, BTreeSet};

use super::job_headers::{JobHeaders, NO_TENANT, Tenant};
use super::key_order::Key;
use crate::index::sequences::Sequences;

const JOB_BYTES: usize = 80;
const PAIR_BYTES: usize = 32;

/// How a job differs from that of a plain task.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traits {
    pub tenant: Tenant,
    pub is_step: bool,
    /// The key that its task has kept through a suspension.
    pub held_key: Option<Key>,
    /// Every worker has declined it, so it is offered again only while no other job of its tenant waits.
    pub is_unwanted: bool,
}

/// What waits outside the rotations. It is dropped when the lanes are rebuilt.
#[derive(Debug, Default)]
pub struct Aside {
    /// The sequence, lane and deadline of the first job of each key that is held.
    pub for_key: BTreeMap<Key, (u64, usize, Option<u64>)>,
    /// The keys that may have become free. All may have, with `frees_all_keys`.
    pub freed_keys: Vec<Key>,
    pub frees_all_keys: bool,
    /// Blocked tenants, each after the room for pending jobs that it needs.
    pub for_room: BTreeSet<(usize, Tenant)>,
    /// Jobs with a key whose default deadline has passed, until the ledger has said whether it is extended.
    pub overdue: Sequences,
    /// The lane and the deadline of each job whose turn came after its deadline. Jobs expire only as fast as
    /// their failures are stored.
    pub expired: BTreeMap<u64, (usize, u64)>,
    /// The latest of those deadlines. The jobs return if the clock steps back beyond it.
    pub expired_until: u64,
    /// The sequences, lanes and deadlines of such jobs that have turned out to outlast their deadline.
    pub spared: Vec<(u64, usize, Option<u64>)>,
    /// The limits have changed.
    pub unblocks_all: bool,
}

impl Aside {
    pub fn count(&self) -> usize {
        self.for_key.len() + self.expired.len()
    }

    /// Has a job return to its rotation, if it is among the expired ones.
    pub fn spare(&mut self, sequence: u64) {
        if let Some((lane, deadline)) = self.expired.remove(&sequence) {
            self.spared.push((sequence, lane, Some(deadline)));
        }
    }
}

#[derive(Debug, Default)]
pub struct TaskLanes {
    /// For the open jobs that are not plain.
    traits: BTreeMap<u64, Traits>,
    /// A job has named a tenant.
    pub has_tenants: bool,
    /// Each held key with the number of its task, and with the sequences of that task's open jobs. A job
    /// outlasts its task while its handler is stopping.
    holding_tasks: BTreeSet<(Key, u64)>,
    holding_jobs: BTreeSet<(Key, u64)>,
    /// The jobs whose task has got a later deadline than their headers name.
    pub extended: Sequences,
    pub aside: Aside,
}

impl TaskLanes {
    pub fn bytes(&self) -> usize {
        let pairs = self.holding_tasks.len() + self.holding_jobs.len() + self.aside.for_room.len();
        let jobs = self.traits.len() + self.aside.count();
        let sequences = self.extended.heap_bytes() + self.aside.overdue.heap_bytes();
        size_of::<TaskLanes>() + jobs * JOB_BYTES + pairs * PAIR_BYTES + sequences
    }

    pub fn may_outlast_deadline(&self, sequence: u64) -> bool {
        self.extended.contains(sequence) || self.aside.overdue.contains(sequence)
    }

    pub fn traits(&self, sequence: u64) -> Traits {
        self.traits.get(&sequence).copied().unwrap_or_default()
    }

    pub fn set_unwanted(&mut self, sequence: u64, is_unwanted: bool) {
        if is_unwanted || self.traits.contains_key(&sequence) {
            self.traits.entry(sequence).or_default().is_unwanted = is_unwanted;
        }
    }

    pub fn first_job(&self) -> Option<u64> {
        self.traits.keys().next().copied().into_iter().chain(self.extended.at_least(0)).min()
    }

    /// Notes an open job, and returns the key by which it is ordered. The jobs of a task that holds a key get
    /// its complement, so that they pass the jobs that wait for it.
    pub fn admit(&mut self, sequence: u64, job: &JobHeaders, key: Option<Key>) -> Option<Key> {
        let held_key = key.filter(|_| job.holds_key);
        let traits = Traits { tenant: job.tenant, is_step: job.is_step, held_key, ..self.traits(sequence) };
        if traits != Traits::default() {
            self.traits.insert(sequence, traits);
            self.has_tenants |= job.tenant != NO_TENANT;
            self.holding_jobs.extend(held_key.map(|key| (key, sequence)));
        }
        held_key.map(|key| !key).or(key)
    }

    /// Drops a settled job, which was the head of `key` if there is one.
    pub fn forget(&mut self, sequence: u64, key: Option<&Key>) {
        self.extended.remove(sequence);
        self.aside.expired.remove(&sequence);
        if let Some(key) = key {
            self.aside.for_key.remove(key);
        }
        if let Some(key) = self.traits.remove(&sequence).and_then(|traits| traits.held_key) {
            self.holding_jobs.remove(&(key, sequence));
            self.aside.freed_keys.push(key);
        }
    }

    pub fn has_held_keys(&self) -> bool {
        !self.holding_tasks.is_empty() || !self.holding_jobs.is_empty()
    }

    pub fn is_held(&self, key: Key) -> bool {
        let has_key = |holders: &BTreeSet<_>| holders.range((key, 0)..=(key, u64::MAX)).next().is_some();
        has_key(&self.holding_tasks) || has_key(&self.holding_jobs)
    }

    pub fn hold_key(&mut self, key: Key, task: u64) {
        self.holding_tasks.insert((key, task));
    }

    pub fn release_key(&mut self, key: Key, task: u64) {
        self.holding_tasks.remove(&(key, task));
        self.aside.freed_keys.push(key);
    }

    pub fn forget_holding_tasks(&mut self) {
        self.holding_tasks.clear();
    }
}
