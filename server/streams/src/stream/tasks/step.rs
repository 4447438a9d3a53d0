//! The record `step`: what a task waits for, what has woken it, and which signals it has not taken yet. A
//! *step* is the part of a task between two suspensions. A plain task has no such record.
//!
//! These types are stored as JSON. Times are Unix times in nanoseconds, and names are percent-encoded.

use std::collections::VecDeque;
use std::ops::Range;
use std::task::{Poll, ready};

use compact_str::{CompactString, format_compact};
use ringbolt_protocol::headers::{self, COMPRESSION};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

use super::answers::{Asking, Refusal};
use super::clock_lag::{EarlyDeadline, LaterClock};
use super::damage::{Damage, Found, read_record, read_record_in_order};
use super::records::{Block, Submission, fields, has_prefix};
use super::request::{start_time, token, wrong};
use super::site::Site;
use crate::base::json::{self, without_empty};
use crate::base::jumps::moved;
use crate::base::scheduler::earliest;
use crate::base::task_protocol::{
    CHECKPOINT, CHILDREN, CURRENT_STEP, DEADLINE, DELAY, HOLDS_KEY, NOTE, RESUME, RUN, SIGNAL, START, STEP,
    SUBMITTED, SUSPEND, TICKET, WAITING, decode,
};
use crate::base::task_relay::hash_of_id;
use crate::base::task_run::Run;
use crate::base::time::Time;
use crate::consumer::lanes::parse_deadline;
use crate::machine::task_records::SERIES_MAX;

/// The signals that a task has not taken. With the one that it has received, they fit into one series.
pub const SIGNALS_MAX: usize = 100;
/// The data of so many taken signals stays, for `inspect`. It has its slots in the same series.
const TAKEN_MAX: usize = 24;
const _: () = assert!(SIGNALS_MAX + TAKEN_MAX + 2 < SERIES_MAX as usize);
/// A repeated signal is recognised among this many.
const SIGNAL_IDS_MAX: usize = 256;
const NOTE_BYTES_MAX: usize = 2048;
const RECORD_BYTES_MAX: usize = 64 << 10;
const ANY_SIGNAL: &str = "*";
const DEFAULT_SIGNAL: &str = "signal";

/// What a task waits for. The first of these events wakes it.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Condition {
    pub signal: Option<CompactString>,
    pub children: bool,
    pub until: Option<u64>,
    /// The caller has named this time, which a jump of the clock does not move.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub named: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub later_clock: Option<LaterClock>,
    pub note: String,
    /// The wait is a question, which no signal ends but the answer with its token. Version 0.6.0 stores no
    /// such mark, so its waits take any signal of their name.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_token: bool,
    /// The length of a wait for a signal, which begins anew if its task is retried after it has run out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<u64>,
    /// The time of the suspension. A delay has none, and version 0.5.0 stores none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Cause {
    Signal,
    Children,
    Time,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Signal {
    pub name: CompactString,
    /// Counts the task's signals from 1.
    pub number: u64,
    /// The number of the record with its data. Slots are used again.
    pub slot: u64,
}

/// A signal that has started this step.
#[derive(Debug, Serialize, Deserialize)]
pub struct Taken {
    pub signal: Signal,
    pub step: u32,
}

/// The children that a retried parent has yet to retry.
#[derive(Debug, Serialize, Deserialize)]
pub struct Revival {
    /// The sequence of the parent's final record. The children that were canceled after it are retried.
    pub end: u64,
    /// So are those that have failed among these links, which the parent waits for.
    pub awaited: Range<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The ticket in the record `submitted`. With another, this record is left from an earlier task.
    pub submission: u64,
    /// The step that runs, or that runs next, and the ticket and deadline of its job.
    pub number: u32,
    pub ticket: u64,
    pub deadline: Option<u64>,
    pub has_fixed_deadline: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    named_deadline: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub early_deadline: Option<EarlyDeadline>,
    /// The deadline was extended for a held key, so the queued job may name an earlier one.
    pub is_extended: bool,
    pub has_checkpoint: bool,
    /// The latest run that has read or written the checkpoint.
    pub run: Option<Run>,
    /// The last run that a suspension has named. The output of its step ends with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub winner: Option<Run>,
    /// The hash of the key that the task has kept through a suspension.
    pub key: Option<u64>,
    pub waiting: Option<Condition>,
    pub woken: Option<Cause>,
    pub received: Option<Signal>,
    /// The number of the signal that has just come with the token of the wait.
    #[serde(skip)]
    answer: Option<u64>,
    /// The signals that are not taken, oldest first.
    pub signals: Vec<Signal>,
    /// The latest that are, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taken: Vec<Taken>,
    /// The chunks of this step's output that its checkpoint covers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept: Option<u64>,
    signal_count: u64,
    /// The hashes of the latest signals' ids.
    signal_ids: VecDeque<u64>,
    /// The numbers of the links that the latest wait for children has covered.
    pub children: Option<Range<u64>>,
    /// That wait has ended with the children, so the next one covers only later links.
    has_joined: bool,
    /// The handler has saved a checkpoint in this step, which that wait has preceded.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_past_children: bool,
    /// The wait for a signal that has ended with that signal or its timeout, until a checkpoint replaces the
    /// state of that time.
    answered: Option<Condition>,
    pub revival: Option<Revival>,
    /// The hashes of the children whose failure has ended the generation before. 0 stands for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    causes: Vec<u64>,
}

