//! Finds messages by subject and by time, without reading bodies. A search that returns `Pending` has
//! narrowed its range and continues from there.

use super::messages::Messages;
use super::occurrences::Hint;
use super::page::{Entry, Page};
use super::task_matcher::TaskMatcher;
use crate::base::budget::Budget;
use crate::base::filter::{Filter, covers};
use std::ops::Range;
use std::task::{Poll, ready};

/// Up to this many literal subjects are compared by number. Larger filters are compared by name.
const NUMBERS_MAX: usize = 32;
/// Up to this many sorted subjects are compared with a wildcard filter.
const CANDIDATES_MAX: usize = 256;
/// Rows compared by number per step.
const ROWS_PER_STEP: usize = 16;

/// How a scan compares the subjects of rows with a filter.
#[derive(Clone, Copy)]
pub(super) enum Matcher<'a> {
    All,
    Numbers(&'a [u32]),
    Names(&'a Filter),
    Tasks(&'a TaskMatcher<'a>),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    Forward,
    Backward,
}

impl Direction {
    /// Removes `covered`, and everything that precedes it in this direction, from `range`.
    pub(super) fn advance_past(self, range: &mut Range<u64>, covered: Range<u64>) {
        match self {
            Direction::Forward => range.start = covered.end.min(range.end).max(range.start),
            Direction::Backward => range.end = covered.start.max(range.start).min(range.end),
        }
    }
}

/// The position of [`Messages::next_last`].
#[derive(Clone, Copy, Debug, Default)]
pub struct SubjectCursor {
    /// An index into the filter's literals, or a subject number if the filter is not literal.
    subject: usize,
    /// The end of the range that remains to be searched for this subject, once its search has begun.
    searched_to: Option<u64>,
    /// With named rows, subjects are found by a backward scan: the end of the range that remains.
    scanned_to: Option<u64>,
}

impl Messages {
    /// Calls `search` with the cheapest matcher for a filter.
    pub(super) fn with_matcher<R>(
        &self,
        filter: &Filter,
        budget: &mut Budget,
        search: impl FnOnce(Matcher<'_>, &mut Budget) -> R,
    ) -> R {
        if self.has_named_rows() && !filter.is_all() {
            return self.with_task_matcher(filter, budget, search);
        }
        if !filter.is_literal() || filter.literals.len() > NUMBERS_MAX {
            if !filter.wildcards.is_empty() && self.subjects.sorted().is_some() {
                // The lookup is repeated when a search resumes, so it must not take the search's budget.
                let mut lookup = Budget(0);
                let numbers = self.few_subjects(filter, &mut lookup);
                let result =
                    search(numbers.as_deref().map_or(Matcher::Names(filter), Matcher::Numbers), budget);
                budget.0 += lookup.0;
                return result;
            }
            return search(if filter.is_all() { Matcher::All } else { Matcher::Names(filter) }, budget);
        }
        let mut numbers = [0; NUMBERS_MAX];
        let mut count = 0;
        for number in filter.literals.iter().filter_map(|name| self.subjects.number(name)) {
            numbers[count] = number;
            count += 1;
        }
        let result = search(Matcher::Numbers(&numbers[..count]), budget);
        budget.charge(filter.literals.iter().map(|name| 2 + name.len() / 256).sum());
        result
    }

    #[inline(never)]
    fn with_task_matcher<R>(
        &self,
        filter: &Filter,
        budget: &mut Budget,
        search: impl FnOnce(Matcher<'_>, &mut Budget) -> R,
    ) -> R {
        let mut lookup = Budget(0);
        let tasks = self.task_matcher(filter, &mut lookup);
        let result = search(tasks.as_ref().map_or(Matcher::Names(filter), Matcher::Tasks), budget);
        budget.0 += lookup.0;
        result
    }

    /// The subjects that a wildcard filter matches, if the sorted index shows that they are few.
    #[inline(never)]
    pub(super) fn few_subjects(&self, filter: &Filter, budget: &mut Budget) -> Option<Vec<u32>> {
        let sorted = self
            .subjects
            .sorted()
            .filter(|_| filter.literals.len() + filter.wildcards.len() <= CANDIDATES_MAX)?;
        let mut numbers: Vec<u32> =
            filter.literals.iter().filter_map(|name| self.subjects.number(name)).collect();
        let mut candidates = 0..CANDIDATES_MAX;
        for pattern in &filter.wildcards {
            let fixed = pattern.split('.').take_while(|token| !matches!(*token, "*" | ">"));
            let prefix = &pattern[..fixed.map(|token| token.len() + 1).sum()];
            budget.charge(8);
            for (name, number) in sorted.starting_with(prefix) {
                candidates.next().filter(|_| numbers.len() <= NUMBERS_MAX)?;
                budget.charge(1 + name.len() / 64);
                numbers.extend(covers(pattern, name).then_some(number));
            }
        }
        numbers.sort_unstable();
        numbers.dedup();
        (numbers.len() <= NUMBERS_MAX).then_some(numbers)
    }

    /// Removes the part of `range` in which these subjects are known to have no message.
    fn skip_to_next_occurrence(&self, numbers: &[u32], direction: Direction, range: &mut Range<u64>) {
        let subjects = numbers.iter().map(|&number| self.occurrences(number));
        let next = match direction {
            Direction::Forward => {
                subjects.filter_map(|subject| Some(subject.at_least(range.start)?.range().start)).min()
            }
            Direction::Backward => {
                subjects.filter_map(|subject| Some(subject.before(range.end)?.range().end)).max()
            }
        };
        direction.advance_past(range, next.map_or(0..u64::MAX, |next| next..next));
    }

    /// Removes the part of `range` in which these tasks are known to have no matching record.
    #[inline(never)]
    fn skip_to_next_record(&self, tasks: &TaskMatcher<'_>, direction: Direction, range: &mut Range<u64>) {
        let spans = tasks.spans_in(range);
        let mut numbered = range.clone();
        self.skip_to_next_occurrence(&tasks.numbers, direction, &mut numbered);
        let next = match direction {
            Direction::Forward => spans.first().map_or(u64::MAX, |span| span.start).min(numbered.start),
            Direction::Backward => spans.last().map_or(0, |span| span.end).max(numbered.end),
        };
        direction.advance_past(range, next..next);
    }

    /// Passes the page and row of each matching message in `range` to `visit`, until that returns a value.
    /// The scanned sequences are removed from `range`.
    #[inline]
    pub(super) fn scan<R>(
        &self,
        matcher: Matcher<'_>,
        direction: Direction,
        range: &mut Range<u64>,
        budget: &mut Budget,
        mut visit: impl FnMut(&Page, usize) -> Option<R>,
    ) -> Poll<Option<R>> {
        let is_forward = direction == Direction::Forward;
        loop {
            match matcher {
                Matcher::Numbers(numbers) => self.skip_to_next_occurrence(numbers, direction, range),
                Matcher::Tasks(tasks) => self.skip_to_next_record(tasks, direction, range),
                Matcher::All | Matcher::Names(_) => {}
            }
            let Range { start, end } = *range;
            let next = if is_forward {
                self.chunks.at_least(start)
            } else {
                self.chunks.at_most(end.saturating_sub(1))
            };
            let Some((key, chunk)) = next.filter(|(key, chunk)| start.max(*key) < end.min(chunk.summary.end))
            else {
                direction.advance_past(range, 0..u64::MAX);
                return Poll::Ready(None);
            };
            ready!(budget.take(1));
            if let (Matcher::Numbers(numbers), Some(filter)) = (matcher, &chunk.subjects)
                && filter.excludes(numbers)
            {
                budget.charge(numbers.len());
                direction.advance_past(range, key..chunk.summary.end);
                continue;
            }
            let summary = &chunk.summary;
            let page = ready!(self.pager.page(key, chunk));
            let mut rows = page.rank(start)..page.rank(end);
            let mut compared = 0;
            while let Some(row) =
                if is_forward { summary.live_from(rows.start) } else { summary.live_before(rows.end) }
                && rows.contains(&row)
            {
                rows = if is_forward { row + 1..rows.end } else { rows.start..row };
                compared += 1;
                budget.charge(usize::from(compared % ROWS_PER_STEP == 0));
                let matches = match matcher {
                    Matcher::All => true,
                    Matcher::Numbers(numbers) => numbers.contains(&page.subject(row)),
                    Matcher::Tasks(tasks) => tasks.matches(page, row, budget),
                    Matcher::Names(filter) => {
                        let name = self.subjects.name_of(page, row);
                        budget.charge(filter.steps(name));
                        filter.matches(name)
                    }
                };
                let result = if matches { visit(page, row) } else { None };
                if result.is_some() || budget.is_spent() {
                    direction.advance_past(range, page.sequence(row)..page.sequence(row) + 1);
                    return if result.is_some() { Poll::Ready(result) } else { Poll::Pending };
                }
            }
            if matches!(matcher, Matcher::Numbers(_)) {
                self.pager.wants_filters.set(true);
            }
            direction.advance_past(range, key..summary.end);
        }
    }

    /// Returns the first matching message in `range`, and moves the start of `range` past it.
    pub fn next(&self, filter: &Filter, range: &mut Range<u64>, budget: &mut Budget) -> Poll<Option<Entry>> {
        let is_short =
            !filter.wildcards.is_empty() && range.end.saturating_sub(range.start) <= NUMBERS_MAX as u64;
        let mut search = |matcher: Matcher<'_>, budget: &mut Budget| {
            self.scan(matcher, Direction::Forward, range, budget, |page, row| Some(page.entry(row)))
        };
        if is_short {
            search(Matcher::Names(filter), budget)
        } else {
            self.with_matcher(filter, budget, search)
        }
    }

    /// Returns the sequence of the last matching message in `range`, and makes it the end of `range`.
    pub fn next_back(
        &self,
        filter: &Filter,
        range: &mut Range<u64>,
        budget: &mut Budget,
    ) -> Poll<Option<u64>> {
        if self.has_named_rows()
            && let ([name], []) = (&filter.literals[..], &filter.wildcards[..])
            && self.subjects.number(name).is_none()
        {
            budget.charge(4);
            let found = ready!(self.named_in(name, range));
            range.end = found.unwrap_or(range.start.min(range.end));
            return Poll::Ready(found);
        }
        self.with_matcher(filter, budget, |matcher, budget| self.scan_back(matcher, range, budget))
    }

    /// The sequence of a subject's named row, if that is in `range`.
    #[inline]
    fn named_in(&self, name: &str, range: &Range<u64>) -> Poll<Option<u64>> {
        let sequence = ready!(self.find_named(name)).map(|entry| entry.sequence);
        Poll::Ready(sequence.filter(|sequence| range.contains(sequence)))
    }

    fn scan_back(
        &self,
        matcher: Matcher<'_>,
        range: &mut Range<u64>,
        budget: &mut Budget,
    ) -> Poll<Option<u64>> {
        // Compare-and-set on a key needs no index page.
        if let Matcher::Numbers(&[number]) = matcher
            && let Some(Hint::At(sequence)) = self.occurrences(number).before(range.end)
            && sequence >= range.start
        {
            range.end = sequence;
            return Poll::Ready(Some(sequence));
        }
        self.scan(matcher, Direction::Backward, range, budget, |page, row| Some(page.sequence(row)))
    }

    /// The oldest message of a subject. The search records its progress in the subject's occurrences.
    pub fn first_of(&self, subject: u32, budget: &mut Budget) -> Poll<Option<Entry>> {
        let occurrences = self.occurrences(subject);
        let mut range = match occurrences.at_least(0) {
            None => return Poll::Ready(None),
            Some(Hint::At(sequence)) => return self.get(sequence),
            Some(Hint::Within(range)) => range,
        };
        let matcher = Matcher::Numbers(&[subject]);
        let found = budget.overdraw(|budget| {
            self.scan(matcher, Direction::Forward, &mut range, budget, |page, row| Some(page.entry(row)))
        });
        // A finished scan has removed the message that it found from `range`.
        occurrences.narrow(range.start - u64::from(found.is_ready())..u64::MAX);
        found
    }

    /// The sequence of a subject's newest message. The search records its progress in the subject's
    /// occurrences.
    pub fn last_of(&self, name: &str, budget: &mut Budget) -> Poll<Option<u64>> {
        let mut range = 0..u64::MAX;
        let Some(subject) = self.subjects.number(name) else { return self.named_in(name, &range) };
        let found =
            budget.overdraw(|budget| self.scan_back(Matcher::Numbers(&[subject]), &mut range, budget));
        self.occurrences(subject).narrow(0..range.end + u64::from(found.is_ready()));
        found
    }

    /// For the next matching subject that has messages in `range`, the sequence of the last one.
    pub fn next_last(
        &self,
        filter: &Filter,
        range: Range<u64>,
        cursor: &mut SubjectCursor,
        budget: &mut Budget,
    ) -> Poll<Option<u64>> {
        if self.has_named_rows() && !filter.is_literal() {
            return self.scan_for_last(filter, range, cursor, budget);
        }
        let count =
            if filter.is_literal() { filter.literals.len() } else { self.subjects.numbers() as usize };
        while cursor.subject < count {
            ready!(budget.take(2));
            let subject = if filter.is_literal() {
                self.subjects.number(&filter.literals[cursor.subject])
            } else {
                let name = &self.subjects.at(cursor.subject as u32).name;
                budget.charge(filter.steps(name));
                filter.matches(name).then_some(cursor.subject as u32)
            };
            let mut rest = range.start..cursor.searched_to.unwrap_or(range.end);
            let matcher = Matcher::Numbers(subject.as_slice());
            let found = if subject.is_none() && filter.is_literal() {
                self.named_in(&filter.literals[cursor.subject], &rest)
            } else {
                budget.overdraw(|budget| self.scan_back(matcher, &mut rest, budget))
            };
            cursor.searched_to = Some(rest.end);
            let found = ready!(found);
            *cursor = SubjectCursor { subject: cursor.subject + 1, ..SubjectCursor::default() };
            if found.is_some() {
                return Poll::Ready(found);
            }
        }
        Poll::Ready(None)
    }

    /// Like [`Messages::next_last`], by rows. Subjects may move between the table and the pages meanwhile.
    #[inline(never)]
    fn scan_for_last(
        &self,
        filter: &Filter,
        range: Range<u64>,
        cursor: &mut SubjectCursor,
        budget: &mut Budget,
    ) -> Poll<Option<u64>> {
        loop {
            let mut rest = range.start..cursor.scanned_to.unwrap_or(range.end);
            let found = self.with_matcher(filter, budget, |matcher, budget| {
                self.scan(matcher, Direction::Backward, &mut rest, budget, |page, row| Some(page.entry(row)))
            });
            // The progress of a search for later messages is valid only for the row that started it.
            if cursor.scanned_to != Some(rest.end + u64::from(found.is_ready())) {
                cursor.searched_to = None;
            }
            cursor.scanned_to = Some(rest.end);
            let Some(entry) = ready!(found) else { return Poll::Ready(None) };
            let mut later = entry.sequence + 1..cursor.searched_to.take().unwrap_or(range.end);
            if self.is_only(entry) {
                return Poll::Ready(Some(entry.sequence));
            }
            let matcher = Matcher::Numbers(&[entry.subject]);
            match budget.overdraw(|budget| self.scan_back(matcher, &mut later, budget)) {
                Poll::Ready(None) => return Poll::Ready(Some(entry.sequence)),
                Poll::Ready(Some(_)) => {}
                Poll::Pending => {
                    cursor.scanned_to = Some(later.start);
                    cursor.searched_to = Some(later.end);
                    return Poll::Pending;
                }
            }
        }
    }

    /// The first sequence that was stored at `time` or later, by binary search. Reads at most one page.
    pub fn since(&self, time: u64) -> Poll<Option<u64>> {
        let mut keys = 0..self.span().end;
        // The last chunk whose first live message is older than `time`.
        let mut earlier = None;
        while !keys.is_empty() {
            let middle = keys.start.midpoint(keys.end);
            match self.chunks.at_least(middle) {
                Some((key, chunk)) if chunk.summary.first_time() < time => {
                    keys.start = chunk.summary.end;
                    earlier = Some((key, chunk));
                }
                _ => keys.end = middle,
            }
        }
        if let Some((key, chunk)) = earlier {
            let page = ready!(self.pager.page(key, chunk));
            if let Some(row) = chunk.summary.live_from(page.partition_point(|row| page.time(row) < time)) {
                return Poll::Ready(Some(page.sequence(row)));
            }
        }
        Poll::Ready(self.chunks.at_least(keys.start).map(|(_, chunk)| chunk.summary.first_sequence()))
    }
}
