//! A round-robin queue of ready items, and timers for items that become ready later.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Debug, Default)]
pub struct Scheduler<K> {
    ready: VecDeque<K>,
    /// Ordered by due time. All times are monotonic nanoseconds.
    timers: BTreeSet<(u64, K)>,
    states: BTreeMap<K, ItemState>,
}

#[derive(Debug, Default)]
struct ItemState {
    /// The item is in the `ready` queue.
    is_queued: bool,
    /// Only [`Scheduler::wake_briefly`] has put it there.
    is_brief: bool,
    /// The due time of the item's entry in `timers`.
    timer: Option<u64>,
}

impl<K: Copy + Ord> Scheduler<K> {
    /// Adds the item to the ready queue, unless it is already queued.
    pub fn wake(&mut self, key: K) {
        let state = self.states.entry(key).or_default();
        state.is_brief = false;
        if !state.is_queued {
            state.is_queued = true;
            self.ready.push_back(key);
        }
    }

    /// Like [`Scheduler::wake`], for a cause that may need only a part of the item's turn.
    pub fn wake_briefly(&mut self, key: K) {
        let state = self.states.entry(key).or_default();
        if !state.is_queued {
            (state.is_queued, state.is_brief) = (true, true);
            self.ready.push_back(key);
        }
    }

    /// Wakes the item at `due` at the latest. An earlier timer is kept, so that busy items rarely have to
    /// move their timers.
    pub fn wake_at(&mut self, key: K, due: Option<u64>, now: u64) {
        let Some(due) = due else { return };
        if due <= now {
            return self.wake(key);
        }
        let timer = &mut self.states.entry(key).or_default().timer;
        if timer.is_none_or(|earlier| due < earlier) {
            if let Some(later) = timer.replace(due) {
                self.timers.remove(&(later, key));
            }
            self.timers.insert((due, key));
        }
    }

    /// Like [`Scheduler::wake_at`], but an earlier timer is dropped. Use it for timers that rarely fire.
    pub fn reschedule(&mut self, key: K, due: Option<u64>, now: u64) {
        if due.is_some_and(|due| due <= now) {
            return self.wake(key);
        }
        let before = std::mem::replace(&mut self.states.entry(key).or_default().timer, due);
        if before != due {
            if let Some(before) = before {
                self.timers.remove(&(before, key));
            }
            self.timers.extend(due.map(|due| (due, key)));
        }
    }

    /// Fires at most one due timer, and returns the next ready item. That item may have been passed to
    /// [`Scheduler::forget`] since it was queued.
    pub fn next(&mut self, now: u64) -> Option<K> {
        self.next_turn(now).map(|(key, _)| key)
    }

    /// Like [`Scheduler::next`], and returns whether the item was only woken briefly.
    pub fn next_turn(&mut self, now: u64) -> Option<(K, bool)> {
        if let Some(&(due, key)) = self.timers.first()
            && due <= now
        {
            self.timers.pop_first();
            self.states.entry(key).or_default().timer = None;
            self.wake(key);
        }
        let key = self.ready.pop_front()?;
        let Some(state) = self.states.get_mut(&key) else { return Some((key, false)) };
        state.is_queued = false;
        Some((key, state.is_brief))
    }

    /// Removes the item's state and timer, but not its entry in the ready queue.
    pub fn forget(&mut self, key: K) {
        if let Some(ItemState { timer: Some(due), .. }) = self.states.remove(&key) {
            self.timers.remove(&(due, key));
        }
    }

    /// Returns 0 if an item is ready, otherwise the time of the first timer, if there is one.
    pub fn due(&self) -> Option<u64> {
        if self.ready.is_empty() { self.timers.first().map(|&(due, _)| due) } else { Some(0) }
    }
}

pub fn earliest<const N: usize>(dues: [Option<u64>; N]) -> Option<u64> {
    dues.into_iter().flatten().min()
}