impl Condition {
    /// Reads the headers of a suspension.
    pub fn read(block: &[u8], unix: u64) -> Result<Condition, Refusal> {
        let mut condition = Condition { since: Some(unix), ..Condition::default() };
        for field in fields(block) {
            let (name, value) =
                field.ok_or_else(|| Refusal::invalid("a header is not `Name: value` in UTF-8"))?;
            match name {
                SUSPEND | CHILDREN if value != "true" => return Err(wrong(name, "true", value)),
                SUSPEND | RUN => {}
                CHILDREN => condition.children = true,
                SIGNAL if condition.signal.is_some() => {
                    return Err(Refusal::invalid(format!("the header {name} is repeated")));
                }
                SIGNAL if value == ANY_SIGNAL => condition.signal = Some(value.into()),
                SIGNAL => condition.signal = Some(token(name, value)?.into()),
                DELAY | START => {
                    let time = Some(start_time(name, value, unix)?);
                    condition.until = earliest([condition.until, time]);
                    condition.named = earliest([condition.named, time.filter(|_| name == START)]);
                }
                NOTE if value.len() <= NOTE_BYTES_MAX => value.clone_into(&mut condition.note),
                NOTE => return Err(wrong(name, &format!("at most {NOTE_BYTES_MAX} bytes"), value)),
                _ if name == COMPRESSION || has_prefix(name, "Task-") => {
                    return Err(Refusal::invalid(format!("it takes no header {name:.64}")));
                }
                _ => {}
            }
        }
        if condition.signal.is_none() && condition.until.is_none() && !condition.children {
            return Err(Refusal::invalid(format!("it needs {SIGNAL}, {CHILDREN}, {DELAY} or {START}")));
        }
        condition.timeout = condition.signal.as_ref().and(condition.until).map(|it| it.saturating_sub(unix));
        condition.needs_token = condition.signal.is_some() && !condition.note.is_empty();
        Ok(condition)
    }

    fn awaits(&self, name: &str) -> bool {
        self.signal.as_ref().is_some_and(|awaited| awaited == ANY_SIGNAL || awaited == name)
    }

    /// The member `waiting` of a status.
    pub fn describe(&self, question: Option<CompactString>, with_note: bool) -> Value {
        let fields = json!({
            "signal": self.signal.as_ref().map(|name| decode(name.as_bytes())),
            "question": question,
            "children": self.children,
            "since": self.since.map(Time),
            "until": self.until.map(Time),
            "note": with_note.then(|| decode(self.note.as_bytes())),
        });
        without_empty(fields, "")
    }
}

impl Step {
    /// The stored step of the submission with this ticket.
    pub fn find(id: &str, ticket: u64, site: &mut Site<'_, '_>) -> Poll<Found<Step>> {
        let sequence = ready!(site.machine.task_record(id, CURRENT_STEP));
        let record = ready!(read_record_in_order(&mut site.machine.messages, CURRENT_STEP, sequence))?;
        let text = record.map(|record| record.parts().1).filter(|text| text.len() <= RECORD_BYTES_MAX);
        let step = text.and_then(|text| {
            site.turn.budget.charge(json::steps(text.len()));
            serde_json::from_slice::<Step>(text).ok()
        });
        // The ledger has adopted the job of a later step, because the original submission is gone.
        if step.as_ref().is_some_and(|step| step.submission != ticket && step.ticket == ticket && ticket != 0)
        {
            return Poll::Ready(Err(Damage(SUBMITTED)));
        }
        let step = step.filter(|step| step.submission == ticket);
        Poll::Ready(Ok(step.map(|step| step.after_jumps(sequence, site))))
    }

