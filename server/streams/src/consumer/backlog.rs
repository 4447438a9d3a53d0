//! The messages that a consumer has not delivered yet, and their count (`num_pending`).

use crate::base::budget::Budget;
use crate::base::filter::Filter;
use crate::index::messages::Messages;
use crate::index::occurrences::Hint;
use crate::index::page::Entry;
use crate::index::search::SubjectCursor;
use crate::index::sequences::Sequences;
use crate::index::tally::Tally;
use std::task::{Poll, ready};

/// Methods that take an entry expect one that matches the consumer's filter.
#[derive(Debug)]
pub struct Backlog {
    next: u64,
    /// Below this sequence, only the last message of each subject is delivered.
    last_per_subject_end: u64,
    /// The last message of each subject below `last_per_subject_end`.
    last_per_subject: Sequences,
    /// The position of the search that fills `last_per_subject`. `None` once that set is complete.
    listing: Option<SubjectCursor>,
    /// Counts the matching messages from [`Backlog::all_from`] on.
    pub tally: Tally,
}

impl Backlog {
    /// `tally` must be valid for the consumer's filter, at any position.
    pub fn new(next: u64, last_per_subject_end: u64, tally: Tally) -> Backlog {
        let listing = (next < last_per_subject_end).then(SubjectCursor::default);
        Backlog { next, last_per_subject_end, last_per_subject: Sequences::None, listing, tally }
    }

    /// No message below this sequence is in the backlog.
    pub fn next(&self) -> u64 {
        self.next
    }

    /// The number of messages. Only complete if [`Backlog::is_counted`].
    pub fn count(&self) -> u64 {
        self.last_per_subject.count() + self.tally.count
    }

    pub fn heap_bytes(&self) -> usize {
        self.last_per_subject.heap_bytes()
    }

    /// Every matching message from this sequence on is in the backlog.
    pub fn all_from(&self) -> u64 {
        self.next.max(self.last_per_subject_end)
    }

    /// A sequence at or before the first message of a counted backlog, if it has any. Needs no search.
    pub fn start(&self) -> Option<u64> {
        self.last_per_subject.at_least(0).or((self.tally.count > 0).then(|| self.all_from()))
    }

    /// Whether the search for the last message of each subject is still running.
    pub fn is_listing(&self) -> bool {
        self.listing.is_some()
    }

    pub fn is_counted(&self) -> bool {
        !self.is_listing() && self.tally.is_at(self.all_from())
    }

    pub fn finish_counting(&mut self, filter: &Filter, messages: &Messages, budget: &mut Budget) -> Poll<()> {
        if self.is_counted() {
            return Poll::Ready(());
        }
        // If each subject has only one message, no search is needed.
        if self.is_listing() && messages.count == messages.subject_count() {
            *self = Backlog::new(self.next, 0, self.tally.clone());
        }
        if let Some(cursor) = &mut self.listing {
            let range = self.next..self.last_per_subject_end;
            ready!(messages.visit_lasts(filter, range, cursor, budget, |sequence| {
                self.last_per_subject.insert(sequence);
                None::<()>
            }));
            self.listing = None;
        }
        self.tally.move_to(self.all_from(), filter, messages, budget)
    }

    /// Whether a message is in the backlog. May return a false positive while [`Backlog::is_listing`].
    pub fn contains(&self, entry: Entry) -> bool {
        let start = if self.is_listing() { self.next } else { self.all_from() };
        entry.sequence >= start || self.last_per_subject.contains(entry.sequence)
    }

    /// Moves past sequences that hold no message of a counted backlog.
    fn skip_to(&mut self, next: u64) {
        self.next = self.next.max(next);
        self.tally.from = self.all_from();
    }

    /// The first message of a counted backlog. `end` is the stream's next sequence.
    pub fn first(
        &mut self,
        filter: &Filter,
        messages: &Messages,
        end: u64,
        budget: &mut Budget,
    ) -> Poll<Option<Entry>> {
        while let Some(sequence) = self.last_per_subject.at_least(0) {
            match ready!(messages.get(sequence)) {
                None => self.pop(sequence),
                found => return Poll::Ready(found),
            }
        }
        let start = if self.tally.count > 0 { self.all_from() } else { end };
        let mut range = start..end;
        let found =
            if range.is_empty() { Poll::Ready(None) } else { messages.next(filter, &mut range, budget) };
        self.skip_to(if let Poll::Ready(Some(entry)) = found { entry.sequence } else { range.start });
        // Only the loss of an index page makes counted messages disappear.
        if matches!(found, Poll::Ready(None)) {
            self.tally.count = 0;
        }
        found
    }

    /// Removes the first message.
    pub fn pop(&mut self, sequence: u64) {
        if !self.last_per_subject.remove(sequence) {
            self.tally.count -= 1;
        }
        self.skip_to(sequence + 1);
    }

    /// Counts a message that the stream has just stored.
    pub fn stored(&mut self, entry: Entry, subject: &str) {
        if self.count() == 0 && self.is_counted() {
            self.skip_to(entry.sequence);
        }
        self.tally.count += u64::from(self.tally.includes(entry, || subject));
    }

    /// Call this before the message is removed.
    pub fn removing(&mut self, entry: Entry, messages: &Messages) {
        self.tally.count -= u64::from(self.tally.includes(entry, || messages.subject(entry)));
        if !self.last_per_subject.remove(entry.sequence) || messages.is_only(entry) {
            return;
        }
        // The previous message becomes the subject's last.
        match messages.occurrences(entry.subject).before(entry.sequence) {
            Some(Hint::At(previous)) if previous >= self.next => self.last_per_subject.insert(previous),
            Some(Hint::Within(range)) if range.end > self.next.max(messages.span().start) => {
                self.listing = Some(SubjectCursor::default());
            }
            _ => {}
        }
    }

    /// Drops the messages below `end`, which are about to be removed without calls to [`Backlog::removing`].
    pub fn forget_below(&mut self, end: u64) {
        if self.next.min(self.tally.from) < end {
            *self = Backlog::new(self.next.max(end), self.last_per_subject_end, Tally::EMPTY);
        }
    }

    /// Asserts that the counts agree with `entries`, the index entries of all matching messages.
    pub fn check(&self, messages: &Messages, entries: impl Iterator<Item = Entry> + Clone) {
        let counted = entries.clone().filter(|&entry| self.tally.includes(entry, || messages.subject(entry)));
        assert_eq!(self.tally.count, counted.count() as u64, "num_pending");
        let early = entries.filter(|entry| (self.next..self.last_per_subject_end).contains(&entry.sequence));
        let subject = |entry: Entry| (entry.subject, entry.is_named().then_some(entry.sequence));
        let lasts: std::collections::BTreeMap<_, u64> =
            early.map(|entry| (subject(entry), entry.sequence)).collect();
        let listed = lasts.values().filter(|&&last| self.last_per_subject.contains(last)).count();
        assert!(
            listed as u64 == self.last_per_subject.count() && (self.is_listing() || listed == lasts.len()),
            "last messages"
        );
    }
}
