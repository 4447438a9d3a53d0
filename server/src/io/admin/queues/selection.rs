//! Chooses the queues, capabilities, streams or consumers that have their own series.
//!
//! Clients name these things, so the number of series needs a bound, and the places should go to those that
//! an alert or an autoscaler must see. But a series is of use only if it lasts, and a plain ranking by load
//! would change with every survey. So only the extremes are always included. Otherwise a holder keeps its
//! place until it is idle and a busy one needs it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

/// This many with the highest value of each measure always have series.
const EXTREMES: usize = 33;

pub struct Candidate<'a, K, const N: usize> {
    pub key: &'a K,
    /// It has work to do, or has just done some.
    pub is_busy: bool,
    /// The ways in which it can need attention. 0 stands for none.
    pub measures: [u64; N],
}

/// The strongest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Extreme,
    BusyHolder,
    Busy,
    /// With the time at which it was last busy.
    IdleHolder(Reverse<Option<Instant>>),
    Idle,
}

#[derive(Debug)]
pub struct Selection<K> {
    /// The holders, and when each was last busy.
    busy_at: BTreeMap<K, Option<Instant>>,
}

impl<K> Default for Selection<K> {
    fn default() -> Selection<K> {
        Selection { busy_at: BTreeMap::new() }
    }
}

impl<K: Clone + Ord> Selection<K> {
    /// The selection that follows this one. A holder that is no candidate loses its place.
    pub fn next<const N: usize>(
        &self,
        max: usize,
        all: &[Candidate<'_, K, N>],
        now: Instant,
    ) -> Selection<K> {
        debug_assert!(N * EXTREMES <= max);
        let claim_of = |one: &Candidate<'_, K, N>| match (one.is_busy, self.busy_at.get(one.key)) {
            (true, Some(_)) => Claim::BusyHolder,
            (true, None) => Claim::Busy,
            (false, Some(&time)) => Claim::IdleHolder(Reverse(time)),
            (false, None) => Claim::Idle,
        };
        let mut claims: Vec<Claim> = all.iter().map(claim_of).collect();
        for measure in 0..N {
            let values = all.iter().zip(&claims).map(|(one, &claim)| (Reverse(one.measures[measure]), claim));
            let notable = values.zip(0_usize..).filter(|((Reverse(value), _), _)| *value > 0);
            for (_, index) in lowest(EXTREMES, notable.collect()) {
                claims[index] = Claim::Extreme;
            }
        }
        let ranks = claims.into_iter().zip(all).map(|(claim, one)| (claim, Reverse(one.measures)));
        let chosen = lowest(max, ranks.zip(0_usize..).collect()).into_iter().map(|(_, index)| {
            let Candidate { key, is_busy, .. } = all[index];
            (key.clone(), if is_busy { Some(now) } else { self.busy_at.get(key).copied().flatten() })
        });
        Selection { busy_at: chosen.collect() }
    }

    pub fn has(&self, key: &K) -> bool {
        self.busy_at.contains_key(key)
    }
}

/// In no order.
fn lowest<T: Ord>(count: usize, mut items: Vec<T>) -> Vec<T> {
    if items.len() > count {
        items.select_nth_unstable(count);
        items.truncate(count);
    }
    items
}
