//! Finds messages by subject and by time, without reading bodies. A search that returns `Pending` has
//! narrowed its range and continues from there.
//!
//! A filter with a few subjects follows their occurrences, and one with many follows its
//! [selection](super::selections). Rows are compared by name if most of them match, and while the subjects
//! are not sorted.

use super::chunk::Chunk;
use super::messages::Messages;
use super::occurrences::Hint;
use super::page::{Entry, Page};
use super::selections::Extent;
use super::subject_walk::SubjectWalk;
use super::task_matcher::TaskMatcher;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use std::ops::Range;
use std::task::{Poll, ready};

/// Up to this many subjects are compared by number. Larger filters are compared by name.
const NUMBERS_MAX: usize = 32;
/// Up to this many patterns are looked up anew by each search.
const LOOKED_UP_MAX: usize = 256;
/// What that may cost, and how much more for each pattern.
const LOOKUP_STEPS: i64 = 512;
const PATTERN_STEPS: i64 = 32;
/// A filter with more patterns gets no selection, because finding that again would cost more than it saves.
const SELECTED_MAX: usize = 1024;
/// What a search spends on the nearest rows before it looks up subjects.
const NEARBY_STEPS: i64 = 16;
/// A scan and an incomplete selection alternate in portions of this many steps.
const PORTION_STEPS: i64 = 128;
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

    /// Removes everything from `range` that precedes `rest` in this direction.
    fn advance_to_rest(self, range: &mut Range<u64>, rest: &Range<u64>) {
        let next = if self == Direction::Forward { rest.start } else { rest.end };
        self.advance_past(range, next..next);
    }
}

/// Whether comparing all rows of a range costs less than looking up a filter's subjects.
fn is_short(range: &Range<u64>) -> bool {
    range.end.saturating_sub(range.start) <= NUMBERS_MAX as u64
}

/// The position of [`Messages::visit_lasts`].
#[derive(Clone, Debug, Default)]
pub struct SubjectCursor {
    /// An index into the filter's literals, if it has no other patterns.
    literal: usize,
    /// The position among the subjects of any other filter, and the number of the one that is searched.
    walk: Option<(SubjectWalk, Option<u32>)>,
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
            if !filter.wildcards.is_empty() && self.subjects.is_sorted() {
                // The lookup is repeated when a search resumes, so it must not take the search's budget.
                let mut lookup = Budget(0);
                let has_many = self.selections.has(filter, &mut lookup);
                let numbers = if has_many { None } else { self.few_subjects(filter, &mut lookup) };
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
        if !self.subjects.is_sorted() || filter.patterns().count() > LOOKED_UP_MAX {
            return None;
        }
        let mut numbers: Vec<u32> =
            filter.literals.iter().filter_map(|name| self.subjects.number(name)).collect();
        let steps = LOOKUP_STEPS + PATTERN_STEPS * filter.wildcards.len() as i64;
        let mut lookup = Budget(steps);
        // One pattern at a time, so that a subject is not compared with all.
        let is_complete = filter.wildcards.iter().all(|pattern| {
            let part = Filter::new([pattern.as_str()]);
            let mut walk = SubjectWalk::new(&part, &self.subjects);
            let overflow = walk.resume(&part, &self.subjects, &mut lookup, |number, _| {
                numbers.push(number);
                (numbers.len() > NUMBERS_MAX).then_some(())
            });
            overflow == Poll::Ready(None)
        });
        budget.0 += lookup.0 - steps;
        numbers.sort_unstable();
        numbers.dedup();
        (is_complete && numbers.len() <= NUMBERS_MAX).then_some(numbers)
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
        match matcher {
            Matcher::Names(filter) if !is_short(range) && self.can_select(filter) => {
                self.scan_selection(filter, direction, range, budget, &mut visit)
            }
            _ => self.scan_rows(matcher, direction, range, budget, visit),
        }
    }

    fn can_select(&self, filter: &Filter) -> bool {
        SubjectWalk::can_skip(filter, &self.subjects)
            && !self.has_named_rows()
            && filter.patterns().count() <= SELECTED_MAX
    }

    /// Scans the spans of a filter's selection. Until that is complete, it gets as many steps as a scan of
    /// all rows does, so the search costs at most about twice what the better one would.
    #[inline(never)]
    fn scan_selection<R>(
        &self,
        filter: &Filter,
        direction: Direction,
        range: &mut Range<u64>,
        budget: &mut Budget,
        visit: &mut dyn FnMut(&Page, usize) -> Option<R>,
    ) -> Poll<Option<R>> {
        let is_forward = direction == Direction::Forward;
        let stored = self.span();
        let extent = Extent { subjects: &self.subjects, messages: self.count, end: stored.end };
        loop {
            let rest = range.start.max(stored.start)..range.end.min(stored.end);
            if rest.is_empty() {
                break;
            }
            ready!(budget.take(0));
            // The scan must advance, so the lookup is charged afterwards.
            let mut lookup = Budget(PORTION_STEPS);
            let (mut span, steps) =
                match self.selections.next_span(filter, &rest, is_forward, extent, &mut lookup) {
                    Poll::Ready(Some(span)) => (span, i64::MAX),
                    Poll::Ready(None) => {
                        budget.0 += lookup.0 - PORTION_STEPS;
                        break;
                    }
                    Poll::Pending => (rest, PORTION_STEPS),
                };
            let (found, is_spent) = budget.portion(steps, |budget| {
                let found = self.scan_rows(Matcher::Names(filter), direction, &mut span, budget, &mut *visit);
                (found, budget.is_spent())
            });
            budget.0 += lookup.0 - PORTION_STEPS;
            direction.advance_to_rest(range, &span);
            match found {
                Poll::Ready(None) => {}
                Poll::Pending if is_spent => {}
                Poll::Ready(Some(_)) | Poll::Pending => return found,
            }
        }
        direction.advance_past(range, 0..u64::MAX);
        Poll::Ready(None)
    }

