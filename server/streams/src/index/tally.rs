//! Counts the messages that match a filter at or after a given sequence, incrementally.

use super::messages::Messages;
use super::page::Entry;
use super::search::{Direction, Matcher};
use super::subject_walk::SubjectWalk;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use serde::{Deserialize, Serialize};
use std::task::{Poll, ready};

/// A count of matching messages.
///
/// The count stays exact, even while it is incomplete, if its owner adjusts it for each matching message that
/// is stored or removed and that the tally [includes](Tally::includes).
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(from = "Saved", into = "Saved")]
pub struct Tally {
    /// The first sequence that is counted.
    pub from: u64,
    pub count: u64,
    /// While counting by subject: the subjects that this walk has passed are counted.
    walk: Option<Box<SubjectWalk>>,
}

/// A tally in a checkpoint. An unfinished count by name begins again, because only a number is saved.
#[derive(Serialize, Deserialize)]
struct Saved {
    from: u64,
    count: u64,
    next_subject: Option<u32>,
}

impl From<Tally> for Saved {
    fn from(Tally { from, count, walk }: Tally) -> Saved {
        match walk.map(|walk| walk.number()) {
            Some(None) => Tally::EMPTY.into(),
            next_subject => Saved { from, count, next_subject: next_subject.flatten() },
        }
    }
}

impl From<Saved> for Tally {
    fn from(Saved { from, count, next_subject }: Saved) -> Tally {
        Tally { from, count, walk: next_subject.map(|next| Box::new(SubjectWalk::from_number(next))) }
    }
}

impl Tally {
    pub const EMPTY: Tally = Tally::at(u64::MAX, 0);

    const fn at(from: u64, count: u64) -> Tally {
        Tally { from, count, walk: None }
    }

    /// Whether the count is complete and starts at `from`.
    pub fn is_at(&self, from: u64) -> bool {
        self.from == from && self.walk.is_none()
    }

    /// Whether a message, if it matches the filter, is part of the count so far.
    #[inline]
    pub fn includes<'a>(&self, entry: Entry, subject: impl FnOnce() -> &'a str) -> bool {
        entry.sequence >= self.from
            && self.walk.as_ref().is_none_or(|walk| walk.has_passed(entry.subject, subject()))
    }

    /// Drops an unfinished count by subject, which would miss named rows.
    pub fn stop_counting_subjects(&mut self) {
        if self.walk.is_some() {
            *self = Tally::EMPTY;
        }
    }

    /// Moves the start of the count to `target`. Begins with the current count, with zero at the end of the
    /// stream or with the totals of the subjects, whichever leaves the fewest messages to scan.
    pub fn move_to(
        &mut self,
        target: u64,
        filter: &Filter,
        messages: &Messages,
        budget: &mut Budget,
    ) -> Poll<()> {
        let span = messages.span();
        let distance =
            |from: u64| from.clamp(span.start, span.end).abs_diff(target.clamp(span.start, span.end));
        if filter.is_all() && span.end - span.start == messages.count {
            *self = Tally::at(target, distance(u64::MAX));
            return Poll::Ready(());
        }
        messages.with_matcher(filter, budget, |matcher, budget| {
            // The count over the whole stream, and the number of steps needed to complete it.
            let (cost, totals) = match matcher {
                Matcher::All => (1, Tally::at(0, messages.count)),
                Matcher::Numbers(numbers) => {
                    let count = numbers.iter().map(|&number| messages.occurrences(number).count()).sum();
                    (1, Tally::at(0, count))
                }
                Matcher::Names(_) if !messages.has_named_rows() => {
                    let subjects = &messages.subjects;
                    let can_skip = SubjectWalk::can_skip(filter, subjects);
                    let visits = if can_skip { subjects.count() as u64 } else { subjects.numbers().into() };
                    let walk = Some(Box::new(SubjectWalk::new(filter, subjects)));
                    (visits.max(1), Tally { walk, ..Tally::at(0, 0) })
                }
                Matcher::Names(_) | Matcher::Tasks(_) => {
                    self.stop_counting_subjects();
                    (u64::MAX, Tally::EMPTY)
                }
            };
            if distance(u64::MAX) < distance(self.from) {
                *self = Tally::EMPTY;
            }
            if distance(0).saturating_add(cost) <= distance(self.from) {
                *self = totals;
            }
            ready!(self.count_subjects(filter, messages, budget));
            while distance(self.from) > 0 {
                ready!(self.scan_towards(target, matcher, messages, budget));
            }
            self.from = target;
            Poll::Ready(())
        })
    }

    /// Continues adding up the totals of the matching subjects.
    fn count_subjects(&mut self, filter: &Filter, messages: &Messages, budget: &mut Budget) -> Poll<()> {
        if let Some(walk) = &mut self.walk {
            ready!(walk.resume(filter, &messages.subjects, budget, |number, _| {
                self.count += messages.occurrences(number).count();
                None::<()>
            }));
        }
        self.walk = None;
        Poll::Ready(())
    }

    /// Moves `from` towards `target`, and adjusts the count for the matching messages in between.
    fn scan_towards(
        &mut self,
        target: u64,
        matcher: Matcher<'_>,
        messages: &Messages,
        budget: &mut Budget,
    ) -> Poll<()> {
        let (direction, mut range, chunk) = if self.from < target {
            (Direction::Forward, self.from..target, messages.chunks.at_least(self.from))
        } else {
            (Direction::Backward, target..self.from, messages.chunks.at_most(self.from - 1))
        };
        let mut found = 0;
        // Without a filter, go chunk by chunk: a whole chunk is counted without its page.
        if let (Matcher::All, Some((key, chunk))) = (matcher, chunk) {
            let summary = &chunk.summary;
            let mut rest = range.clone();
            direction.advance_past(&mut rest, key..summary.end);
            if range.start <= summary.first_sequence() && summary.end <= range.end {
                ready!(budget.take(2));
                self.advance(direction, rest, summary.live_rows.into());
                return Poll::Ready(());
            }
            range =
                if direction == Direction::Forward { range.start..rest.start } else { rest.end..range.end };
        }
        let scanned = messages.scan(matcher, direction, &mut range, budget, |_, _| {
            found += 1;
            None::<()>
        });
        self.advance(direction, range, found);
        scanned.map(drop)
    }

    /// Records a scan that has passed `found` matching messages and has left the sequences `rest`.
    fn advance(&mut self, direction: Direction, rest: std::ops::Range<u64>, found: u64) {
        match direction {
            Direction::Forward => {
                self.from = rest.start;
                self.count = self.count.saturating_sub(found);
            }
            Direction::Backward => {
                self.from = rest.end;
                self.count += found;
            }
        }
    }
}
