//! Notices that all running handlers of a queue wait for children which need one of its slots.
//!
//! No record says that a running parent waits. A client's wait for its child is the only sign, so the queue
//! notes those children, and looks at them after a time without any start.

use std::collections::BTreeSet;

use crate::base::time::SECOND;

/// A queue is starved after this long without a start.
const STARVED_NANOS: u64 = 5 * SECOND;

#[derive(Debug, Default)]
pub struct Starvation {
    /// The positions of the children for which a client has waited while their parent was in this queue too.
    awaited: BTreeSet<u64>,
    /// The number of starts under this leader.
    starts: u64,
    /// The monotonic time of the next check, with `starts` at the one before.
    check: Option<(u64, u64)>,
    is_starved: bool,
}

impl Starvation {
    pub fn watch(&mut self, child: u64, now: u64) {
        self.awaited.insert(child);
        self.check.get_or_insert((now + STARVED_NANOS, self.starts));
    }

    pub fn forget(&mut self, child: u64) {
        self.awaited.remove(&child);
    }

    /// A task has started or stopped.
    pub fn on_change(&mut self, has_started: bool) {
        self.starts += u64::from(has_started);
        self.is_starved = false;
    }

    /// Ends a check that was due. Returns whether the queue has become starved.
    pub fn conclude(&mut self, do_all_wait: bool, now: u64) -> bool {
        let is_starved = do_all_wait && self.check.is_some_and(|(_, starts)| starts == self.starts);
        self.check = (!self.awaited.is_empty()).then_some((now + STARVED_NANOS, self.starts));
        !std::mem::replace(&mut self.is_starved, is_starved) && is_starved
    }

    pub fn due(&self) -> Option<u64> {
        self.check.map(|(due, _)| due)
    }

    pub fn awaited(&self) -> impl ExactSizeIterator<Item = u64> {
        self.awaited.iter().copied()
    }

    pub fn is_starved(&self) -> bool {
        self.is_starved
    }
}
