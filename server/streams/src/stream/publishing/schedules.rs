//! Message schedules: finds the schedules among a stream's messages, and proposes their output when they are
//! due.

use super::state::{Scan, Timetable};
use crate::base::filter::Filter;
use crate::base::time::SECOND;
use crate::base::wall_clock::RETURN_NANOS_MAX;
use crate::context::turn::Turn;
use crate::index::messages::{Messages, ReadError, Stored};
use crate::index::page::{Entry, HAS_HEADERS};
use crate::index::search::SubjectCursor;
use crate::machine::ages::Ages;
use crate::machine::command::{Command, FiredTo, Message};
use crate::machine::schedule_headers::Schedule;
use crate::stream::conditions::Conditions;
use crate::stream::state::Stream;
use crate::stream::tasks::schedules::firings;
use crate::stream::waiters::Waiter;
use std::task::{Poll, ready};

/// The message that a due schedule produces.
struct Output {
    target: String,
    headers: Vec<u8>,
    payload: Vec<u8>,
    /// The schedule's next due time, in Unix nanoseconds.
    next: Option<u64>,
}

fn read(messages: &mut Messages, sequence: u64) -> Poll<Option<Stored<'_>>> {
    match messages.read(sequence, false) {
        Err(ReadError::Cold | ReadError::Failing) => Poll::Pending,
        result => Poll::Ready(result.ok()),
    }
}

impl Timetable {
    /// Examines the stored messages that the timetable does not cover yet.
    fn catch_up(&mut self, messages: &mut Messages, ages: Ages, turn: &mut Turn<'_>) -> Poll<()> {
        while let Scan::Subjects(cursor, found) = &mut self.scan {
            if found.is_none() {
                let budget = &mut turn.budget;
                *found =
                    ready!(messages.visit_lasts(&Filter::default(), 0..self.scanned, cursor, budget, Some));
            }
            let Some(sequence) = *found else { break };
            let cursor = cursor.clone();
            if let Some(entry) = ready!(messages.get(sequence)) {
                ready!(self.examine(entry, messages, ages, turn));
            }
            self.scan = Scan::Subjects(cursor, None);
        }
        self.scan = Scan::Sequences;
        while let Some(entry) = ready!(messages.at_least(self.scanned)) {
            ready!(turn.budget.take(2));
            ready!(self.examine(entry, messages, ages, turn));
            self.scanned = entry.sequence + 1;
        }
        Poll::Ready(())
    }

    /// Each message replaces or ends the schedule of its subject.
    fn examine(
        &mut self,
        entry: Entry,
        messages: &mut Messages,
        ages: Ages,
        turn: &mut Turn<'_>,
    ) -> Poll<()> {
        let message =
            if entry.flags & HAS_HEADERS == 0 { None } else { ready!(read(messages, entry.sequence)) };
        let local = turn.common.local_zone.as_ref();
        let due =
            message.and_then(|message| Schedule::stored(message.parts().0, local)).and_then(|schedule| {
                turn.budget.charge(schedule.steps());
                let FiredTo { end, sequence, time } = self.fired_to;
                let fired = if entry.sequence < end {
                    time.saturating_sub((entry.sequence > sequence).into())
                } else {
                    0
                };
                // A pattern names real times, so a jump must not skip one.
                let ages = if schedule.is_interval() { ages } else { ages.without_jumps() };
                // A shifted schedule may have fired at any time before the correction.
                let corrected = ages.corrected_at(entry.sequence);
                let start = ages.shifted(entry.sequence, entry.time);
                schedule.next(start, fired.max(corrected).max(start))
            });
        self.set(entry.subject, due.map(|due| (due, entry.sequence)));
        Poll::Ready(())
    }

    /// The earliest timer and its subject number, if the timer is due.
    fn first_due(&self, unix: u64) -> Option<((u64, u64), u32)> {
        let (&(due, sequence), &subject) = self.timers.first_key_value()?;
        (due <= unix).then_some(((due, sequence), subject))
    }
}

impl Stream {
    /// Rebuilds the timetable, because a schedule's output was refused or the clock has stepped.
    pub fn restart_schedules(&mut self) {
        self.publishing().timetable = Timetable::default();
    }

