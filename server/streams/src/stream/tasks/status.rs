//! Reads the status of tasks from their records, one record at a time, so that each may come from the disk.

use std::ops::Range;
use std::task::{Poll, ready};

use base64::prelude::{BASE64_STANDARD, Engine};
use compact_str::CompactString;
use ringbolt_protocol::headers::{COMPRESSION, DELIVERIES, ERROR, REASON};
use serde_json::{Value, json};

use super::answers::{Refusal, send_json};
use super::records::State;
use super::request::{Request, Verb};
use super::site::{Site, read};
use crate::base::error::LOST;
use crate::base::filter::Filter;
use crate::base::task_protocol::{
    ATTEMPT, CAPABILITY, DEADLINE, ERRORS, FINAL, GENERATION, INPUT, RUNS, SUBMITTED, WORKER, decode,
    split_record,
};
use crate::base::task_relay::{header_number, header_text};
use crate::base::time::Time;
use crate::machine::state::Machine;
use crate::machine::task_records::SERIES_MAX;

/// Only so many of the latest errors keep their detail in a status.
const DETAILS_MAX: usize = 16;
/// A page of a list ends after so many tasks were examined, or at this size.
const EXAMINED_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 512 << 10;

/// The state of a task that has no final record.
pub fn unfinished_state(id: &str, machine: &Machine) -> Poll<State> {
    machine.task_record(id, "working.1").map(|run| run.map_or(State::Submitted, |_| State::Working))
}

/// The record that names a task's capability. `submitted` expires first if a client has written it.
pub fn naming_record(id: &str, machine: &Machine) -> Poll<Option<u64>> {
    for kind in [SUBMITTED, INPUT, "working.1"] {
        if let Some(sequence) = ready!(machine.task_record(id, kind)) {
            return Poll::Ready(Some(sequence));
        }
    }
    Poll::Ready(None)
}

#[derive(Clone, Copy, Debug, Default)]
enum Stage {
    #[default]
    Submission,
    End,
    Run,
    Error(u64),
}

#[derive(Debug, Default)]
struct StatusRead {
    id: CompactString,
    /// The sequences of the records `submitted` and `final`. The read starts again if they change.
    version: [Option<u64>; 2],
    stage: Stage,
    fields: Value,
    attempt: u64,
    errors: Vec<Value>,
}

impl StatusRead {
    fn new(id: &str) -> StatusRead {
        StatusRead { id: id.into(), ..StatusRead::default() }
    }

    /// Returns `None` if the request selects no such task.
    fn advance(
        &mut self,
        request: &Request,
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
                    ready!(self.read_end(request, site))?;
                    Stage::Run
                }
                Stage::Run => {
                    ready!(self.read_run(site));
                    Stage::Error(1)
                }
                Stage::Error(number)
                    if request.verb != Verb::List && ready!(self.read_error(number, site)) =>
                {
                    Stage::Error(number + 1)
                }
                Stage::Error(_) => break,
            };
            ready!(site.turn.budget.take(32));
        }
        let is_selected = request.state.is_none_or(|state| self.fields["state"] == state.name());
        Poll::Ready(Ok(is_selected.then(|| self.finish())))
    }

    fn copy(&mut self, block: &[u8], members: &[(&str, &str)]) {
        for &(member, name) in members {
            if let Some(text) = header_text(block, name).filter(|text| !text.is_empty()) {
                self.fields[member] = text.into();
            }
        }
    }

    /// Returns whether the task is of the request's capability.
    fn read_submission(&mut self, request: &Request, machine: &mut Machine) -> Poll<bool> {
        let sequence = ready!(naming_record(&self.id, machine));
        let record = ready!(read(&mut machine.messages, sequence));
        let block = record.map_or(&[][..], |record| record.parts().0);
        let is_other = header_text(block, CAPABILITY) != Some(&request.capability);
        if is_other && !request.capability.is_empty() {
            return Poll::Ready(false);
        }
        let generation = header_number(block, GENERATION).unwrap_or(1);
        self.fields =
            json!({ "id": decode(self.id.as_bytes()), "state": "submitted", "generation": generation });
        self.copy(block, &[("capability", CAPABILITY), ("deadline", DEADLINE)]);
        if let (Some(record), [Some(_), _]) = (record, self.version) {
            self.fields["submitted"] = json!(Time(record.time));
        }
        Poll::Ready(true)
    }

    fn read_end(&mut self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Result<(), Refusal>> {
        let [_, end @ Some(_)] = self.version else { return Poll::Ready(Ok(())) };
        let record = ready!(read(&mut site.machine.messages, end)).ok_or(LOST)?;
        let (block, result) = record.parts();
        let state = State::of_end(block);
        self.fields["state"] = state.name().into();
        self.fields["finished"] = json!(Time(record.time));
        self.attempt = header_number(block, DELIVERIES).unwrap_or(0);
        self.copy(block, &[("reason", REASON), ("error", ERROR)]);
        if state == State::Completed && request.verb != Verb::List {
            site.turn.budget.charge_bytes(8 * result.len());
            self.fields["result"] = BASE64_STANDARD.encode(result).into();
            self.copy(block, &[("compression", COMPRESSION)]);
        }
        Poll::Ready(Ok(()))
    }

    fn read_run(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let (_, last) = ready!(site.machine.task_series(&self.id, RUNS, &mut site.turn.budget));
        if let Some(run) = ready!(read(&mut site.machine.messages, last)) {
            self.attempt = self.attempt.max(header_number(run.parts().0, ATTEMPT).unwrap_or(0));
            self.copy(run.parts().0, &[("worker", WORKER)]);
            if let [_, None] = self.version {
                self.fields["state"] = State::Working.name().into();
            }
        }
        Poll::Ready(())
    }

    /// Returns whether the task has an error with this number.
    fn read_error(&mut self, number: u64, site: &mut Site<'_, '_>) -> Poll<bool> {
        const RECORD_BYTES_MAX: usize = 64 << 10;
        let sequence = ready!(site.machine.task_record(&self.id, &format!("{ERRORS}{number}")));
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
        if !self.errors.is_empty() {
            fields["errors"] = std::mem::take(&mut self.errors).into();
        }
        fields
    }
}

