//! Stores, finds and expires the records and jobs of tasks.
//!
//! The records that an unfinished task needs are exempt from `max_age`. They expire with its final record.

use std::task::{Poll, ready};

use compact_str::{CompactString, ToCompactString};

use super::command::{ChildLink, Message, Outcome, TaskRecords};
use super::state::{Derived, Machine};
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::error::{Error, SEALED};
use crate::base::headers::with_header;
use crate::base::task_protocol::{
    CHECKPOINT, CHILD, CHILD_LINKS, CURRENT_STEP, ERRORS, FINAL, INPUT, OUTPUT, RUNS, SIGNALS, SUBMITTED,
    record_subject, series_subject, split_record,
};
use crate::index::messages::NewMessage;
use crate::index::page::{Entry, IS_AGELESS};

/// A series of records has at most this many. Further ones replace the last.
pub const SERIES_MAX: u64 = 128;
/// The children of one task. Further ones are refused.
const CHILDREN_MAX: u64 = 65_536;
/// The links of a larger family leave in several commands, between which others are applied.
pub const LINKS_PORTION: usize = 1024;

/// The kind of a record in a series.
fn numbered(kind: &str, number: u64) -> CompactString {
    CompactString::new(kind) + &number.to_compact_string()
}

impl Machine {
    /// The sequence of a task's record.
    pub fn task_record(&self, id: &str, kind: &str) -> Poll<Option<u64>> {
        self.messages.find_record(id, kind)
    }

    /// The sequence of a record in a series.
    pub fn series_record(&self, id: &str, kind: &str, number: u64) -> Poll<Option<u64>> {
        match kind {
            CHILD_LINKS => self.messages.last_of(&series_subject(id, kind, number), &mut Budget::unbounded()),
            _ => self.task_record(id, &numbered(kind, number)),
        }
    }

    /// The length of a series of records, and the sequence of its last.
    pub fn task_series(&self, id: &str, kind: &str, budget: &mut Budget) -> Poll<(u64, Option<u64>)> {
        let mut length = 0;
        let mut last = None;
        let mut absent = if kind == CHILD_LINKS { CHILDREN_MAX } else { SERIES_MAX } + 1;
        while length + 1 < absent {
            // Most series are short, so the search gallops before it bisects.
            let number = absent.midpoint(length).min(length * length + 1);
            budget.charge(4);
            match ready!(self.series_record(id, kind, number)) {
                None => absent = number,
                sequence => {
                    length = number;
                    last = sequence;
                }
            }
        }
        Poll::Ready((length, last))
    }

    /// Whether a command waits for the disk or its next turn after it has changed some of a task's records.
    pub fn is_changing_task(&self) -> bool {
        self.task_step.is_some() || self.is_removing_task
    }

    /// The record of a kind, or the last of a series.
    fn task_entry(&self, id: &str, kind: &str, budget: &mut Budget) -> Poll<Option<Entry>> {
        let sequence = match kind.ends_with('.') {
            true => ready!(self.task_series(id, kind, budget)).1,
            false => ready!(self.task_record(id, kind)),
        };
        sequence.map_or(Poll::Ready(None), |sequence| self.messages.get(sequence))
    }

    /// The outcome is `Done` if the task's records are not the expected ones.
    #[inline(never)]
    pub(super) fn change_task(
        &mut self,
        time: u64,
        change: &TaskRecords<'_>,
        budget: &mut Budget,
    ) -> Poll<Outcome> {
        let id = change.id;
        if self.config.sealed {
            return Poll::Ready(Outcome::Refused(SEALED));
        }
        if self.task_step.is_none() {
            budget.charge(8);
            let submitted = ready!(self.task_record(id, SUBMITTED)).unwrap_or(0);
            let end = ready!(self.task_record(id, FINAL)).unwrap_or(0);
            if (submitted, end) != (change.submitted, change.end) {
                return Poll::Ready(Outcome::Done);
            }
            self.added_link = None;
            match change.link {
                Some(link) if link.number > 0 => {
                    ready!(self.replace_link(time, link, submitted.max(end), budget));
                }
                Some(link) => {
                    if let Some(refusal) = ready!(self.add_link(time, link.record, budget)) {
                        return Poll::Ready(refusal);
                    }
                }
                None => {}
            }
        }
        for step in *self.task_step.get_or_insert(0)..change.stored.len() {
            let record = change.stored[step];
            let number = self.added_link.filter(|_| record.subject == SUBMITTED);
            let numbered = number.map(|number| with_header(record.headers, CHILD, &number.to_string()));
            let headers = numbered.as_deref().unwrap_or(record.headers);
            ready!(self.store_task_record(time, id, Message { headers, ..record }, budget));
            self.task_step = Some(step + 1);
        }
        for kind in &change.removed {
            while let Some(entry) = ready!(self.task_entry(id, kind, budget)) {
                self.remove(entry, budget);
                // Only this series is too long for one turn.
                if *kind == CHILD_LINKS {
                    ready!(budget.take(1));
                }
            }
        }
        self.task_step = None;
        Poll::Ready(Outcome::Stored(self.counters.last, None))
    }