    /// Compares the first few rows of `range`, if they are in memory. A filter that matches much of the
    /// stream then needs no lookup of its subjects.
    #[inline(never)]
    fn find_nearby(
        &self,
        filter: &Filter,
        direction: Direction,
        range: &mut Range<u64>,
        budget: &mut Budget,
    ) -> Option<Entry> {
        let (key, chunk) =
            self.first_chunk(direction, range).filter(|(_, chunk)| chunk.resident.is_some())?;
        let mut rows = range.start.max(key)..range.end.min(chunk.summary.end);
        let found = budget.portion(NEARBY_STEPS, |budget| {
            self.scan_rows(Matcher::Names(filter), direction, &mut rows, budget, |page, row| {
                Some(page.entry(row))
            })
        });
        direction.advance_to_rest(range, &rows);
        if let Poll::Ready(entry) = found { entry } else { None }
    }

    /// Whether a search for the filter would begin with a costly lookup of its subjects.
    #[inline]
    fn needs_lookup(&self, filter: &Filter) -> bool {
        (!filter.wildcards.is_empty() || filter.literals.len() > NUMBERS_MAX) && self.can_select(filter)
    }

    /// The first chunk in this direction that overlaps `range`.
    #[inline]
    fn first_chunk(&self, direction: Direction, range: &Range<u64>) -> Option<(u64, &Chunk)> {
        let next = match direction {
            Direction::Forward => self.chunks.at_least(range.start),
            Direction::Backward => self.chunks.at_most(range.end.saturating_sub(1)),
        };
        next.filter(|(key, chunk)| range.start.max(*key) < range.end.min(chunk.summary.end))
    }

    /// Like [`Messages::scan`], without a selection.
    #[inline]
    fn scan_rows<R>(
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
            let Some((key, chunk)) = self.first_chunk(direction, range) else {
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
                        self.subjects.compare(filter, name)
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
        let is_short = !filter.wildcards.is_empty() && is_short(range);
        if !is_short
            && self.needs_lookup(filter)
            && let Some(entry) = self.find_nearby(filter, Direction::Forward, range, budget)
        {
            return Poll::Ready(Some(entry));
        }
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
        if self.needs_lookup(filter)
            && let Some(entry) = self.find_nearby(filter, Direction::Backward, range, budget)
        {
            return Poll::Ready(Some(entry.sequence));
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

    /// For each matching subject that has messages in `range`, passes the sequence of the last one to
    /// `visit`, until that returns a value.
    pub fn visit_lasts<R>(
        &self,
        filter: &Filter,
        range: Range<u64>,
        cursor: &mut SubjectCursor,
        budget: &mut Budget,
        mut visit: impl FnMut(u64) -> Option<R>,
    ) -> Poll<Option<R>> {
        if !filter.is_literal() && !self.has_named_rows() {
            return self.walk_to_lasts(filter, range, cursor, budget, visit);
        }
        loop {
            let last = if filter.is_literal() {
                self.next_last_of_literals(&filter.literals, range.clone(), cursor, budget)
            } else {
                self.scan_for_last(filter, range.clone(), cursor, budget)
            };
            let Some(last) = ready!(last) else { return Poll::Ready(None) };
            if let Some(result) = visit(last) {
                return Poll::Ready(Some(result));
            }
        }
    }

    fn walk_to_lasts<R>(
        &self,
        filter: &Filter,
        range: Range<u64>,
        cursor: &mut SubjectCursor,
        budget: &mut Budget,
        mut visit: impl FnMut(u64) -> Option<R>,
    ) -> Poll<Option<R>> {
        let SubjectCursor { walk, searched_to, .. } = cursor;
        let (walk, searched) = walk.get_or_insert_with(|| (SubjectWalk::new(filter, &self.subjects), None));
        let stop = ready!(walk.resume(filter, &self.subjects, budget, |number, budget| {
            budget.charge(2);
            // The subject whose search was interrupted may be gone.
            let end = searched_to.take().filter(|_| *searched == Some(number));
            let mut rest = range.start..end.unwrap_or(range.end);
            match budget.overdraw(|budget| self.scan_back(Matcher::Numbers(&[number]), &mut rest, budget)) {
                Poll::Ready(last) => last.and_then(&mut visit).map(Poll::Ready),
                Poll::Pending => {
                    *searched = Some(number);
                    *searched_to = Some(rest.end);
                    Some(Poll::Pending)
                }
            }
        }));
        let Some(stop) = stop else { return Poll::Ready(None) };
        let result = ready!(stop);
        walk.pass();
        Poll::Ready(Some(result))
    }

    /// The next of the last sequences, for subjects that may have named rows instead of numbers.
    fn next_last_of_literals(
        &self,
        literals: &[String],
        range: Range<u64>,
        cursor: &mut SubjectCursor,
        budget: &mut Budget,
    ) -> Poll<Option<u64>> {
        while let Some(name) = literals.get(cursor.literal) {
            ready!(budget.take(2));
            let mut rest = range.start..cursor.searched_to.unwrap_or(range.end);
            let found = match self.subjects.number(name) {
                Some(number) => {
                    budget.overdraw(|budget| self.scan_back(Matcher::Numbers(&[number]), &mut rest, budget))
                }
                None => self.named_in(name, &rest),
            };
            cursor.searched_to = Some(rest.end);
            let found = ready!(found);
            cursor.literal += 1;
            cursor.searched_to = None;
            if found.is_some() {
                return Poll::Ready(found);
            }
        }
        Poll::Ready(None)
    }

    /// The next of the last sequences, by rows. Subjects may move between the table and the pages meanwhile.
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
