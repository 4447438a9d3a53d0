//! Remembers where the messages of recently used filters are, so that a search in the order of sequences need
//! not walk over a filter's subjects again for each message.
//!
//! A *selection* lists the spans of sequences that may hold a filter's messages, up to the stream's end when
//! it was begun. New messages follow that end, and a search skips removed ones, so no write has to update a
//! selection. Any selection may be dropped at any time: a search then scans rows until it has a new one.

use super::subject_walk::SubjectWalk;
use super::subjects::Subjects;
use crate::base::budget::Budget;
use crate::base::filter::Filter;
use std::cell::{Cell, RefCell};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::ops::Range;
use std::task::{Poll, ready};

/// The selections of one stream, and their memory in all and per message. The newest selection always stays.
const SELECTIONS_MAX: usize = 64;
const BYTES_MAX: usize = 4 << 20;
const BYTES_PER_MESSAGE_MAX: usize = 16;
/// A filter with more spans than this, or than one per [`ROWS_PER_SPAN_MIN`] messages, is compared with every
/// row.
const SPANS_MAX: usize = 1 << 16;
const ROWS_PER_SPAN_MIN: u64 = 8;
/// After this many spans of one subject, a single span covers the rest.
const SUBJECT_SPANS_MAX: usize = 256;

/// Searches use these through a shared reference, as they do the pager.
#[derive(Debug, Default)]
pub struct Selections {
    /// The most recently used is first.
    recent: RefCell<VecDeque<Selection>>,
    bytes: Cell<usize>,
}

/// What a selection needs to know of its stream.
#[derive(Clone, Copy)]
pub struct Extent<'a> {
    pub subjects: &'a Subjects,
    pub messages: u64,
    /// All messages are below this sequence.
    pub end: u64,
}

#[derive(Debug)]
struct Selection {
    filter: Filter,
    /// The selection covers the sequences below this one.
    end: u64,
    /// `None` once all subjects are visited.
    walk: Option<SubjectWalk>,
    /// The start and end of each span that is not in `spans` yet. A heap sorts in portions.
    unordered: BinaryHeap<Reverse<(u64, u64)>>,
    /// Ascending and disjoint.
    spans: Vec<Range<u64>>,
    /// What the selection has cost.
    steps: u64,
    filter_bytes: usize,
}

impl Selections {
    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn has(&self, filter: &Filter, budget: &mut Budget) -> bool {
        position(&self.recent.borrow(), filter, budget).is_some()
    }

    /// The first or last part of `range` that may hold messages of the filter, or `None` if no part does.
    /// Each call continues the filter's selection, and returns `Pending` until that is complete.
    pub fn next_span(
        &self,
        filter: &Filter,
        range: &Range<u64>,
        is_forward: bool,
        extent: Extent<'_>,
        budget: &mut Budget,
    ) -> Poll<Option<Range<u64>>> {
        let mut recent = self.recent.borrow_mut();
        let known = position(&recent, filter, budget).and_then(|index| recent.remove(index));
        let mut bytes = self.bytes() - known.as_ref().map_or(0, Selection::bytes);
        let mut selection = known.unwrap_or_else(|| Selection::new(filter, extent));
        let mut span = selection.complete(extent, budget).map(|()| selection.next_span(range, is_forward));
        // A new selection is worth its cost if a scan of the newer messages would cost more.
        if let Poll::Ready(Some(newer)) = &span
            && newer.start >= selection.end
            && newer.end - newer.start > selection.steps
        {
            selection = Selection::new(filter, extent);
            span = Poll::Pending;
        }
        bytes += selection.bytes();
        let bytes_max = BYTES_MAX.min(BYTES_PER_MESSAGE_MAX * extent.messages as usize);
        while (recent.len() >= SELECTIONS_MAX || bytes > bytes_max)
            && let Some(oldest) = recent.pop_back()
        {
            bytes -= oldest.bytes();
        }
        recent.push_front(selection);
        self.bytes.set(bytes);
        span
    }
}

fn position(recent: &VecDeque<Selection>, filter: &Filter, budget: &mut Budget) -> Option<usize> {
    let index = recent.iter().position(|selection| selection.filter == *filter);
    budget.charge(1 + index.unwrap_or(recent.len()) / 4 + filter.patterns().count() / 16);
    index
}

impl Selection {
    fn new(filter: &Filter, extent: Extent<'_>) -> Selection {
        Selection {
            filter: filter.clone(),
            end: extent.end,
            walk: Some(SubjectWalk::new(filter, extent.subjects)),
            unordered: BinaryHeap::new(),
            spans: Vec::new(),
            steps: 0,
            filter_bytes: filter.bytes(),
        }
    }

    fn complete(&mut self, extent: Extent<'_>, budget: &mut Budget) -> Poll<()> {
        if self.walk.is_none() && self.unordered.is_empty() {
            return Poll::Ready(());
        }
        let before = budget.0;
        let progress = budget.overdraw(|budget| {
            ready!(self.collect(extent, budget));
            self.order(budget)
        });
        self.steps += before.abs_diff(budget.0);
        progress
    }

    fn collect(&mut self, extent: Extent<'_>, budget: &mut Budget) -> Poll<()> {
        let Selection { filter, end, walk: Some(walk), unordered, .. } = self else { return Poll::Ready(()) };
        let spans_max = SPANS_MAX.min((extent.messages / ROWS_PER_SPAN_MIN) as usize);
        let overflow = ready!(walk.resume(filter, extent.subjects, budget, |number, budget| {
            let spans = extent.subjects.at(number).occurrences.spans().take_while(|span| span.start < *end);
            for (index, span) in (1..=SUBJECT_SPANS_MAX).zip(spans) {
                let span_end = if index == SUBJECT_SPANS_MAX { *end } else { span.end.min(*end) };
                unordered.push(Reverse((span.start, span_end)));
                budget.charge(1);
            }
            (unordered.len() > spans_max).then_some(())
        }));
        if overflow.is_some() {
            *unordered = BinaryHeap::from([Reverse((0, *end))]);
        }
        self.walk = None;
        Poll::Ready(())
    }

    fn order(&mut self, budget: &mut Budget) -> Poll<()> {
        while let Some(&Reverse((start, end))) = self.unordered.peek() {
            ready!(budget.take(2));
            self.unordered.pop();
            match self.spans.last_mut().filter(|last| start <= last.end) {
                Some(last) => last.end = last.end.max(end),
                None => self.spans.push(start..end),
            }
        }
        self.unordered = BinaryHeap::new();
        Poll::Ready(())
    }

    fn next_span(&self, range: &Range<u64>, is_forward: bool) -> Option<Range<u64>> {
        let later = &self.spans[self.spans.partition_point(|span| span.end <= range.start)..];
        let overlapping = &later[..later.partition_point(|span| span.start < range.end)];
        let newer = (self.end < range.end).then_some(self.end..range.end);
        let mut spans = overlapping.iter().cloned().chain(newer);
        let span = if is_forward { spans.next() } else { spans.next_back() }?;
        Some(span.start.max(range.start)..span.end.min(range.end))
    }

    fn bytes(&self) -> usize {
        let spans = self.unordered.capacity() + self.spans.capacity();
        2 * size_of::<Selection>() + self.filter_bytes + spans * size_of::<Range<u64>>()
    }
}