    /// Returns the command's outcome if the parent takes no child.
    fn add_link(&mut self, time: u64, link: Message<'_>, budget: &mut Budget) -> Poll<Option<Outcome>> {
        let parent = link.subject;
        let refusal =
            |text: String| Poll::Ready(Some(Outcome::Refused(Error::new(codes::STORE_FAILED, text))));
        if ready!(self.task_record(parent, FINAL)).is_some() {
            return Poll::Ready(Some(Outcome::Done));
        }
        if ready!(self.task_record(parent, SUBMITTED)).is_none() {
            return refusal("the records of the parent were removed".to_owned());
        }
        let (length, _) = ready!(self.task_series(parent, CHILD_LINKS, budget));
        if length == CHILDREN_MAX {
            return refusal(format!("a task may have {CHILDREN_MAX} children"));
        }
        let subject = &series_subject(parent, CHILD_LINKS, length + 1);
        self.store_for_task(time, 0, Message { subject, ..link }, IS_AGELESS, budget);
        self.added_link = Some(length + 1);
        Poll::Ready(None)
    }

    /// A link precedes its child's `latest` record. A later one belongs to a new task with the parent's id.
    fn replace_link(
        &mut self,
        time: u64,
        ChildLink { number, record }: ChildLink<'_>,
        latest: u64,
        budget: &mut Budget,
    ) -> Poll<()> {
        let before = ready!(self.series_record(record.subject, CHILD_LINKS, number));
        if let Some(sequence) = before.filter(|&sequence| sequence < latest)
            && let Some(replaced) = ready!(self.messages.get(sequence))
        {
            let subject = &series_subject(record.subject, CHILD_LINKS, number);
            self.remove(replaced, budget);
            self.store_for_task(time, sequence, Message { subject, ..record }, IS_AGELESS, budget);
        }
        Poll::Ready(())
    }

    pub(super) fn forget_child(
        &mut self,
        time: u64,
        link: u64,
        headers: &[u8],
        budget: &mut Budget,
    ) -> Poll<()> {
        if let Some(replaced) = ready!(self.messages.get(link)).filter(|_| !self.config.sealed) {
            let subject = &self.messages.subject(replaced).to_owned();
            self.remove(replaced, budget);
            self.store_for_task(time, link, Message { subject, headers, payload: b"" }, IS_AGELESS, budget);
        }
        Poll::Ready(())
    }

