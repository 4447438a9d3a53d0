//! Finds the unfinished tasks in a stream of task records.

use std::ops::Range;
use std::task::{Poll, ready};

use crate::base::budget::Budget;
use crate::index::messages::Messages;

impl Messages {
    /// The sequence of the next `submitted` record in `range` whose task may have no `final` record. The
    /// start of the range moves past it. The stream may change between calls.
    pub fn next_open_task(&self, range: &mut Range<u64>, budget: &mut Budget) -> Poll<Option<u64>> {
        while let Some(entry) = ready!(self.at_least(range.start)).filter(|entry| entry.sequence < range.end)
        {
            ready!(budget.take(1));
            range.start = entry.sequence + 1;
            if self.subject(entry).ends_with(".submitted") {
                return Poll::Ready(Some(entry.sequence));
            }
        }
        Poll::Ready(None)
    }
}
