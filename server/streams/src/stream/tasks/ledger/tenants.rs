//! Counts the unfinished and the proposed tasks of each tenant in one queue, and keeps the limits that the
//! queue reports for single tenants.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use compact_str::CompactString;
use slab::Slab;

use crate::consumer::job_headers::tenant_of;

/// A tenant's entries, with a name of the usual length.
const TENANT_BYTES: usize = 192;
const LIMIT_BYTES: usize = 48;

/// Stands for a name as long as one of its tasks is counted.
#[derive(Clone, Copy, Debug)]
pub struct Tenant(NonZeroU32);

impl Tenant {
    fn key(self) -> usize {
        self.0.get() as usize - 1
    }
}

#[derive(Debug, Default)]
pub struct Tenants {
    keys: BTreeMap<CompactString, usize>,
    counts: Slab<(CompactString, u64)>,
    /// By the hash of the name: the limit on unfinished tasks, and the epoch in which it was reported.
    limits: BTreeMap<u64, (u64, u32)>,
}

impl Tenants {
    pub fn count(&self, name: &str) -> u64 {
        self.keys.get(name).map_or(0, |&key| self.counts[key].1)
    }

    /// Recounts what the other methods have added to their `bytes`.
    pub fn bytes(&self) -> usize {
        let counted: usize = self.keys.keys().map(|name| TENANT_BYTES + 2 * name.len()).sum();
        counted + self.limits.len() * LIMIT_BYTES
    }

    pub fn limit(&self, name: &str) -> Option<&u64> {
        self.limits.get(&tenant_of(name.as_bytes())).map(|(tasks, _)| tasks)
    }

    /// 0 removes the limit.
    pub fn set_limit(&mut self, hash: u64, tasks: u64, epoch: u32, bytes: &mut usize) {
        *bytes -= self.limits.remove(&hash).map_or(0, |_| LIMIT_BYTES);
        if tasks > 0 {
            self.limits.insert(hash, (tasks, epoch));
            *bytes += LIMIT_BYTES;
        }
    }

    /// Drops the limits that only earlier sessions have reported. Returns the steps taken.
    pub fn keep_limits_of(&mut self, epoch: u32, bytes: &mut usize) -> usize {
        let before = self.limits.len();
        self.limits.retain(|_, &mut (_, reported_in)| reported_in == epoch);
        *bytes -= (before - self.limits.len()) * LIMIT_BYTES;
        before / 8
    }

    pub fn name(&self, tenant: Option<Tenant>) -> &str {
        tenant.map_or("", |tenant| &self.counts[tenant.key()].0)
    }

    /// Counts a task, unless the name is empty. The memory of a new tenant is added to `bytes`.
    pub fn add(&mut self, name: &str, bytes: &mut usize) -> Option<Tenant> {
        if name.is_empty() {
            return None;
        }
        let key = *self.keys.entry(name.into()).or_insert_with(|| {
            *bytes += TENANT_BYTES + 2 * name.len();
            self.counts.insert((name.into(), 0))
        });
        self.counts[key].1 += 1;
        NonZeroU32::new(key as u32 + 1).map(Tenant)
    }

    pub fn remove(&mut self, tenant: Option<Tenant>, bytes: &mut usize) {
        let Some(key) = tenant.map(Tenant::key) else { return };
        self.counts[key].1 -= 1;
        if self.counts[key].1 == 0 {
            let (name, _) = self.counts.remove(key);
            self.keys.remove(&name);
            *bytes -= TENANT_BYTES + 2 * name.len();
        }
    }
}