    /// Updates the timetable and proposes the output of the due schedules. Returns when to run again.
    pub(super) fn fire_schedules(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Option<u64> {
        let config = &self.machine.config;
        let now = turn.clock.now;
        let unix = turn.clock.unix;
        if !config.allow_msg_schedules || config.sealed || !self.is_serving() || turn.common.is_shutting_down
        {
            return None;
        }
        if turn.common.wall_clock.is_unknown() {
            return None;
        }
        let table = &mut self.publishing.get_or_insert_default().timetable;
        let ages = self.machine.ages();
        // After a smaller step back, schedules wait for the clock instead of repeating their times. They
        // also wait in a dispute, where the time may be that of a single slow clock.
        let is_agreed = !turn.is_time_vague();
        let has_stepped_back = |fired_to: FiredTo| is_agreed && fired_to.time > unix + RETURN_NANOS_MAX;
        if matches!(table.scan, Scan::New) || has_stepped_back(table.fired_to) {
            *table = Timetable { scan: Scan::After(self.log.proposed), ..Timetable::default() };
        }
        if let Scan::After(command) = table.scan {
            if !self.log.has_applied(command) {
                return None;
            }
            table.scanned = self.machine.end();
            table.fired_to = self.machine.fired_to();
            table.scan = Scan::Subjects(SubjectCursor::default(), None);
            if has_stepped_back(table.fired_to) {
                table.fired_to.time = unix;
            }
        }
        if table.catch_up(&mut self.machine.messages, ages, turn).is_pending()
            || self.fire_due(conditions, turn).is_pending()
        {
            return Some(if turn.budget.is_spent() { 0 } else { now + SECOND / 4 });
        }
        // The wait is at most a minute, because the wall clock may be set in the meantime.
        let (&(due, _), _) = self.publishing().timetable.timers.first_key_value()?;
        Some(now + (due - unix).min(60 * SECOND))
    }

    fn fire_due(&mut self, conditions: Conditions, turn: &mut Turn<'_>) -> Poll<()> {
        let unix = turn.clock.unix;
        while let Some((timer @ (due, schedule), subject)) = self.publishing().timetable.first_due(unix) {
            if !conditions.allows_internal_messages {
                firings::report_stall(due, &self.machine, turn);
                return Poll::Pending;
            }
            ready!(turn.budget.take(4));
            let is_for_tasks = self.machine.config.holds_task_schedules();
            let after = if is_for_tasks { firings::fired_until(due, turn) } else { unix };
            let output = ready!(self.output_of(schedule, after, turn));
            let table = &mut self.publishing().timetable;
            table.set(subject, output.as_ref().and_then(|output| Some((output.next?, schedule))));
            let Some(mut output) = output else { continue };
            if is_for_tasks {
                let Some(headers) = firings::firing(&output.target, due, &self.machine, &self.log, turn)
                else {
                    continue;
                };
                output = Output { headers, payload: Vec::new(), ..output };
            }
            let Output { target, headers, payload, .. } = &output;
            let table = &mut self.publishing().timetable;
            // The last due schedule also covers the times that were missed while no leader ran.
            let reached = if table.first_due(unix).is_some() { timer } else { (unix, table.scanned) };
            let (time, sequence) = reached.max((table.fired_to.time, table.fired_to.sequence));
            let fired_to = FiredTo { end: table.scanned, sequence, time };
            table.fired_to = fired_to;
            let mapped = self.transform.as_ref().and_then(|transform| transform.apply(target));
            let message = Message { subject: mapped.as_deref().unwrap_or(target), headers, payload };
            self.log.propose(unix, &Command::Fire { schedule, fired_to, message }, Waiter::Scheduler);
        }
        Poll::Ready(())
    }

    /// Builds the output of the schedule stored at `sequence`. Returns `None` if the schedule has ended.
    /// The output covers the due times up to `after`.
    fn output_of(&mut self, sequence: u64, after: u64, turn: &mut Turn<'_>) -> Poll<Option<Output>> {
        let local = turn.common.local_zone.as_ref();
        let budget = &mut turn.budget;
        let ages = self.machine.ages();
        let messages = &mut self.machine.messages;
        let Some(message) = ready!(read(messages, sequence)) else { return Poll::Ready(None) };
        let subject = message.subject.to_owned();
        let stored_at = message.time;
        let header_bytes = message.header_bytes;
        let whole = message.whole.to_vec();
        let (mut input_headers, mut payload) = whole.split_at(header_bytes);
        let Some(schedule) = Schedule::stored(input_headers, local) else { return Poll::Ready(None) };
        if let Some(source) = schedule.source
            && let Some(last) = ready!(messages.last_of(source, budget))
            && let Some(sample) = ready!(read(messages, last))
        {
            (input_headers, payload) = sample.parts();
        }
        budget.charge(schedule.steps() + input_headers.len() / 8);
        budget.charge_bytes(whole.len() + 2 * payload.len());
        let next = schedule.next(ages.shifted(sequence, stored_at), after).filter(|_| schedule.repeats());
        let headers = schedule.produce(&subject, input_headers, next);
        Poll::Ready(Some(Output {
            target: schedule.target.to_owned(),
            headers,
            payload: payload.to_vec(),
            next,
        }))
    }
}
