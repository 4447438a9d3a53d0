//! Reads the status of tasks from their records, one record at a time, so that each may come from the disk.

use std::collections::BTreeSet;
use std::task::{Poll, ready};

use base64::prelude::{BASE64_STANDARD, Engine};
use compact_str::CompactString;
use ringbolt_protocol::headers::{COMPRESSION, DELIVERIES, ERROR, REASON};
use serde_json::{Value, json};

use super::answers::Refusal;
use super::damage::{Damage, read_end, read_record};
use super::inspection::Inspection;
use super::records::{STARTED, State, Submission, job_in};
use super::request::{Request, Verb};
use super::site::{Site, read};
use super::step::{Condition, Step};
use crate::base::budget::Budget;
use crate::base::json::without_empty;
use crate::base::jumps::moved;
use crate::base::task_protocol::{
    ATTEMPT, CAPABILITY, CHILD_LINKS, DEADLINE, ERRORS, FINAL, FIRST_RUN, INPUT, KEY, RUNS, STEP, SUBMITTED,
    WORKER, decode,
};
use crate::base::task_relay::{header_number, header_text};
use crate::base::task_waiting::{Cause, WaitsFor};
use crate::base::time::Time;
use crate::consumer::lanes::parse_deadline;
use crate::machine::state::Machine;
use crate::machine::task_records::SERIES_MAX;

/// Only so many of the latest errors keep their detail in a status.
const DETAILS_MAX: usize = 16;

/// The state of a task that has no final record.
pub fn unfinished_state(id: &str, machine: &Machine) -> Poll<State> {
    machine.task_record(id, FIRST_RUN).map(|run| run.map_or(State::Submitted, |_| State::Working))
}

/// The first intact record that names a task's capability, and the damage of `submitted`. That record expires
/// first if a client has written it.
fn naming_record(id: &str, machine: &mut Machine) -> Poll<(Option<u64>, Option<Damage>)> {
    let mut damage = None;
    for kind in [SUBMITTED, INPUT, FIRST_RUN] {
        let sequence = ready!(machine.task_record(id, kind));
        match ready!(read_record(&mut machine.messages, kind, sequence)) {
            Ok(Some(_)) => return Poll::Ready((sequence, damage)),
            Err(found) if kind == SUBMITTED => damage = Some(found),
            Ok(None) | Err(_) => {}
        }
    }
    Poll::Ready((None, damage))
}

/// What the records say about a task's submission. Its capability is empty if none of them is left.
pub fn submission_of(id: &str, machine: &mut Machine) -> Poll<Submission> {
    let (sequence, damage) = ready!(naming_record(id, machine));
    read(&mut machine.messages, sequence).map(|record| Submission { damage, ..Submission::read(record) })
}

/// Sets each member to the text of its header.
pub fn copy_headers(fields: &mut Value, block: &[u8], members: &[(&str, &str)]) {
    for &(member, name) in members {
        if let Some(text) = header_text(block, name).filter(|text| !text.is_empty()) {
            fields[member] = text.into();
        }
    }
}

/// Why a task does not start.
pub struct Blocked {
    /// The id of the task that has its key, or else of its parent, which has a slot that it needs.
    pub holder: CompactString,
    pub is_for_key: bool,
    pub is_deadlock: bool,
}

/// Finds that out for an id.
pub type FindBlock<'a> = &'a dyn Fn(&str, &mut Budget) -> Option<Blocked>;

/// Whether the answer omits the result, and the attempts with their errors.
fn is_brief(request: &Request) -> bool {
    matches!(request.verb, Verb::List | Verb::Signal) || is_unreadable(request)
}

/// Whether the sender may change the task, but is denied reading it.
fn is_unreadable(request: &Request) -> bool {
    !request.capability.is_empty() && request.denied.covers(&request.capability)
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Submission,
    End,
    Run,
    Step,
    Blocked,
    Children,
    Attempt(u64),
    Error(u64),
    Inspection,
}

