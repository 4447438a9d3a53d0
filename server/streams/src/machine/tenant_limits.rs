//! Keeps the limits of tenants among the bookmarks of a queue.
//!
//! The bookmark ` limits TENANT RATE` has the concurrency in `created`, and the number of tasks in `time`.

use std::ops::Bound::{Included, Unbounded};
use std::task::{Poll, ready};

use super::command::Position;
use super::state::Machine;
use crate::base::budget::Budget;
use crate::base::group_protocol::GROUP_CONSUMER;
use crate::config::task_limits::OwnLimits;

/// This bookmark has the number of tenants in `created`, and their [`stored_bytes`] in `time`.
const TOTALS: &str = " limits";
const PREFIX: &str = " limits ";

fn bookmark_of(tenant: &str, limits: &OwnLimits) -> String {
    [PREFIX, tenant, " ", &limits.rate].concat()
}

pub fn is_bookmark_of_limits(name: &str) -> bool {
    name.starts_with(TOTALS)
}

/// About what a tenant's bookmark takes in a checkpoint or a backup.
pub fn stored_bytes(tenant: &str, limits: &OwnLimits) -> u64 {
    if limits.is_empty() { 0 } else { (32 + tenant.len() + limits.rate.len()) as u64 }
}

impl Machine {
    /// The number of tenants that have a bookmark, and their [`stored_bytes`].
    pub fn tenant_totals(&self) -> (u64, u64) {
        self.counters.positions.get(TOTALS).map_or((0, 0), |totals| (totals.created, totals.time))
    }

    /// The tenants from this encoded name on, in order.
    pub fn tenant_limits_from(&self, first: &str) -> impl Iterator<Item = (&str, OwnLimits)> + use<'_> {
        let start = [PREFIX, first].concat();
        let bookmarks = self.counters.positions.range::<str, _>((Included(&*start), Unbounded));
        bookmarks.map_while(|(name, position)| {
            let (tenant, rate) = name.strip_prefix(PREFIX)?.split_once(' ')?;
            Some((
                tenant,
                OwnLimits { rate: rate.into(), concurrency: position.created, tasks: position.time },
            ))
        })
    }

    pub fn tenant_limits(&self, tenant: &str) -> OwnLimits {
        let own = self.tenant_limits_from(tenant).next().filter(|&(name, _)| name == tenant);
        own.map(|(_, limits)| limits).unwrap_or_default()
    }

    pub(super) fn set_tenant_limits(&mut self, tenant: &str, limits: &OwnLimits, budget: &mut Budget) {
        budget.charge(32);
        let before = self.tenant_limits(tenant);
        let (count, bytes) = self.tenant_totals();
        // A backup may have any totals.
        let totals = Position {
            created: count
                .saturating_add((!limits.is_empty()).into())
                .saturating_sub((!before.is_empty()).into()),
            sequence: 0,
            time: bytes
                .saturating_add(stored_bytes(tenant, limits))
                .saturating_sub(stored_bytes(tenant, &before)),
        };
        let bookmarks = &mut self.counters.positions;
        bookmarks.remove(&bookmark_of(tenant, &before));
        if !limits.is_empty() {
            let position = Position { created: limits.concurrency, sequence: 0, time: limits.tasks };
            bookmarks.insert(bookmark_of(tenant, limits), position);
        }
        if totals.created > 0 {
            bookmarks.insert(TOTALS.to_owned(), totals);
        } else {
            bookmarks.remove(TOTALS);
        }
        if let Some(key) = self.consumers.find(GROUP_CONSUMER) {
            self.consumers.change(key, |consumer| consumer.on_tenant_limits(tenant, limits, budget));
            self.consumers.scheduler.wake(key);
        }
    }

    /// The limits end with the queue's consumer, like those in its metadata.
    pub(super) fn remove_tenant_limits(&mut self, budget: &mut Budget) -> Poll<()> {
        let bookmarks = &mut self.counters.positions;
        while let Some((name, _)) = bookmarks.range::<str, _>((Included(TOTALS), Unbounded)).next()
            && is_bookmark_of_limits(name)
        {
            bookmarks.remove(&name.clone());
            ready!(budget.take(4));
        }
        Poll::Ready(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::frame;
    use crate::machine::command::{self, Birth, Command};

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
        assert_eq!((machine.tenant_totals(), machine.counters.positions.len()), ((3, 119), 4));
        apply(&mut machine, &Command::Dismiss(GROUP_CONSUMER));
        assert!(machine.counters.positions.is_empty());
    }
}
