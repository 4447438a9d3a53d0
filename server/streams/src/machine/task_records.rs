//! Stores, finds and expires the records and jobs of tasks.
//!
//! The records that an unfinished task needs are exempt from `max_age`. They expire with its final record.

use std::task::{Poll, ready};

use compact_str::format_compact;

use super::command::{Message, Outcome, TaskRecords};
use super::state::{Derived, Machine};
use crate::base::budget::Budget;
use crate::base::error::SEALED;
use crate::base::task_protocol::{ERRORS, FINAL, INPUT, SUBMITTED, record_subject, split_record};
use crate::index::messages::NewMessage;
use crate::index::page::{Entry, IS_AGELESS};

/// A series of records has at most this many. Further ones replace the last.
pub const SERIES_MAX: u64 = 128;

impl Machine {
    /// The sequence of a task's record.
    pub fn task_record(&self, id: &str, kind: &str) -> Poll<Option<u64>> {
        self.messages.last_of(&record_subject(id, kind), &mut Budget::unbounded())
    }

    /// The length of a series of records, and the sequence of its last.
    pub fn task_series(&self, id: &str, kind: &str, budget: &mut Budget) -> Poll<(u64, Option<u64>)> {
        let mut length = 0;
        let mut last = None;
        let mut absent = SERIES_MAX + 1;
        while length + 1 < absent {
            // Most series are short, so the search doubles before it bisects.
            let number = (2 * length).clamp(1, absent.midpoint(length));
            budget.charge(4);
            match ready!(self.task_record(id, &format_compact!("{kind}{number}"))) {
                None => absent = number,
                sequence => {
                    length = number;
                    last = sequence;
                }
            }
        }
        Poll::Ready((length, last))
    }

    /// Whether a command waits for the disk after it has changed some of a task's records.
    pub fn is_changing_task(&self) -> bool {
        self.task_step.is_some()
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
        }
        for step in *self.task_step.get_or_insert(0)..change.stored.len() {
            ready!(self.store_task_record(time, id, change.stored[step], budget));
            self.task_step = Some(step + 1);
        }
        for kind in &change.removed {
            while let Some(entry) = ready!(self.task_entry(id, kind, budget)) {
                self.remove(entry, budget);
            }
        }
        self.task_step = None;
        Poll::Ready(Outcome::Stored(self.counters.last, None))
    }

    fn store_task_record(
        &mut self,
        time: u64,
        id: &str,
        record: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<()> {
        let Message { subject: kind, headers, payload } = record;
        let mut subject = record_subject(id, kind);
        if kind.ends_with('.') {
            let (length, _) = ready!(self.task_series(id, kind, budget));
            subject += &SERIES_MAX.min(length + 1).to_string();
        }
        let before = ready!(self.messages.last_of(&subject, &mut Budget::unbounded()));
        if let Some(sequence) = before
            && let Some(replaced) = ready!(self.messages.get(sequence))
        {
            self.remove(replaced, budget);
        }
        let flags = if matches!(kind, SUBMITTED | INPUT | ERRORS) { IS_AGELESS } else { 0 };
        let stamp = self.stamp(time);
        self.store(stamp, NewMessage { subject: &subject, headers, payload, flags, ttl_seconds: 0 }, budget);
        budget.charge(8);
        if self.config.republish.is_some() && kind != INPUT {
            self.derived.push(Derived {
                subject,
                headers: headers.to_vec(),
                payload: payload.to_vec(),
                at: (self.counters.last, stamp),
                before: before.unwrap_or(0),
            });
        }
        Poll::Ready(())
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
        self.accept_derived(self.stamp(time), previous, job, budget);
        Poll::Ready(Outcome::Stored(self.counters.last, None))
    }

    /// If `expired` is a final record, removes one record that has waited for it. Returns whether it did.
    #[inline(never)]
    pub(super) fn expire_with_task(&mut self, expired: Entry, budget: &mut Budget) -> Poll<bool> {
        let Some((id, FINAL)) = split_record(self.messages.subject(expired)) else {
            return Poll::Ready(false);
        };
        let id = id.to_owned();
        for kind in [ERRORS, INPUT, SUBMITTED] {
            budget.charge(4);
            let entry = ready!(self.task_entry(&id, kind, budget));
            if let Some(entry) = entry.filter(|entry| entry.flags & IS_AGELESS != 0) {
                self.remove(entry, budget);
                return Poll::Ready(true);
            }
        }
        Poll::Ready(false)
    }
}
