//! Reads what a worker needs for a step: the checkpoint, the signal and the results of children.

use std::ops::Range;
use std::task::{Poll, ready};

use base64::prelude::{BASE64_STANDARD, Engine};
use ringbolt_protocol::headers::{COMPRESSION, ERROR, REASON};
use serde_json::{Value, json};

use super::answers::Refusal;
use super::damage::{Damage, LOST_REASON, read_end};
use super::records::State;
use super::request::Request;
use super::site::{Site, read};
use super::status::{copy_headers, unfinished_state};
use super::step::Step;
use crate::base::task_protocol::{
    CAPABILITY, CHECKPOINT, CHILD_LINKS, DELETED, FINAL, ID, SIGNALS, STATE, SUBMITTED, decode,
};
use crate::base::task_relay::header_text;
use crate::machine::state::Machine;

/// The answer to `resume`. Its large parts are read one at a time.
#[derive(Debug, Default)]
pub struct ResumeRead {
    step: Option<Box<Step>>,
    state: Option<String>,
}

impl ResumeRead {
    pub fn advance(&mut self, request: &Request, site: &mut Site<'_, '_>) -> Poll<Result<String, Refusal>> {
        let id = &request.id;
        let step = match &self.step {
            Some(step) => step,
            None => self.step.insert(Box::new(ready!(Step::of(id, site))?)),
        };
        if step.run != request.run || ready!(site.machine.task_record(id, FINAL)).is_some() {
            return Poll::Ready(Err(Refusal::superseded()));
        }
        if step.has_checkpoint && self.state.is_none() {
            let sequence = ready!(site.machine.task_record(id, CHECKPOINT));
            self.state = Some(ready!(encoded(sequence, site)).ok_or(Damage(CHECKPOINT))?);
        }
        let mut fields = json!({ "step": step.number });
        if let Some(signal) = &step.received {
            let sequence = ready!(site.machine.series_record(id, SIGNALS, signal.slot));
            let data = ready!(encoded(sequence, site)).ok_or(Damage(SIGNALS))?;
            let name = decode(signal.name.as_bytes());
            fields["signal"] = json!({ "name": name, "number": signal.number, "data": data });
        }
        if let Some(kept) = step.kept {
            fields["kept"] = kept.into();
        }
        if let Some(cause) = step.woken {
            fields["woken"] = json!(cause);
        }
        if let Some(state) = self.state.take() {
            fields["state"] = state.into();
        }
        Poll::Ready(Ok(fields.to_string()))
    }
}

/// A record's payload in base64.
fn encoded(sequence: Option<u64>, site: &mut Site<'_, '_>) -> Poll<Option<String>> {
    let payload = ready!(read(&mut site.machine.messages, sequence)).map(|record| record.parts().1);
    site.turn.budget.charge_bytes(8 * payload.map_or(0, <[u8]>::len));
    Poll::Ready(payload.map(|payload| BASE64_STANDARD.encode(payload)))
}

/// The numbers of the links that the latest wait for children has covered, or of all if there was none.
pub fn awaited_links(id: &str, site: &mut Site<'_, '_>) -> Poll<Result<Range<u64>, Damage>> {
    match ready!(Step::of(id, site))?.children {
        Some(links) => Poll::Ready(Ok(links)),
        None => site
            .machine
            .task_series(id, CHILD_LINKS, &mut site.turn.budget)
            .map(|(count, _)| Ok(1..count + 1)),
    }
}

/// Describes a child from its link, which outlasts the child's own records.
pub fn read_child(parent: &str, number: u64, site: &mut Site<'_, '_>) -> Poll<Result<Value, Refusal>> {
    let machine = &mut *site.machine;
    let sequence = ready!(machine.series_record(parent, CHILD_LINKS, number));
    let (block, result) = ready!(read(&mut machine.messages, sequence)).ok_or(Damage(CHILD_LINKS))?.parts();
    let id = &header_text(block, ID).unwrap_or_default().to_owned();
    let mut fields = json!({ "id": decode(id.as_bytes()) });
    copy_headers(&mut fields, block, &[("capability", CAPABILITY), ("reason", REASON), ("error", ERROR)]);
    let end = header_text(block, STATE).and_then(State::parse);
    if header_text(block, DELETED).is_some() {
        fields["deleted"] = true.into();
    } else if end == Some(State::Completed) {
        site.turn.budget.charge_bytes(8 * result.len());
        fields["result"] = BASE64_STANDARD.encode(result).into();
        copy_headers(&mut fields, block, &[("compression", COMPRESSION)]);
    }
    let state = match end {
        Some(state) => state,
        None => ready!(state_without_copy(id, machine)),
    };
    if end.is_none() && state == State::Failed {
        fields["reason"] = LOST_REASON.into();
    }
    fields["state"] = state.name().into();
    Poll::Ready(Ok(fields))
}

/// The state of a child whose link has no end. Two ends leave the link as it is: the cancellation by a client
/// of version 0.3.0, and the loss of the record that names the parent.
fn state_without_copy(id: &str, machine: &mut Machine) -> Poll<State> {
    match ready!(machine.task_record(id, FINAL)) {
        Some(end) => read_end(&mut machine.messages, end).map(|(block, _)| {
            if header_text(block, REASON) == Some(LOST_REASON) { State::Failed } else { State::Canceled }
        }),
        None if ready!(machine.task_record(id, SUBMITTED)).is_none() => Poll::Ready(State::Canceled),
        None => unfinished_state(id, machine),
    }
}
