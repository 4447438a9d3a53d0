//! Stores the messages that a stream generates itself: counter totals and the output of schedules.

use super::bookmarks::FIRED_TO;
use super::command::{FiredTo, Message, Outcome};
use super::publish::HeaderOptions;
use super::schedule_headers;
use super::state::{BatchProgress, Cleanup, Derived, Machine};
use crate::base::budget::Budget;
use crate::base::codes;
use crate::base::counter::{self, Counted, Total, Totals};
use crate::base::error::{Result, TOO_MANY_REQUESTS, refuse};
use crate::base::filter::Filter;
use crate::index::page::IS_SCHEDULE;
use std::task::{Poll, ready};

impl Machine {
    /// Like [`Machine::accept`], for a message that the stream cannot republish from its command.
    pub(super) fn accept_derived(
        &mut self,
        stamp: u64,
        previous: u64,
        message: Message<'_>,
        budget: &mut Budget,
    ) {
        if let Outcome::Stored(sequence, Some(before)) =
            self.accept(stamp, previous, message, &HeaderOptions::read(message.headers), budget)
            && self.config.republish.is_some()
        {
            budget.charge(16);
            self.derived.push(Derived {
                subject: message.subject.to_owned(),
                headers: message.headers.to_vec(),
                payload: message.payload.to_vec(),
                at: (sequence, stamp),
                before,
            });
        }
    }

    pub(super) fn check_increment(
        &self,
        increment: &[u8],
        message: Message<'_>,
        options: &HeaderOptions<'_>,
    ) -> Result<()> {
        counter::invalid().when(!counter::is_integer(increment))?;
        refuse! {
            !self.config.allow_msg_counter => 10168, "message counters is disabled";
            !message.payload.is_empty() => 10170, "message counter has payload";
        }
        let has_incompatible_header = options.rollup.is_some()
            || options.expected_stream.is_some()
            || options.expected_last.is_some()
            || options.expected_last_id.is_some()
            || options.last_of_subject.is_some()
            || options.subject.is_some();
        counter::invalid().when(has_incompatible_header)
    }

    /// Adds a message's increment to `total`, or to its subject's current total if `total` is `None`.
    pub(super) fn add_to_total(
        &self,
        message: Message<'_>,
        total: Option<Total>,
        budget: &mut Budget,
    ) -> Result<Counted> {
        let total = match total {
            Some(total) => total,
            None if self.messages.count_of(message.subject) == 0 => Total::zero(),
            None => self
                .totals
                .get(message.subject)
                .ok_or(TOO_MANY_REQUESTS)?
                .clone()
                .ok_or_else(counter::broken)?,
        };
        let counted = total.add(message.headers, message.payload)?;
        let bytes = counted.headers.len() + counted.payload.len();
        budget.charge(8 + bytes / 4);
        refuse! {
            bytes > self.config.max_msg_size as usize
                => codes::MESSAGE_TOO_LARGE, "message size exceeds maximum allowed";
            counted.headers.len() > u16::MAX.into()
                => codes::HEADERS_TOO_LARGE, "header size exceeds maximum allowed of 64k";
        }
        Ok(counted)
    }

    pub(super) fn set_totals(&mut self, totals: &Totals, budget: &mut Budget) {
        budget.charge(4 * totals.len());
        self.totals.clone_from(totals);
    }

    /// Applies an increment and stores the counter's new total.
    #[inline(never)]
    pub(super) fn increment(
        &mut self,
        stamp: u64,
        previous: u64,
        message: Message<'_>,
        budget: &mut Budget,
    ) -> Outcome {
        match self.add_to_total(message, None, budget) {
            Ok(counted) => self.accept_counted(stamp, previous, message.subject, &counted, budget),
            Err(error) => Outcome::Refused(error),
        }
    }

    pub(super) fn accept_counted(
        &mut self,
        stamp: u64,
        previous: u64,
        subject: &str,
        Counted { total, headers, payload }: &Counted,
        budget: &mut Budget,
    ) -> Outcome {
        self.accept_derived(
            stamp,
            previous,
            Message { subject, headers, payload: payload.as_bytes() },
            budget,
        );
        self.totals.insert(subject.to_owned(), Some(total.clone()));
        Outcome::Counted(self.counters.last, total.value.as_str().into())
    }

    pub fn fired_to(&self) -> FiredTo {
        FIRED_TO.get(&self.counters.positions).unwrap_or_default()
    }

    /// Whether the message exists and is the last of its subject. A schedule is active only while this holds.
    fn is_last_of_subject(&self, sequence: u64, budget: &mut Budget) -> Poll<bool> {
        let Some(entry) = ready!(self.messages.get(sequence)) else { return Poll::Ready(false) };
        self.messages.last_of(self.messages.subject(entry), budget).map(|last| last == Some(sequence))
    }

    /// Stores a schedule's output, unless the schedule has ended since the leader proposed the command.
    pub(super) fn fire(
        &mut self,
        time: u64,
        schedule: u64,
        fired_to: FiredTo,
        message: Message<'_>,
        budget: &mut Budget,
    ) -> Poll<()> {
        if !self.config.sealed && ready!(self.is_last_of_subject(schedule, budget)) {
            let previous = ready!(self.previous_for_republish(message.subject, budget));
            self.accept_derived(self.stamp(time), previous, message, budget);
        }
        FIRED_TO.set(&mut self.counters.positions, fired_to);
        Poll::Ready(())
    }

    /// A cancellation purges a subject, so that subject must be empty or end with a schedule.
    #[inline(never)]
    pub(super) fn check_cancelled(
        &self,
        message: Message<'_>,
        batch: Option<&BatchProgress>,
        budget: &mut Budget,
    ) -> Poll<Result<()>> {
        let Some(subject) = schedule_headers::cancelled(message.headers) else { return Poll::Ready(Ok(())) };
        let ends_with_other_message =
            if let Some(&is_schedule) = batch.and_then(|batch| batch.schedules.get(subject)) {
                !is_schedule
            } else if let Some(last) = ready!(self.messages.last_of(subject, budget)) {
                ready!(self.messages.get(last)).is_none_or(|entry| entry.flags & IS_SCHEDULE == 0)
            } else {
                false
            };
        Poll::Ready(schedule_headers::bad_scheduler().when(ends_with_other_message))
    }

    /// Purges the schedule that the last stored message cancels, in addition to any rollup by that message.
    #[inline(never)]
    pub(super) fn end_schedule(&mut self, headers: &[u8]) {
        let Some(subject) = schedule_headers::cancelled(headers) else { return };
        match &mut self.cleanup {
            Some(Cleanup::Purge { filter, .. }) if filter.is_all() => {}
            Some(Cleanup::Purge { filter, .. }) => {
                filter.literals.push(subject.to_owned());
                filter.literals.sort_unstable();
            }
            cleanup => {
                *cleanup = Some(Cleanup::Purge {
                    filter: Filter::only(subject),
                    range: 0..self.counters.last,
                    keep: 0,
                });
            }
        }
    }
}