    fn store_task_record(
        &mut self,
        time: u64,
        id: &str,
        record: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<()> {
        let Message { subject: mut kind, headers, payload } = record;
        let next_in_series;
        let mut flags = if kind == FINAL { 0 } else { IS_AGELESS };
        if kind.ends_with('.') {
            let (length, last) = ready!(self.task_series(id, kind, budget));
            // A run that a client has recorded expires by itself, and later ones could not be found behind
            // the gap.
            if let Some(sequence) = last {
                flags &= ready!(self.messages.get(sequence)).map_or(0, |previous| previous.flags);
            }
            next_in_series = numbered(kind, SERIES_MAX.min(length + 1));
            kind = &next_in_series;
        }
        let before = ready!(self.task_record(id, kind));
        if let Some(sequence) = before
            && let Some(replaced) = ready!(self.messages.get(sequence))
        {
            self.remove(replaced, budget);
        }
        let record = Message { subject: &record_subject(id, kind), headers, payload };
        self.store_for_task(time, before.unwrap_or(0), record, flags, budget);
        Poll::Ready(())
    }

    /// `before` is the previous sequence of the subject.
    fn store_for_task(
        &mut self,
        time: u64,
        before: u64,
        message: Message<'_>,
        flags: u8,
        budget: &mut Budget,
    ) {
        let Message { subject, headers, payload } = message;
        let stamp = self.stamp(time);
        self.store(stamp, NewMessage { subject, headers, payload, flags, ttl_seconds: 0 }, budget);
        budget.charge(8);
        let is_content = |(_, kind): (&str, &str)| {
            matches!(kind, INPUT | CHECKPOINT | OUTPUT | "child") || kind.starts_with(SIGNALS)
        };
        if self.wants_task_events && !split_record(subject).is_some_and(is_content) {
            self.derived.push(Derived {
                subject: subject.to_owned(),
                headers: headers.to_vec(),
                payload: payload.to_vec(),
                at: (self.counters.last, stamp),
                before,
            });
        }
    }

    #[inline(never)]
    pub(super) fn store_task_job(
        &mut self,
        time: u64,
        job: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<Outcome> {
        if self.config.sealed {
            return Poll::Ready(Outcome::Refused(SEALED));
        }
        let previous = ready!(self.previous_for_republish(job.subject, budget));
        self.store_for_task(time, previous, job, IS_AGELESS, budget);
        self.overfull_subject = None;
        Poll::Ready(Outcome::Stored(self.counters.last, None))
    }

    /// Whether a message is the job of an accepted task, which no limit of its queue removes.
    pub(super) fn is_task_job(&self, entry: Entry) -> bool {
        entry.flags & IS_AGELESS != 0 && self.config.task_capability().is_some()
    }

    /// Call this before a message expires or an administrator removes it. A final record takes along those
    /// that the server has written for its task, which would otherwise count as unfinished. Returns true
    /// after removing one of those, and must then be called again.
    #[inline]
    pub(super) fn remove_dependent_record(&mut self, removed: Entry, budget: &mut Budget) -> Poll<bool> {
        if self.config.holds_tasks() {
            self.is_removing_task = ready!(self.remove_record_before(removed, budget));
            Poll::Ready(self.is_removing_task)
        } else {
            Poll::Ready(false)
        }
    }

    #[inline(never)]
    fn remove_record_before(&mut self, removed: Entry, budget: &mut Budget) -> Poll<bool> {
        let id = match split_record(self.messages.subject(removed)) {
            Some((id, FINAL)) => id.to_owned(),
            Some((id, SUBMITTED)) if ready!(self.task_record(id, FINAL)).is_none() => {
                let id = &id.to_owned();
                self.on_removed_open_task();
                // No final record will take the links along, and a purge of the task's subjects misses them.
                let Some(link) = ready!(self.task_entry(id, CHILD_LINKS, budget)) else {
                    return Poll::Ready(false);
                };
                self.remove(link, budget);
                return Poll::Ready(true);
            }
            _ => return Poll::Ready(false),
        };
        let is_ageless = |entry: &Entry| entry.flags & IS_AGELESS != 0;
        let is_of_server = ready!(self.task_entry(&id, SUBMITTED, budget)).as_ref().is_some_and(is_ageless);
        for kind in [RUNS, ERRORS, INPUT, CHILD_LINKS, SIGNALS, CHECKPOINT, OUTPUT, CURRENT_STEP, SUBMITTED] {
            budget.charge(4);
            if let Some(entry) =
                ready!(self.task_entry(&id, kind, budget)).filter(|entry| is_of_server || is_ageless(entry))
            {
                self.remove(entry, budget);
                return Poll::Ready(true);
            }
        }
        Poll::Ready(false)
    }

    /// Finds a message that an administrator removes, and removes the records that depend on it.
    pub(super) fn find_for_removal(&mut self, sequence: u64, budget: &mut Budget) -> Poll<Option<Entry>> {
        while let Some(entry) = ready!(self.messages.get(sequence)) {
            if !ready!(self.remove_dependent_record(entry, budget)) {
                return Poll::Ready(Some(entry));
            }
            ready!(budget.take(1));
        }
        Poll::Ready(None)
    }
}