#[derive(Debug, Default)]
pub struct StatusRead {
    id: CompactString,
    /// The sequences of the records `submitted` and `final`. The read starts again if they change.
    version: [Option<u64>; 2],
    stage: Stage,
    fields: Value,
    attempt: u64,
    ticket: u64,
    /// The Unix time of the end, or else of the submission.
    changed_at: u64,
    attempts: Vec<Value>,
    starts: BTreeSet<u64>,
    errors: Vec<Value>,
    /// The cause, if the records or the ledger's table show it.
    waits_for: Option<WaitsFor>,
    inspection: Inspection,
}

impl StatusRead {
    pub fn new(id: &str) -> StatusRead {
        StatusRead { id: id.into(), ..StatusRead::default() }
    }

    /// The id of a task that was read, if only its queue can say why it does not run.
    pub fn into_unexplained(self) -> Option<CompactString> {
        (self.waits_for.is_none() && matches!(self.version, [_, None])).then_some(self.id)
    }

    /// Returns `None` if the request selects no such task.
    pub fn advance(
        &mut self,
        request: &Request,
        find_block: FindBlock<'_>,
        site: &mut Site<'_, '_>,
    ) -> Poll<Result<Option<Value>, Refusal>> {
        let submitted = ready!(site.machine.task_record(&self.id, SUBMITTED));
        let end = ready!(site.machine.task_record(&self.id, FINAL));
        if submitted.or(end).is_none() || request.state.is_some_and(|state| state.is_final() != end.is_some())
        {
            return Poll::Ready(Ok(None));
        }
        if self.version != [submitted, end] {
            *self = StatusRead { version: [submitted, end], ..StatusRead::new(&self.id) };
        }
        loop {
            let stage = self.stage;
            self.stage = match stage {
                Stage::Submission if !ready!(self.read_submission(request, site.machine)) => {
                    return Poll::Ready(Ok(None));
                }
                Stage::Submission => Stage::End,
                Stage::End => {
                    ready!(self.read_end(request, site));
                    Stage::Run
                }
                Stage::Run => {
                    ready!(self.read_run(site));
                    Stage::Step
                }
                Stage::Step => {
                    ready!(self.read_step(request, site))?;
                    Stage::Blocked
                }
                Stage::Blocked => {
                    if let Some(blocked) = find_block(&self.id, &mut site.turn.budget) {
                        ready!(self.read_block(&blocked, request, site.machine));
                    }
                    Stage::Children
                }
                Stage::Children => {
                    let (count, _) =
                        ready!(site.machine.task_series(&self.id, CHILD_LINKS, &mut site.turn.budget));
                    if count > 0 {
                        self.fields["children"] = count.into();
                    }
                    Stage::Attempt(1)
                }
                Stage::Attempt(_) if request.wants_last_error => {
                    let (count, _) =
                        ready!(site.machine.task_series(&self.id, ERRORS, &mut site.turn.budget));
                    Stage::Error(count.max(1))
                }
                Stage::Attempt(_) if is_brief(request) => break,
                Stage::Attempt(number) if ready!(self.read_attempt(number, site.machine)) => {
                    Stage::Attempt(number + 1)
                }
                Stage::Attempt(_) => Stage::Error(1),
                Stage::Error(number) if ready!(self.read_error(number, site)) => Stage::Error(number + 1),
                Stage::Error(_) if request.verb == Verb::Inspect => Stage::Inspection,
                Stage::Error(_) => break,
                Stage::Inspection => {
                    ready!(self.inspection.advance(&self.id, self.ticket, &mut self.fields, site));
                    break;
                }
            };
            ready!(site.turn.budget.take(32));
        }
        let is_selected = request.state.is_none_or(|state| self.fields["state"] == state.name())
            && (!request.only_waiting || self.fields.get("waiting").is_some())
            && (!request.skips_waiting || self.fields.get("waiting").is_none())
            && self.changed_at >= request.changed_since
            && (!request.only_asking || self.fields["waiting"]["signal"].is_string());
        Poll::Ready(Ok(is_selected.then(|| self.finish())))
    }

