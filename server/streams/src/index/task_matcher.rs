//! Limits a search for the records of a few tasks to the chunks that the directory lists for them.

use super::messages::Messages;
use super::names::{split, tag_of};
use super::page::{NAMED, Page};
use crate::base::budget::Budget;
use crate::base::filter::{Filter, is_literal};
use std::ops::Range;

/// A filter with more patterns is compared with every row.
const PATTERNS_MAX: usize = 256;

pub(super) struct TaskMatcher<'a> {
    filter: &'a Filter,
    /// The matching subjects of the subject table, sorted.
    pub numbers: Vec<u32>,
    /// The tags of the tasks' ids, sorted.
    tags: Vec<u16>,
    /// The sequences of each chunk that may have matching named rows, sorted.
    spans: Vec<Range<u64>>,
}

impl TaskMatcher<'_> {
    #[inline(never)]
    pub fn matches(&self, page: &Page, row: usize, budget: &mut Budget) -> bool {
        match &page.names {
            Some(names) if page.subject(row) == NAMED => {
                if self.tags.binary_search(&names.tag(row)).is_err() {
                    return false;
                }
                budget.charge(self.filter.steps(names.at(row)));
                self.filter.matches(names.at(row))
            }
            _ => self.numbers.binary_search(&page.subject(row)).is_ok(),
        }
    }

    /// The sequences of the listed chunks that overlap `range`.
    pub fn spans_in(&self, range: &Range<u64>) -> &[Range<u64>] {
        let later = &self.spans[self.spans.partition_point(|span| span.end <= range.start)..];
        &later[..later.partition_point(|span| span.start < range.end)]
    }
}

impl Messages {
    /// Returns `None` unless each pattern of the filter selects records of one task.
    pub(super) fn task_matcher<'a>(
        &self,
        filter: &'a Filter,
        budget: &mut Budget,
    ) -> Option<TaskMatcher<'a>> {
        let tasks = self.tasks.as_ref()?;
        let ids = || filter.wildcards.iter().map(|pattern| split(pattern).0);
        if filter.patterns().count() > PATTERNS_MAX || !ids().all(is_literal) {
            return None;
        }
        let mut numbers = if filter.is_literal() || self.subjects.count() == 0 {
            filter.literals.iter().filter_map(|name| self.subjects.number(name)).collect()
        } else {
            self.few_subjects(filter, budget)?
        };
        numbers.sort_unstable();
        let mut tags: Vec<u16> = filter.patterns().map(|pattern| tag_of(split(pattern).0)).collect();
        tags.sort_unstable();
        let keys = filter.literals.iter().flat_map(|name| tasks.chunks_with(tasks.fingerprint(name)));
        let keys = keys.chain(ids().flat_map(|id| tasks.chunks_of_task(id)));
        let mut spans: Vec<Range<u64>> =
            keys.filter_map(|key| Some(key..self.chunks.all().get(&key)?.summary.end)).collect();
        spans.sort_unstable_by_key(|span| span.start);
        budget.charge(4 * tags.len() + spans.len());
        Some(TaskMatcher { filter, numbers, tags, spans })
    }
}
