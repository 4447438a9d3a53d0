//! A round-robin queue of ready items, and timers for items that become ready later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Debug, Default)]
pub struct Scheduler<K> {
    line: VecDeque<K>,
    timers: BTreeSet<(u64, K)>,
    /// Whether it is in line, and its timer.
    marks: BTreeMap<K, (bool, Option<u64>)>,
}

impl<K: Copy + Ord> Scheduler<K> {
    pub fn wake(&mut self, key: K) {
        if !std::mem::replace(&mut self.marks.entry(key).or_default().0, true) {
            self.line.push_back(key);
        }
    }

    /// At that time at the latest: an earlier timer stays, so that busy ones seldom move theirs.
    pub fn wake_at(&mut self, key: K, due: Option<u64>, now: u64) {
        let Some(due) = due else { return };
        if due <= now {
            return self.wake(key);
        }
        let timer = &mut self.marks.entry(key).or_default().1;
        if timer.is_none_or(|earlier| due < earlier) {
            if let Some(later) = timer.replace(due) {
                self.timers.remove(&(later, key));
            }
            self.timers.insert((due, key));
        }
    }

    /// The next in line. It may have been forgotten since.
    pub fn next(&mut self, now: u64) -> Option<K> {
        if let Some(&(due, key)) = self.timers.first()
            && due <= now
        {
            self.timers.pop_first();
            self.marks.entry(key).or_default().1 = None;
            self.wake(key);
        }
        let key = self.line.pop_front()?;
        self.marks.entry(key).and_modify(|marks| marks.0 = false);
        Some(key)
    }

    pub fn forget(&mut self, key: K) {
        if let Some((_, Some(due))) = self.marks.remove(&key) {
            self.timers.remove(&(due, key));
        }
    }

    pub fn due(&self) -> Option<u64> {
        if self.line.is_empty() { self.timers.first().map(|&(due, _)| due) } else { Some(0) }
    }
}

pub fn earliest<const N: usize>(dues: [Option<u64>; N]) -> Option<u64> {
    dues.into_iter().flatten().min()
}