    /// Returns whether the task is of the request's capability, tenant and parent.
    fn read_submission(&mut self, request: &Request, machine: &mut Machine) -> Poll<bool> {
        let (sequence, _) = ready!(naming_record(&self.id, machine));
        let record = ready!(read(&mut machine.messages, sequence));
        let block = record.map_or(&[][..], |record| record.parts().0);
        let Submission { capability, ticket, generation, tenant, parent, named_deadline, .. } =
            Submission::read(record);
        let selectors = [(&request.tenant, &tenant), (&request.parent, &parent)];
        if !request.reaches(&capability)
            || selectors.iter().any(|(wanted, found)| !wanted.is_empty() && wanted != found)
        {
            return Poll::Ready(false);
        }
        self.ticket = ticket;
        self.fields =
            json!({ "id": decode(self.id.as_bytes()), "state": "submitted", "generation": generation });
        copy_headers(&mut self.fields, block, &[("capability", CAPABILITY), ("deadline", DEADLINE)]);
        if let Some(jumped @ 1..) = machine.jumps.as_ref().map(|jumps| jumps.since(sequence.unwrap_or(0)))
            && let Some(deadline) = ringbolt_protocol::headers::find(block, DEADLINE).and_then(parse_deadline)
        {
            self.fields["deadline"] = json!(Time(moved(deadline, jumped, named_deadline)));
        }
        for (member, name) in [("tenant", tenant), ("parent", parent)] {
            if !name.is_empty() {
                self.fields[member] = decode(name.as_bytes()).into();
            }
        }
        if let (Some(record), [Some(_), _]) = (record, self.version) {
            self.fields["submitted"] = json!(Time(record.time));
            self.changed_at = record.time;
        }
        Poll::Ready(true)
    }

    fn read_end(&mut self, request: &Request, site: &mut Site<'_, '_>) -> Poll<()> {
        let [_, Some(end)] = self.version else { return Poll::Ready(()) };
        let time = ready!(site.machine.messages.get(end)).map(|entry| entry.time);
        let (block, result) = ready!(read_end(&mut site.machine.messages, end));
        let state = State::of_end(block);
        self.fields["state"] = state.name().into();
        self.fields["finished"] = json!(time.map(Time));
        self.changed_at = time.unwrap_or(0);
        self.attempt = header_number(block, DELIVERIES).unwrap_or(0);
        copy_headers(&mut self.fields, block, &[("reason", REASON)]);
        if !is_unreadable(request) {
            copy_headers(&mut self.fields, block, &[("error", ERROR)]);
        }
        // With the input and the state, the result would make too large an answer.
        if state == State::Completed && !is_brief(request) && request.verb != Verb::Inspect {
            site.turn.budget.charge_bytes(8 * result.len());
            self.fields["result"] = BASE64_STANDARD.encode(result).into();
            copy_headers(&mut self.fields, block, &[("compression", COMPRESSION)]);
        }
        Poll::Ready(())
    }

    fn read_run(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let (_, last) = ready!(site.machine.task_series(&self.id, RUNS, &mut site.turn.budget));
        if let Some(run) = ready!(read(&mut site.machine.messages, last)) {
            self.attempt = self.attempt.max(header_number(run.parts().0, ATTEMPT).unwrap_or(0));
            copy_headers(&mut self.fields, run.parts().0, &[("worker", WORKER)]);
        }
        if let (Some(_), [_, None]) = (last, self.version) {
            self.fields["state"] = State::Working.name().into();
        }
        Poll::Ready(())
    }

