//! The shard's own requests that await an answer, with their timeouts.

use super::host::ShardHost;
use crate::base::ids::Nanos;
use std::collections::{BTreeMap, BTreeSet};

/// In a cluster, a request is lost with its leader.
pub const CLUSTER_TIMEOUT_NANOS: u64 = 3_000_000_000;

/// A request's ticket is its correlation id, and is never 0.
#[derive(Debug)]
pub struct Tickets<T> {
    requests: BTreeMap<u64, (Nanos, T)>,
    timeouts: BTreeSet<(Nanos, u64)>,
    last: u64,
}

impl<T> Default for Tickets<T> {
    fn default() -> Tickets<T> {
        Tickets { requests: BTreeMap::new(), timeouts: BTreeSet::new(), last: 0 }
    }
}

impl<T> Tickets<T> {
    pub fn count(&self) -> usize {
        self.requests.len()
    }

    pub fn requests(&self) -> impl Iterator<Item = &T> {
        self.requests.values().map(|(_, request)| request)
    }

    pub fn issue(&mut self, request: T, timeout_nanos: u64, host: &mut ShardHost<'_, '_>) -> u64 {
        let now = host.turn.now.0;
        if self.last == 0 {
            // Other nodes may still answer requests of this server's previous run.
            self.last = ((host.bus.identity.unix_epoch_nanos + now) ^ host.turn.random.number()) >> 1;
        }
        self.last += 1;
        let at = Nanos(now + timeout_nanos);
        self.timeouts.insert((at, self.last));
        self.requests.insert(self.last, (at, request));
        self.last
    }

    pub fn get_mut(&mut self, ticket: u64) -> Option<&mut T> {
        self.requests.get_mut(&ticket).map(|(_, request)| request)
    }

    pub fn take(&mut self, ticket: u64) -> Option<T> {
        let (at, request) = self.requests.remove(&ticket)?;
        self.timeouts.remove(&(at, ticket));
        Some(request)
    }

    #[inline]
    pub fn due(&self) -> Option<Nanos> {
        self.timeouts.first().map(|&(at, _)| at)
    }

    /// The first request that has timed out.
    pub fn overdue(&self, now: Nanos) -> Option<u64> {
        self.timeouts.first().filter(|&&(at, _)| at <= now).map(|&(_, ticket)| ticket)
    }

    pub fn check(&self) {
        let timeouts: BTreeSet<_> = self.requests.iter().map(|(&ticket, &(at, _))| (at, ticket)).collect();
        assert_eq!(self.timeouts, timeouts, "timeouts of internal requests");
    }
}
