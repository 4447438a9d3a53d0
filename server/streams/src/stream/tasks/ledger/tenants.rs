//! Counts the unfinished and the proposed tasks of each tenant in one queue.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use compact_str::CompactString;
use slab::Slab;

/// A tenant's entries, with a name of the usual length.
const TENANT_BYTES: usize = 192;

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
}

impl Tenants {
    pub fn count(&self, name: &str) -> u64 {
        self.keys.get(name).map_or(0, |&key| self.counts[key].1)
    }

    /// Recounts what [`Tenants::add`] has added.
    pub fn bytes(&self) -> usize {
        self.keys.keys().map(|name| TENANT_BYTES + 2 * name.len()).sum()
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