    /// Adds the jumps of the clock to the ends of the durations in the record with this sequence.
    fn after_jumps(mut self, sequence: Option<u64>, site: &Site<'_, '_>) -> Step {
        let nanos = site.machine.jumped_since(sequence.unwrap_or(0));
        let early = self.early_deadline.iter_mut().flat_map(|it| [&mut it.due, &mut it.later_clock.until]);
        for end in self.deadline.iter_mut().chain(early) {
            *end = moved(*end, nanos, self.named_deadline);
        }
        if let Some(Condition { until, named, later_clock, .. }) = &mut self.waiting {
            for end in until.iter_mut().chain(later_clock.iter_mut().map(|later| &mut later.until)) {
                *end = moved(*end, nanos, *named);
            }
        }
        self
    }

    /// Like [`Step::find`], for a task that may have run. A checkpoint is always stored with a step, and so
    /// shows a damaged step that an administrator has deleted, or that a backup has left out.
    pub fn kept(id: &str, submission: &Submission, site: &mut Site<'_, '_>) -> Poll<Found<Step>> {
        let step = ready!(Step::find(id, submission.ticket, site))?;
        if step.is_none()
            && let Some(sequence) = ready!(site.machine.task_record(id, CHECKPOINT))
            && let Some(checkpoint) = ready!(site.machine.messages.get(sequence))
        {
            let is_inherited = submission.generation > 1 && checkpoint.time > submission.origin;
            if is_inherited || ready!(site.machine.task_record(id, SUBMITTED)) < Some(sequence) {
                return Poll::Ready(Err(Damage(CURRENT_STEP)));
            }
        }
        Poll::Ready(Ok(step))
    }

    /// A task's current step, whether it has a record or not.
    pub fn of(id: &str, site: &mut Site<'_, '_>) -> Poll<Result<Step, Damage>> {
        let sequence = ready!(site.machine.task_record(id, SUBMITTED));
        let record = ready!(read_record(&mut site.machine.messages, SUBMITTED, sequence))?;
        let submission = Submission::read(record);
        let deadline = record.and_then(|record| parse_deadline(headers::find(record.parts().0, DEADLINE)?));
        let stored = ready!(Step::kept(id, &submission, site))?;
        let first = || Step::default().continued_by(&submission, deadline).after_jumps(sequence, site);
        Poll::Ready(Ok(stored.unwrap_or_else(first)))
    }

    /// Prepares the retry of a task whose final record has this sequence and these `causes`. A task that has
    /// rejected its signal or the lack of one asks again. A parent with this many `links` waits again for the
    /// children that are retried with it, unless it has dealt with their failures: a checkpoint or a later
    /// child may stand for doing their work another way.
    pub fn reopen(&mut self, (end, causes): (u64, Vec<u64>), is_rejected: bool, links: u64, unix: u64) {
        let has_later_child = self.children.as_ref().is_some_and(|awaited| links >= awaited.end);
        let has_moved_on = self.is_past_children || has_later_child;
        if let Some(condition) = self.answered.take_if(|_| is_rejected) {
            let timeout = condition.timeout.filter(|&nanos| nanos > 0);
            let until = timeout.map(|nanos| unix.saturating_add(nanos));
            self.waiting = Some(Condition { until, named: None, later_clock: None, ..condition });
            self.woken = None;
            self.received = None;
        } else if self.woken.take_if(|cause| *cause == Cause::Children && !has_moved_on).is_some() {
            self.waiting = Some(Condition { children: true, ..Condition::default() });
        }
        if let Some(condition) = self.waiting.as_mut().filter(|_| self.number > 1) {
            condition.since = Some(unix);
        }
        let awaits_children = self.waiting.as_ref().is_some_and(|condition| condition.children);
        let awaited = self.children.clone().filter(|_| awaits_children).unwrap_or_default();
        // A revival that was interrupted still owes its retries.
        if self.revival.is_none() || !causes.is_empty() {
            self.causes = causes;
        }
        let end = self.revival.take().map_or(end, |unfinished| unfinished.end);
        self.revival = (links > 0).then_some(Revival { end, awaited });
    }

    /// Whether the retry of this task repeats a child that has failed. The task may have done that work
    /// another way, unless it has named that child as a cause of its failure.
    pub fn repeats(&self, id: &str) -> bool {
        self.causes.contains(&0) || self.causes.contains(&hash_of_id(id))
    }

    pub fn on_checkpoint(&mut self, kept: u64) {
        self.kept = (kept > 0).then_some(kept);
        self.has_checkpoint = true;
        self.answered = None;
        self.is_past_children = self.woken == Some(Cause::Children);
    }

