//! Messages by subject and by time. No body is looked at. A search that runs out of steps has narrowed its
//! range, and goes on from there.

use super::chunk::Entry;
use super::messages::Messages;
use crate::budget::Budget;
use crate::filter::Filter;
use std::ops::Range;
use std::task::{Poll, ready};

/// Up to so many subjects are looked up one by one; for more, messages are.
const LOOKED_UP_MAX: usize = 32;

fn is_few(filter: &Filter) -> bool {
    filter.is_literal() && filter.literals.len() <= LOOKED_UP_MAX
}

fn look_up_steps(filter: &Filter) -> usize {
    filter.literals.iter().map(|name| 2 + name.len() / 256).sum()
}

impl Messages {
    /// Takes the first that matches off the range.
    pub fn next(&self, filter: &Filter, range: &mut Range<u64>, budget: &mut Budget) -> Poll<Option<Entry>> {
        let mut found = None;
        if is_few(filter) {
            ready!(budget.take(look_up_steps(filter)));
            let firsts =
                filter.literals.iter().filter_map(|name| self.subjects.sequences(name).at_least(range.start));
            found = firsts.min().filter(|&first| first < range.end).and_then(|first| self.get(first));
        } else {
            for entry in self.chunks.entries(range.start).take_while(|entry| entry.sequence < range.end) {
                range.start = entry.sequence;
                if ready!(self.matches(filter, entry, budget)) {
                    found = Some(entry);
                    break;
                }
            }
        }
        range.start = found.map_or(range.end.max(range.start), |entry| entry.sequence + 1);
        Poll::Ready(found)
    }

    /// Likewise, the last.
    pub fn next_back(
        &self,
        filter: &Filter,
        range: &mut Range<u64>,
        budget: &mut Budget,
    ) -> Poll<Option<Entry>> {
        if is_few(filter) && !range.is_empty() {
            let lasts = filter
                .literals
                .iter()
                .filter_map(|name| self.subjects.sequences(name).at_most(range.end - 1));
            range.end = lasts.max().map_or(0, |last| last + 1);
        }
        while let Some(entry) = self.chunks.before(range.end).filter(|entry| entry.sequence >= range.start) {
            let matches = ready!(self.matches(filter, entry, budget));
            budget.charge(if is_few(filter) { look_up_steps(filter) } else { 1 });
            range.end = entry.sequence;
            if matches {
                return Poll::Ready(Some(entry));
            }
        }
        range.end = range.start;
        Poll::Ready(None)
    }

    fn matches(&self, filter: &Filter, entry: Entry, budget: &mut Budget) -> Poll<bool> {
        if filter.is_all() {
            return budget.take(1).map(|()| true);
        }
        let subject = self.subject(entry);
        budget.take(filter.steps(subject)).map(|()| filter.matches(subject))
    }

    /// Adds to `count` how many match from `from` on, which moves to `end`, the sequence after the last.
    pub fn count_from(
        &self,
        filter: &Filter,
        (from, end): (&mut u64, u64),
        count: &mut u64,
        budget: &mut Budget,
    ) -> Poll<()> {
        if filter.is_all() {
            let first = self.chunks.around(*from).map_or(0, |(key, _)| key);
            let is_dense = self.at_least(0).is_none_or(|first| first.sequence + self.count == end);
            for (&key, chunk) in self.chunks.all().range(first..).take_while(|_| !is_dense) {
                *from = key.max(*from);
                ready!(budget.take(1));
                *count += if key == *from { chunk.count } else { chunk.live_from(chunk.rank(*from)).count() }
                    as u64;
            }
            *count += if is_dense { end.saturating_sub(*from).min(self.count) } else { 0 };
        } else if is_few(filter) && self.chunks.before(*from).is_none() {
            *count += filter.literals.iter().map(|name| self.subjects.sequences(name).count()).sum::<u64>();
        } else {
            let mut range = *from..end;
            loop {
                let found = self.next(filter, &mut range, budget);
                *from = range.start;
                if ready!(found).is_none() {
                    break;
                }
                *count += 1;
            }
        }
        *from = end.max(*from);
        Poll::Ready(())
    }

    /// The first sequence that was stored at that time or later, by bisection.
    pub fn since(&self, time: u64) -> Option<u64> {
        let (mut low, mut high) = (0, self.chunks.before(u64::MAX)?.sequence + 1);
        while low < high {
            let middle = low.midpoint(high);
            match self.at_least(middle) {
                Some(entry) if entry.time < time => low = entry.sequence + 1,
                _ => high = middle,
            }
        }
        self.at_least(low).map(|entry| entry.sequence)
    }
}
