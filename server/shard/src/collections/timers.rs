//! Timers in a linked list per tick. The cost of an operation does not depend on the number of timers, and a
//! stopped timer holds no memory.

use crate::base::ids::{Nanos, TICK_NANOS};
use crate::budget::step_check;
use slab::Slab;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// A timer that was started and has neither fired nor been stopped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timer(u32);

const NONE: u32 = u32::MAX;

#[derive(Debug)]
struct Node {
    key: u64,
    tick: u64,
    before: u32,
    behind: u32,
}

/// The resolution is one tick. Keys are chosen by the caller.
#[derive(Debug, Default)]
pub struct Timers {
    /// First and last of each tick's list.
    ticks: BTreeMap<u64, (u32, u32)>,
    nodes: Slab<Node>,
}

impl Timers {
    pub fn start(&mut self, at: Nanos, key: u64) -> Timer {
        let tick = at.0.div_ceil(TICK_NANOS);
        let node = self.nodes.vacant_key() as u32;
        debug_assert_ne!(node, NONE, "too many timers");
        let before = match self.ticks.entry(tick) {
            Entry::Vacant(ends) => {
                ends.insert((node, node));
                NONE
            }
            Entry::Occupied(mut ends) => std::mem::replace(&mut ends.get_mut().1, node),
        };
        if let Some(last) = self.nodes.get_mut(before as usize) {
            debug_assert_eq!(last.behind, NONE, "corrupt timer list");
            last.behind = node;
        }
        self.nodes.insert(Node { key, tick, before, behind: NONE });
        Timer(node)
    }

    pub fn stop(&mut self, Timer(node): Timer) {
        step_check::record(1);
        let Node { tick, before, behind, .. } = self.nodes.remove(node as usize);
        if let Some(node) = self.nodes.get_mut(before as usize) {
            node.behind = behind;
        }
        if let Some(node) = self.nodes.get_mut(behind as usize) {
            node.before = before;
        }
        if before == NONE && behind == NONE {
            let ends = self.ticks.remove(&tick);
            debug_assert_eq!(ends, Some((node, node)), "corrupt timer list");
        } else if (before == NONE || behind == NONE)
            && let Some((first, last)) = self.ticks.get_mut(&tick)
        {
            (*first, *last) = if before == NONE { (behind, *last) } else { (*first, before) };
        }
    }

    /// Whether a timer has this key.
    pub fn is_of(&self, Timer(node): Timer, key: u64) -> bool {
        self.nodes.get(node as usize).is_some_and(|node| node.key == key)
    }

    /// Removes the next due timer and returns its key. Timers of one tick fire in start order.
    pub fn fire(&mut self, now: Nanos) -> Option<u64> {
        let (&tick, &(first, _)) = self.ticks.first_key_value()?;
        if tick > now.0 / TICK_NANOS {
            return None;
        }
        let key = self.nodes[first as usize].key;
        self.stop(Timer(first));
        Some(key)
    }

    /// Verifies the lists and returns the timer count.
    pub fn check(&self) -> usize {
        let mut timers = 0;
        for (&tick, &(first, last)) in &self.ticks {
            let (mut before, mut node) = (NONE, first);
            while node != NONE {
                let Node { tick: own, before: known, behind, .. } = self.nodes[node as usize];
                assert_eq!((own, known), (tick, before), "corrupt timer list");
                (before, node) = (node, behind);
                timers += 1;
            }
            assert_eq!(before, last, "corrupt timer list");
        }
        assert_eq!(timers, self.nodes.len(), "timers of all ticks");
        timers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn every_timer_fires_once_not_early_and_less_than_a_tick_late(
            steps in prop::collection::vec((0u8..4, 0u64..200 * TICK_NANOS), 1..200),
        ) {
            let (mut timers, mut now, mut next) = (Timers::default(), Nanos(0), 0);
            let mut open: BTreeMap<u64, (Nanos, Timer)> = BTreeMap::new();
            for (what, nanos) in steps {
                match what {
                    0 | 1 => {
                        let at = Nanos(now.0 + nanos);
                        open.insert(next, (at, timers.start(at, next)));
                        next += 1;
                    }
                    2 => {
                        let place = nanos as usize % open.len().max(1);
                        if let Some((&key, &(_, timer))) = open.iter().nth(place) {
                            open.remove(&key);
                            timers.stop(timer);
                        }
                    }
                    _ => {
                        now = Nanos(now.0 + nanos);
                        while let Some(key) = timers.fire(now) {
                            let (at, _) = open.remove(&key).expect("fired once");
                            prop_assert!(at <= now, "not early");
                        }
                        for (at, _) in open.values() {
                            prop_assert!(at.0 + TICK_NANOS > now.0, "{at:?} is late at {now:?}");
                        }
                    }
                }
                prop_assert_eq!(timers.check(), open.len());
            }
        }
    }
}
