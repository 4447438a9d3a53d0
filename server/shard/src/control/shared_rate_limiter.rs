//! The one owner of the rates that shards share: the generic cell rate algorithm (ITU-T I.371) over leases.
//! It refuses none, and says from when each may be used.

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

/// A rate that connections share. One whose settings change is another.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Budget {
    pub scope: Scope,
    pub unit: Unit,
    pub per_second: u64,
    pub burst_nanos: u64,
}

/// A shard wants so much of a budget.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LeaseRequest {
    pub budget: Budget,
    pub nanos: u64,
}

/// It has that, after so long.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Lease {
    pub of: LeaseRequest,
    pub delay_nanos: u64,
}

#[derive(Default, Debug)]
pub struct SharedRateLimiter {
    /// When all that was leased is paid for.
    dues: BTreeMap<Budget, Nanos>,
    /// The same budgets, looked at in turn to be forgotten.
    round: VecDeque<Budget>,
    /// The latest that a shard has told: their clocks begin within moments of each other.
    now: Nanos,
}

impl SharedRateLimiter {
    pub fn lease(&mut self, now: Nanos, want: LeaseRequest) -> Lease {
        debug_assert!(want.nanos > 0, "something is wanted");
        self.now = self.now.max(now);
        // More than are added.
        (0..2).for_each(|_| self.forget_one());
        let due = self.dues.entry(want.budget.clone()).or_insert_with(|| {
            self.round.push_back(want.budget.clone());
            self.now
        });
        due.0 = due.0.max(self.now.0).saturating_add(want.nanos);
        let delay_nanos = due.since(self.now).saturating_sub(want.budget.burst_nanos);
        debug_assert_eq!(self.dues.len(), self.round.len(), "each is looked at in its turn");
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
