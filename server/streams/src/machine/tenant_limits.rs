//! Keeps the limits of tenants among the bookmarks of a queue.

use std::task::{Poll, ready};

use compact_str::CompactString;

use super::bookmarks::{TENANT_LIMITS, TENANT_TOTALS, TenantCounts, TenantTotals};
use super::state::Machine;
use crate::base::budget::Budget;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::config::task_limits::OwnLimits;

/// About what a tenant's bookmark takes in a checkpoint or a backup.
pub fn stored_bytes(tenant: &str, limits: &OwnLimits) -> u64 {
    if limits.is_empty() { 0 } else { (32 + tenant.len() + limits.rate.len()) as u64 }
}

impl Machine {
    pub fn tenant_totals(&self) -> TenantTotals {
        TENANT_TOTALS.get(&self.counters.positions).unwrap_or_default()
    }

    /// The tenants from this encoded name on, in order.
    pub fn tenant_limits_from(
        &self,
        first: &str,
    ) -> impl Iterator<Item = (CompactString, OwnLimits)> + use<'_> {
        let entries = TENANT_LIMITS.iter_from(&self.counters.positions, &(first.into(), "".into()));
        entries.map(|(_, (tenant, rate), TenantCounts { concurrency, tasks })| {
            (tenant, OwnLimits { rate, concurrency, tasks })
        })
    }

    pub fn tenant_limits(&self, tenant: &str) -> OwnLimits {
        let own = self.tenant_limits_from(tenant).next().filter(|(name, _)| name == tenant);
        own.map(|(_, limits)| limits).unwrap_or_default()
    }

    pub(super) fn set_tenant_limits(&mut self, tenant: &str, limits: &OwnLimits, budget: &mut Budget) {
        budget.charge(32);
        let before = self.tenant_limits(tenant);
        let TenantTotals { count, bytes } = self.tenant_totals();
        // A backup may have any totals.
        let totals = TenantTotals {
            count: count
                .saturating_add((!limits.is_empty()).into())
                .saturating_sub((!before.is_empty()).into()),
            bytes: bytes
                .saturating_add(stored_bytes(tenant, limits))
                .saturating_sub(stored_bytes(tenant, &before)),
        };
        let bookmarks = &mut self.counters.positions;
        TENANT_LIMITS.of(&(tenant.into(), before.rate)).remove(bookmarks);
        if !limits.is_empty() {
            let counts = TenantCounts { concurrency: limits.concurrency, tasks: limits.tasks };
            TENANT_LIMITS.of(&(tenant.into(), limits.rate.clone())).set(bookmarks, counts);
        }
        if totals.count > 0 {
            TENANT_TOTALS.set(bookmarks, totals);
        } else {
            TENANT_TOTALS.remove(bookmarks);
        }
        if let Some(key) = self.consumers.find(GROUP_CONSUMER) {
            self.consumers.change(key, |consumer| consumer.on_tenant_limits(tenant, limits, budget));
            self.consumers.scheduler.wake(key);
        }
    }

    /// The limits end with the queue's consumer, like those in its metadata.
    pub(super) fn remove_tenant_limits(&mut self, budget: &mut Budget) -> Poll<()> {
        let bookmarks = &mut self.counters.positions;
        TENANT_TOTALS.remove(bookmarks);
        while let Some((bookmark, ..)) = TENANT_LIMITS.next(bookmarks, None) {
            bookmark.remove(bookmarks);
            ready!(budget.take(4));
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::frame;
    use crate::machine::command::{self, Birth, Command, Position};

    fn queue() -> Machine {
        let birth = Birth { account: "A".to_owned(), created: 1, seed: 1 };
        Machine::new(birth, r#"{"name":"GROUP_task-c","max_msgs":-1,"max_bytes":-1}"#, 4096)
    }

    fn apply(machine: &mut Machine, command: &Command<'_>) {
        while machine.apply(0, command, &mut Budget(8)).is_pending() {}
    }

    #[test]
    fn the_commands_and_bookmarks_that_version_0_5_0_stores_stay_readable() {
        let mut machine = queue();
        for bytes in [&b"\x00\x1c\x04acme\x045/1m\x02\x03"[..], b"\x00\x1b\x07"] {
            let (decoded, _) = command::read(bytes);
            assert_eq!(frame::encode(&decoded), bytes);
            apply(&mut machine, &decoded.1);
        }
        let fields =
            |(name, at): (&String, &Position)| format!("{name}: {} {} {}", at.created, at.sequence, at.time);
        assert_eq!(
            Vec::from_iter(machine.counters.positions.iter().map(fields)),
            [" expiry end: 0 7 0", " limits: 1 0 40", " limits acme 5/1m: 2 0 3"]
        );
    }

    #[test]
    fn tenants_with_similar_names_keep_their_own_limits_until_the_consumer_ends() {
        let mut machine = queue();
        let names = ["a", "a%20", "a-", "aa"];
        let limits = |rate: &str, tasks| OwnLimits { rate: rate.into(), concurrency: 0, tasks };
        for rate in ["1/1s", "", "20/1m"] {
            for (tasks, name) in (1..).zip(names) {
                apply(&mut machine, &Command::TenantLimits(name, limits(rate, tasks)));
            }
        }
        apply(&mut machine, &Command::TenantLimits("a", OwnLimits::default()));
        assert_eq!(names.map(|name| machine.tenant_limits(name).tasks), [0, 2, 3, 4]);
        assert_eq!(machine.tenant_totals(), TenantTotals { count: 3, bytes: 119 });
        assert_eq!(machine.counters.positions.len(), 4);
        apply(&mut machine, &Command::Dismiss(GROUP_CONSUMER));
        assert!(machine.counters.positions.is_empty());
    }
}