    /// The step with which a generation begins.
    pub fn continued_by(self, submission: &Submission, deadline: Option<u64>) -> Step {
        Step {
            submission: submission.ticket,
            number: self.number.max(1),
            ticket: submission.ticket,
            deadline,
            has_fixed_deadline: submission.has_fixed_deadline,
            named_deadline: submission.named_deadline,
            early_deadline: None,
            is_extended: false,
            run: None,
            // Later tasks of the key must not overtake a question.
            key: self.key.filter(|_| self.awaited_signal().is_some()),
            ..self
        }
    }

    /// The headers and the payload of the record.
    pub fn record(&self) -> (Vec<u8>, Vec<u8>) {
        let block = Block::new(0).number(STEP, self.number.into()).flag(WAITING, self.waiting.is_some());
        (block.run(self.winner).finish(), serde_json::to_vec(self).expect("a step is plain data"))
    }

    /// The headers of this step's job, from those of the task's first.
    pub fn job_headers(&self, first: &[u8]) -> Vec<u8> {
        let is_replaced = |name: &str| matches!(name, TICKET | STEP | RESUME | HOLDS_KEY | headers::DEADLINE);
        let mut block = Block::new(first.len())
            .copy(first, |name| !is_replaced(name) && !has_prefix(name, "Nats-"))
            .number(TICKET, self.ticket)
            .number_above(STEP, self.number.into(), 1)
            .flag(RESUME, self.has_checkpoint)
            .flag(HOLDS_KEY, self.key.is_some());
        if let Some(deadline) = self.deadline {
            block = block.time(headers::DEADLINE, deadline);
        }
        block.finish()
    }

    /// The deadline that applies now. A default deadline does not run while the task waits.
    pub fn running_deadline(&self) -> Option<u64> {
        self.deadline.filter(|_| self.has_fixed_deadline || self.waiting.is_none())
    }

    pub fn awaited_signal(&self) -> Option<&str> {
        self.waiting.as_ref()?.signal.as_deref()
    }

    /// The token of the wait for a signal. The step's number alone would fit a retry, or a later task with
    /// this id, so a hash of the ticket follows.
    pub fn question(&self) -> Option<CompactString> {
        let hash = XxHash3_64::oneshot(&self.ticket.to_le_bytes()) as u32;
        self.awaited_signal().map(|_| format_compact!("{}-{hash:08x}", self.number))
    }

