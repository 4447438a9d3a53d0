//! The subscriptions of one pattern or group, in creation order.

use crate::budget::step_check;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// The router's reference to a subscription.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Target {
    /// The subscription's slot. The router is updated before the slot is reused.
    pub subscription: u32,
    /// The connection's slot.
    pub slot: u32,
}

/// Lists up to this length are searched linearly. Longer ones have an index.
const SEARCHED_MAX: usize = 32;

/// Memory per index entry at two-thirds occupancy.
const PLACE_BYTES: usize = 14;

/// The tombstone of a removed subscription.
const NOBODY: Target = Target { subscription: u32::MAX, slot: u32::MAX };

/// Entries compacted per removal, once half are tombstones.
const SWEPT_AT_ONCE: usize = 8;

/// Entries copied and filtered together, sized for the L1 cache.
const SIFTED_AT_ONCE: usize = 256;

/// Approximate heap memory.
pub(super) fn spilled_bytes<T>(list: &SmallVec<[T; 2]>) -> usize {
    if list.spilled() { list.capacity() * size_of::<T>() } else { 0 }
}

/// Adding, removing and counting never scan a long list.
#[derive(Debug, Default)]
pub struct Subscribers {
    list: SmallVec<[Target; 2]>,
    /// List positions by subscription slot. Present only for long lists.
    places: Option<BTreeMap<u32, u32>>,
    /// The number of tombstones.
    gone: u32,
    /// The write and read positions of a compaction in progress.
    swept: Option<(u32, u32)>,
}

impl Subscribers {
    pub fn len(&self) -> usize {
        self.list.len() - self.gone as usize
    }