    fn read_step(&mut self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Result<(), Damage>> {
        let is_open = matches!(self.version, [_, None]);
        let step = match ready!(Step::find(&self.id, self.ticket, site)) {
            Ok(Some(step)) => step,
            Err(damage) if is_open && request.verb != Verb::List => return Poll::Ready(Err(damage)),
            Ok(None) | Err(_) => return Poll::Ready(Ok(())),
        };
        match step.running_deadline() {
            Some(deadline) => self.fields["deadline"] = json!(Time(deadline)),
            None => _ = self.fields.as_object_mut().and_then(|fields| fields.remove("deadline")),
        }
        if step.number > 1 {
            self.fields["step"] = step.number.into();
        }
        if step.number > 1 && is_open {
            self.fields["state"] = State::Working.name().into();
        }
        if let Some(condition) = step.waiting.as_ref().filter(|_| is_open) {
            let cause = match condition {
                Condition { signal: Some(_), .. } => Cause::Question,
                Condition { children: true, .. } => Cause::Children,
                _ => Cause::Delay,
            };
            self.waits_for = Some(WaitsFor { until: condition.until, ..cause.into() });
            let has_note = request.verb == Verb::List || !is_brief(request);
            self.fields["waiting"] = condition.describe(step.question(), has_note);
        }
        if !step.signals.is_empty() {
            self.fields["signals"] =
                step.signals.iter().map(|signal| decode(signal.name.as_bytes())).collect();
        }
        Poll::Ready(Ok(()))
    }

    fn read_block(&mut self, blocked: &Blocked, request: &Request, machine: &mut Machine) -> Poll<()> {
        if request.verb == Verb::Signal || is_unreadable(request) {
            return Poll::Ready(());
        }
        let input = if blocked.is_for_key { ready!(machine.task_record(&self.id, INPUT)) } else { None };
        let job = ready!(read(&mut machine.messages, input)).and_then(job_in);
        let key = job.and_then(|(block, _)| header_text(block, KEY)).map(|key| decode(key.as_bytes()));
        self.waits_for = Some(if blocked.is_for_key { Cause::Key } else { Cause::NoSlot }.into());
        let holder = decode(blocked.holder.as_bytes());
        self.fields["blocked"] =
            without_empty(json!({ "key": key, "holder": holder, "deadlock": blocked.is_deadlock }), "");
        Poll::Ready(())
    }

    /// Returns whether the task has a run with this number.
    fn read_attempt(&mut self, number: u64, machine: &mut Machine) -> Poll<bool> {
        let sequence = ready!(machine.series_record(&self.id, RUNS, number));
        if let Some(run) = ready!(read(&mut machine.messages, sequence)) {
            let (block, _) = run.parts();
            let attempt = json!({
                "step": header_number(block, STEP),
                "attempt": header_number(block, ATTEMPT).unwrap_or(0),
                "worker": header_text(block, WORKER).map(|name| format!("{name:.256}")),
                "time": Time(run.time),
            });
            // A new session repeats the starts that were not confirmed.
            let started = header_number(block, STARTED);
            if started.is_none_or(|time| self.starts.insert(time)) {
                self.attempts.push(without_empty(attempt, "attempt"));
            }
        }
        Poll::Ready(sequence.is_some() && number < SERIES_MAX)
    }

    /// Returns whether the task has an error with this number.
    fn read_error(&mut self, number: u64, site: &mut Site<'_, '_>) -> Poll<bool> {
        const RECORD_BYTES_MAX: usize = 64 << 10;
        let sequence = ready!(site.machine.series_record(&self.id, ERRORS, number));
        let record = ready!(read(&mut site.machine.messages, sequence));
        let text = record
            .map(|record| record.parts().1)
            .filter(|text| text.len() <= RECORD_BYTES_MAX)
            .unwrap_or_default();
        site.turn.budget.charge(crate::base::json::steps(text.len()));
        // A new session repeats the errors that were not confirmed.
        let is_new = |error: &Value| {
            let is_same =
                |other: &Value| other["time"] == error["time"] && other["attempt"] == error["attempt"];
            error.is_object() && !self.errors.iter().any(is_same)
        };
        let error = serde_json::from_slice(text).ok().filter(is_new);
        self.errors.extend(error);
        if let Some(older) = self.errors.iter_mut().nth_back(DETAILS_MAX).and_then(Value::as_object_mut) {
            older.remove("detail");
        }
        Poll::Ready(sequence.is_some() && number < SERIES_MAX)
    }

    fn finish(&mut self) -> Value {
        let mut fields = self.fields.take();
        fields["attempt"] = self.attempt.into();
        if let Some(waits_for) = self.waits_for {
            fields["waits_for"] = waits_for.describe();
        }
        if !self.attempts.is_empty() {
            fields["attempts"] = std::mem::take(&mut self.attempts).into();
        }
        if !self.errors.is_empty() {
            fields["errors"] = std::mem::take(&mut self.errors).into();
        }
        fields
    }
}
