//! Rate limits shared by all shards: the generic cell rate algorithm (ITU-T I.371) applied to leases. Every
//! lease is granted, with a delay before it may be used.

use crate::base::ids::Nanos;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Scope {
    /// By account and name.
    User(u16, String),
    Account(u16),
    Server,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Unit {
    Messages,
    Bytes,
    Changes,
}

/// Identifies a shared rate limit. Changed settings make a different budget.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Budget {
    pub scope: Scope,
    pub unit: Unit,
    pub per_second: u64,
    pub burst_nanos: u64,
}

/// A shard's request for part of a budget.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub budget: Budget,
    pub nanos: u64,
}

/// A granted request, usable after the delay.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub of: LeaseRequest,
    pub delay_nanos: u64,
}

#[derive(Default, Debug)]
pub struct SharedRateLimiter {
    /// The theoretical arrival time of each budget.
    dues: BTreeMap<Budget, Nanos>,
    /// The same budgets, in sweep order.
    round: VecDeque<Budget>,
    /// The latest time reported by any shard. Their clocks start almost together.
    now: Nanos,
}

impl SharedRateLimiter {
    pub fn lease(&mut self, now: Nanos, want: LeaseRequest) -> Lease {
        debug_assert!(want.nanos > 0, "empty lease request");
        self.now = self.now.max(now);
        // Sweep faster than entries are added.
        (0..2).for_each(|_| self.forget_one());
        let due = self.dues.entry(want.budget.clone()).or_insert_with(|| {
            self.round.push_back(want.budget.clone());
            self.now
        });
        due.0 = due.0.max(self.now.0).saturating_add(want.nanos);
        let delay_nanos = due.since(self.now).saturating_sub(want.budget.burst_nanos);
        debug_assert_eq!(self.dues.len(), self.round.len(), "every budget is swept");
        Lease { of: want, delay_nanos }
    }

    fn forget_one(&mut self) {
        match self.round.pop_front() {
            Some(budget) if self.dues[&budget] > self.now => self.round.push_back(budget),
            Some(budget) => drop(self.dues.remove(&budget)),
            None => {}
        }
    }
}