    pub fn asking(&self) -> Option<Asking<'_>> {
        let Condition { signal, note, .. } = self.waiting.as_ref()?;
        Some(Asking { signal: signal.as_ref()?, question: self.question(), step: self.number, note })
    }

    /// Begins the next step, which waits. The task has `links` children by now.
    pub fn suspend(&mut self, condition: Condition, ticket: u64, links: u64) {
        if condition.children {
            let covered = self.children.take().unwrap_or(1..1);
            let first = if std::mem::take(&mut self.has_joined) { covered.end } else { covered.start };
            self.children = Some(first..links + 1);
        }
        self.number = self.number.saturating_add(1);
        self.ticket = ticket;
        self.is_extended = false;
        self.woken = None;
        self.on_checkpoint(0);
        self.run = None;
        self.waiting = Some(condition);
        self.received = None;
    }

    /// Moves the end of the wait if the clock has caught up. See [`LaterClock::postpone`].
    pub fn follow_clock(&mut self, unix: u64, behind: u64) {
        let Some(Condition { until: Some(until), later_clock: Some(later), .. }) = &mut self.waiting else {
            return;
        };
        // In a dispute, the later clock may be the wrong one, so it must not make the task expire.
        let would_expire = self.has_fixed_deadline && self.deadline <= Some(later.until);
        if later.has_stepped || !would_expire {
            *until = later.postpone(*until, unix, behind);
        }
    }

    /// Ends the wait if its condition holds, and gives the step this `lifetime`. Returns whether it did.
    pub fn wake(&mut self, has_open_children: bool, unix: u64, lifetime: u64) -> bool {
        let Some(condition) = &mut self.waiting else { return false };
        let awaited = match self.answer.take() {
            Some(number) => self.signals.iter().position(|signal| signal.number == number),
            None if condition.needs_token => None,
            None => self.signals.iter().position(|signal| condition.awaits(&signal.name)),
        };
        let cause = match awaited {
            Some(_) => Cause::Signal,
            None if condition.children && !has_open_children => Cause::Children,
            None if condition.until.is_some_and(|until| until <= unix) => Cause::Time,
            None => return false,
        };
        self.received = awaited.map(|index| self.signals.remove(index));
        self.taken.extend(self.received.clone().map(|signal| Taken { signal, step: self.number }));
        self.taken.drain(..self.taken.len().saturating_sub(TAKEN_MAX));
        self.has_joined |= cause == Cause::Children;
        // The end of a delay begins the first step, which no suspension precedes.
        self.woken = (self.number > 1).then_some(cause);
        self.answered = self.waiting.take().filter(|it| it.signal.is_some() && cause != Cause::Children);
        if !self.has_fixed_deadline {
            self.deadline = Some(unix.saturating_add(lifetime));
        }
        true
    }

    pub fn has_had_signal(&self, id: Option<u64>) -> bool {
        id.is_some_and(|id| self.signal_ids.contains(&id))
    }

    /// Adds a signal, and returns its slot. That is the lowest free one, so the series has no gaps. A signal
    /// with the token of a `question` is an answer, and the next [`Step::wake`] takes it.
    pub fn add_signal(
        &mut self,
        name: Option<&str>,
        id: Option<u64>,
        question: Option<&str>,
    ) -> Result<u64, Refusal> {
        let name = self.admit_signal(name, question)?;
        let stored = self.signals.iter().chain(&self.received).chain(self.taken.iter().map(|it| &it.signal));
        let slots = stored.fold(1_u128, |slots, signal| slots | 1 << (signal.slot % 128));
        let slot = slots.trailing_ones().into();
        self.signal_count = self.signal_count.saturating_add(1);
        self.signals.push(Signal { name, number: self.signal_count, slot });
        self.answer = question.map(|_| self.signal_count);
        self.signal_ids.extend(id);
        if self.signal_ids.len() > SIGNAL_IDS_MAX {
            self.signal_ids.pop_front();
        }
        Ok(slot)
    }

    /// Returns the name of a signal, unless it is an answer to another wait, or a question would need one.
    fn admit_signal(&self, name: Option<&str>, question: Option<&str>) -> Result<CompactString, Refusal> {
        let Some(question) = question else {
            let name = name.unwrap_or(DEFAULT_SIGNAL);
            if self.waiting.as_ref().is_some_and(|it| it.needs_token && it.awaits(name)) {
                let advice = "use `answer` with the question's token instead of a signal";
                return Err(Refusal::new(412, format!("the task asks a question: {advice}")));
            }
            return Ok(name.into());
        };
        if self.question().as_deref() != Some(question) {
            let why = "it was answered, its time has run out, or the token is wrong";
            return Err(Refusal::new(412, format!("the task does not ask {question}: {why}")));
        }
        match (name, self.awaited_signal().filter(|&awaited| awaited != ANY_SIGNAL)) {
            (Some(name), Some(awaited)) if name != awaited => {
                Err(Refusal::invalid(format!("this question waits for the signal {awaited}")))
            }
            (name, awaited) => Ok(name.or(awaited).unwrap_or(DEFAULT_SIGNAL).into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An answer that is on its way during an upgrade must still fit its question.
    #[test]
    fn the_members_that_version_0_5_0_stores_stay_readable() {
        let stored = concat!(
            r#"{"number":3,"ticket":7,"kept":2,"#,
            r#""taken":[{"signal":{"name":"a","number":1,"slot":1},"step":2}],"#,
            r#""waiting":{"signal":"a","children":false,"until":9,"note":"","timeout":5}}"#,
        );
        let mut step: Step = serde_json::from_str(stored).expect("it is readable");
        assert_eq!((step.kept, step.taken[0].step), (Some(2), 2));
        assert_eq!(step.waiting.as_ref().and_then(|condition| condition.timeout), Some(5));
        assert_eq!(step.question().as_deref(), Some("3-d6b596af"));
        assert_eq!(step.add_signal(Some("a"), None, None).ok(), Some(2));
    }

    #[test]
    fn a_stored_wait_keeps_the_rule_of_the_version_that_has_stored_it() {
        for (mark, takes_signals) in [("", true), (r#","needs_token":true"#, false)] {
            let stored = format!(r#"{{"waiting":{{"signal":"a","children":false,"note":"Pay%3F"{mark}}}}}"#);
            let mut step: Step = serde_json::from_str(&stored).expect("it is readable");
            assert_eq!(step.add_signal(Some("a"), None, None).is_ok(), takes_signals);
            assert_eq!(step.wake(false, 0, 0), takes_signals);
        }
    }
}