/// A request that is answered with one status or a page of them.
#[derive(Debug)]
pub struct Reading {
    pub request: Box<Request>,
    /// The proposal number of the last command that the answer must reflect.
    pub after_command: u64,
    current: Option<StatusRead>,
    /// For a list: the sequences that are left, and a submission among them whose id is not read yet.
    range: Range<u64>,
    found: Option<u64>,
    examined: usize,
    page: Vec<String>,
    page_bytes: usize,
}

impl Reading {
    pub fn new(request: Box<Request>, after_command: u64) -> Reading {
        let range = 0..request.cursor.unwrap_or(u64::MAX);
        Reading {
            request,
            after_command,
            current: None,
            range,
            found: None,
            examined: 0,
            page: Vec::new(),
            page_bytes: 0,
        }
    }

    /// Continues until the request is answered.
    pub fn advance(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        let answer = if self.request.verb == Verb::List {
            Ok(ready!(self.list(site)))
        } else {
            let id = &self.request.id;
            let status =
                ready!(self.current.get_or_insert_with(|| StatusRead::new(id)).advance(&self.request, site));
            status.and_then(|status| Ok(status.ok_or_else(|| Refusal::no_task(id))?.to_string()))
        };
        let to = self.request.reply.within(&site.machine.birth.account);
        match answer {
            Ok(text) => send_json(to, &text, self.request.existed, site.turn),
            Err(refusal) => refusal.send(to, site.turn),
        }
        Poll::Ready(())
    }

    fn list(&mut self, site: &mut Site<'_, '_>) -> Poll<String> {
        let filter = Filter::new(["$TASK.state.*.submitted"]);
        let bytes_max = PAGE_BYTES_MAX.min(site.turn.host.payload_bytes_max() / 2);
        self.range.end = self.range.end.min(site.machine.end());
        while self.page.len() < self.request.limit
            && self.examined < EXAMINED_MAX
            && self.page_bytes < bytes_max
        {
            if let Some(current) = &mut self.current {
                if let Ok(Some(status)) = ready!(current.advance(&self.request, site)) {
                    let text = status.to_string();
                    self.page_bytes += text.len();
                    self.page.push(text);
                }
                self.current = None;
                self.examined += 1;
            } else if let Some(sequence) = self.found {
                let messages = &site.machine.messages;
                let record =
                    ready!(messages.get(sequence)).and_then(|entry| split_record(messages.subject(entry)));
                self.current = record.map(|(id, _)| StatusRead::new(id));
                self.found = None;
            } else {
                self.found =
                    ready!(site.machine.messages.next_back(&filter, &mut self.range, &mut site.turn.budget));
                if self.found.is_none() {
                    return Poll::Ready(format!(r#"{{"tasks":[{}]}}"#, self.page.join(",")));
                }
            }
            ready!(site.turn.budget.take(8));
        }
        Poll::Ready(format!(r#"{{"tasks":[{}],"cursor":"{}"}}"#, self.page.join(","), self.range.end))
    }
}