    /// Approximate heap memory.
    pub fn heap_bytes(&self) -> usize {
        spilled_bytes(&self.list) + self.places.as_ref().map_or(0, |places| places.len() * PLACE_BYTES)
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The subscriber, if there is exactly one.
    pub fn only(&self) -> Option<Target> {
        if self.len() == 1 { self.iter().next() } else { None }
    }

    pub fn iter(&self) -> impl Iterator<Item = Target> {
        self.list.iter().copied().filter(|&target| target != NOBODY)
    }

    /// Appends all subscribers at memory-copy speed, since there may be a million.
    pub fn append_to(&self, targets: &mut SmallVec<[Target; 2]>) {
        if self.gone == 0 {
            return targets.extend_from_slice(&self.list);
        }
        targets.reserve(self.list.len().min(self.len() + SIFTED_AT_ONCE));
        for some in self.list.chunks(SIFTED_AT_ONCE) {
            let mut kept = targets.len();
            let gone = some.iter().filter(|target| target.subscription == NOBODY.subscription).count();
            if gone < some.len() {
                targets.extend_from_slice(some);
            }
            if (1..some.len()).contains(&gone) {
                let all = &mut targets[..];
                // Branchless, because tombstones are unpredictable.
                for &target in some {
                    all[kept] = target;
                    kept += usize::from(target.subscription != NOBODY.subscription);
                }
                targets.truncate(kept);
            }
        }
    }

    pub fn push(&mut self, target: Target) {
        step_check::record(1);
        debug_assert_ne!(target, NOBODY, "the tombstone is not a valid target");
        let place = self.list.len() as u32;
        self.list.push(target);
        if let Some(places) = &mut self.places {
            let before = places.insert(target.subscription, place);
            debug_assert!(before.is_none(), "a subscription is added once");
        } else if self.list.len() > SEARCHED_MAX {
            self.find_by_place();
        }
    }

    pub fn remove(&mut self, target: Target) {
        step_check::record(1);
        let Some(places) = &mut self.places else {
            let place = self.list.iter().position(|&other| other == target);
            self.list.remove(place.expect("the subscription was added"));
            return self.shrink();
        };
        let place = places.remove(&target.subscription).expect("the subscription was added") as usize;
        debug_assert_eq!(self.list[place], target, "the index matches the list");
        self.list[place] = NOBODY;
        self.gone += 1;
        if self.swept.is_some() || 2 * self.gone as usize > self.list.len() {
            self.sweep();
        }
    }

    /// Compacts incrementally and keeps the order, which is also the delivery order.
    fn sweep(&mut self) {
        let (mut kept, mut next) = self.swept.take().unwrap_or_default();
        let until = self.list.len().min(next as usize + SWEPT_AT_ONCE) as u32;
        while next < until {
            let target = std::mem::replace(&mut self.list[next as usize], NOBODY);
            if target != NOBODY {
                self.list[kept as usize] = target;
                self.places.as_mut().and_then(|places| places.insert(target.subscription, kept));
                kept += 1;
            }
            next += 1;
        }
        if (next as usize) < self.list.len() {
            self.swept = Some((kept, next));
            return;
        }
        self.gone -= next - kept;
        self.list.truncate(kept as usize);
        if self.list.len() <= SEARCHED_MAX {
            self.list.retain(|target| *target != NOBODY);
            (self.places, self.gone) = (None, 0);
        }
        self.shrink();
    }

    /// Frees the capacity of a list that has shrunk.
    fn shrink(&mut self) {
        if self.list.spilled() && self.list.capacity() > 3 * self.list.len() {
            self.list.shrink_to_fit();
        }
    }

    fn find_by_place(&mut self) {
        debug_assert_eq!(self.gone, 0, "a short list has no tombstones");
        let numbered = self.list.iter().zip(0..);
        self.places = Some(numbered.map(|(target, place)| (target.subscription, place)).collect());
    }

    /// Verifies the running totals and indexes by recounting.
    pub fn check(&self) {
        let gone = self.list.len() - self.iter().collect::<Vec<Target>>().len();
        assert_eq!(self.gone as usize, gone, "tombstones");
        let Some(places) = &self.places else {
            return assert!(gone == 0 && self.list.len() <= SEARCHED_MAX, "a short list has no tombstones");
        };
        assert_eq!(places.len(), self.len(), "the index matches the list");
        let in_place = |(&subscription, &place): (&u32, &u32)| {
            self.list.get(place as usize).is_some_and(|target| target.subscription == subscription)
        };
        assert!(places.iter().all(in_place), "the index matches the list");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(number: u32) -> Target {
        Target { subscription: number, slot: number % 7 }
    }

    #[test]
    fn removal_preserves_the_order() {
        for count in [1, 2, 3, 31, 32, 33, 34, 100, 1000] {
            let (mut subscribers, mut expected) = (Subscribers::default(), Vec::new());
            for number in 0..count {
                subscribers.push(target(number));
                expected.push(target(number));
                subscribers.check();
            }
            // Remove a scattered subset, then a few more, then all.
            for number in (0..count).filter(|number| number % 3 != 1) {
                subscribers.remove(target(number));
                expected.retain(|&other| other != target(number));
                subscribers.check();
                assert_eq!(subscribers.len(), expected.len());
            }
            for number in count..count + 40 {
                subscribers.push(target(number));
                expected.push(target(number));
            }
            subscribers.check();
            assert_eq!(subscribers.iter().collect::<Vec<_>>(), expected);
            for target in expected.into_iter().rev() {
                subscribers.remove(target);
                subscribers.check();
            }
            assert!(subscribers.is_empty() && subscribers.only().is_none());
            assert_eq!(subscribers.heap_bytes(), 0);
        }
    }

    #[test]
    fn appending_skips_tombstones_and_keeps_the_order() {
        let stays = |number: &u32| !(300..900).contains(number) && (*number < 1500 || number % 5 < 4);
        let mut subscribers = Subscribers::default();
        (0..2000).for_each(|number| subscribers.push(target(number)));
        (0..2000).filter(|number| !stays(number)).for_each(|number| subscribers.remove(target(number)));
        let mut targets = SmallVec::from_slice(&[target(9999)]);
        subscribers.append_to(&mut targets);
        assert!(targets.into_iter().eq([9999].into_iter().chain((0..2000).filter(stays)).map(target)));
    }

    #[test]
    fn removal_does_not_scan_a_long_list() {
        let mut subscribers = Subscribers::default();
        (0..1 << 20).for_each(|number| subscribers.push(target(number)));
        // Newest first: a linear search would take 2^39 steps.
        for number in (0..1 << 20).rev() {
            let before = subscribers.swept;
            subscribers.remove(target(number));
            let looked_at = subscribers.swept.unwrap_or((0, 0)).1.abs_diff(before.unwrap_or((0, 0)).1);
            assert!(subscribers.list.len() <= 3 * subscribers.len() + SEARCHED_MAX, "most entries are live");
            assert!(
                subscribers.swept.is_none() || looked_at as usize <= SWEPT_AT_ONCE,
                "compaction is incremental"
            );
        }
        assert!(subscribers.is_empty());
    }
}
