//! Visits the subjects that a filter matches, over as many turns as that takes.
//!
//! A walk keeps only its position, so subjects may come and go between turns: it visits each subject that
//! exists throughout exactly once. It goes by name where that lets it skip what cannot match. It goes by
//! number while the subjects are not sorted, so that no request waits for that.

use super::subjects::Subjects;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use compact_str::CompactString;
use std::task::{Poll, ready};

/// The cost of a search for a name among the sorted subjects.
const SEEK_STEPS: usize = 6;
/// Passing over this many sorted subjects costs less than a search.
const PASSED_MAX: usize = 4;

#[derive(Clone, Debug)]
pub struct SubjectWalk(Position);

/// The lowest number or name that remains to be visited.
#[derive(Clone, Debug)]
enum Position {
    Number(u32),
    Name(CompactString),
}

impl SubjectWalk {
    pub fn new(filter: &Filter, subjects: &Subjects) -> SubjectWalk {
        if SubjectWalk::can_skip(filter, subjects) {
            SubjectWalk(Position::Name(CompactString::default()))
        } else {
            SubjectWalk::from_number(0)
        }
    }

    pub fn from_number(number: u32) -> SubjectWalk {
        SubjectWalk(Position::Number(number))
    }

    /// Whether a new walk would find the filter's subjects without examining all.
    pub fn can_skip(filter: &Filter, subjects: &Subjects) -> bool {
        filter.is_literal() || !filter.is_all() && subjects.is_sorted()
    }

    /// Passes the number of each matching subject to `visit`, until that returns a value. The walk then stays
    /// at that subject until [`SubjectWalk::pass`].
    pub fn resume<R>(
        &mut self,
        filter: &Filter,
        subjects: &Subjects,
        budget: &mut Budget,
        mut visit: impl FnMut(u32, &mut Budget) -> Option<R>,
    ) -> Poll<Option<R>> {
        match &mut self.0 {
            Position::Number(next) => by_number(next, filter, subjects, budget, &mut visit),
            Position::Name(from) if filter.is_literal() => {
                by_literal(from, filter, subjects, budget, &mut visit)
            }
            Position::Name(from) => by_name(from, filter, subjects, budget, &mut visit),
        }
    }

    /// Moves past the subject at which the walk has stopped.
    pub fn pass(&mut self) {
        match &mut self.0 {
            Position::Number(next) => *next += 1,
            Position::Name(from) => from.push('\0'),
        }
    }

    /// The position of a walk by number.
    pub fn number(&self) -> Option<u32> {
        if let Position::Number(next) = self.0 { Some(next) } else { None }
    }

    /// Whether a subject is behind the walk.
    pub fn has_passed(&self, number: u32, name: &str) -> bool {
        match &self.0 {
            Position::Number(next) => number < *next,
            Position::Name(from) => name < from.as_str(),
        }
    }
}

type Visit<'a, R> = &'a mut dyn FnMut(u32, &mut Budget) -> Option<R>;

fn by_number<R>(
    next: &mut u32,
    filter: &Filter,
    subjects: &Subjects,
    budget: &mut Budget,
    visit: Visit<'_, R>,
) -> Poll<Option<R>> {
    while *next < subjects.numbers() {
        let subject = subjects.at(*next);
        ready!(budget.take(filter.steps(&subject.name)));
        if subject.occurrences.count() > 0
            && subjects.compare(filter, &subject.name)
            && let Some(result) = visit(*next, budget)
        {
            return Poll::Ready(Some(result));
        }
        *next += 1;
    }
    Poll::Ready(None)
}

fn by_literal<R>(
    from: &mut CompactString,
    filter: &Filter,
    subjects: &Subjects,
    budget: &mut Budget,
    visit: Visit<'_, R>,
) -> Poll<Option<R>> {
    for name in filter.literals_from(from) {
        let progress = budget
            .take(2 + name.len() / 256)
            .map(|()| subjects.number(name).and_then(|number| visit(number, budget)));
        if !matches!(progress, Poll::Ready(None)) {
            *from = name.into();
            return progress;
        }
    }
    Poll::Ready(None)
}

fn by_name<R>(
    from: &mut CompactString,
    filter: &Filter,
    subjects: &Subjects,
    budget: &mut Budget,
    visit: Visit<'_, R>,
) -> Poll<Option<R>> {
    'seek: loop {
        ready!(budget.take(SEEK_STEPS + from.len() / 32));
        let mut passed = 0;
        for (number, name) in subjects.sorted_from(from) {
            if name < from.as_str() {
                budget.charge(1);
                passed += 1;
                if passed == PASSED_MAX {
                    continue 'seek;
                }
                continue;
            }
            passed = 0;
            budget.charge(filter.steps(name));
            if !filter.matches(name) {
                budget.charge(filter.steps(name));
                let Some(lowest) = filter.lowest_from(name) else { return Poll::Ready(None) };
                *from = lowest;
            } else if let Some(result) = visit(number, budget) {
                *from = name.into();
                return Poll::Ready(Some(result));
            }
            if budget.is_spent() {
                if from.as_str() <= name {
                    *from = name.into();
                    from.push('\0');
                }
                return Poll::Pending;
            }
        }
        return Poll::Ready(None);
    }
}
