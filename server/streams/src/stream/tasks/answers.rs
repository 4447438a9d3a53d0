//! The answers to the requests of tasks.

use std::borrow::Cow;

use compact_str::CompactString;
use ringbolt_protocol::headers::{DELIVERIES, ERROR, PRIORITY, REASON};

use super::damage::Damage;
use super::records::{Block, State, Submission, is_passed_on};
use crate::base::codes;
use crate::base::error::Error;
use crate::base::task_protocol::{
    CAPABILITY, EXISTED, ID, NOTE, QUESTION, SIGNAL, STATE, STEP, decode, refusal,
};
use crate::context::content::{Content, Response, Status};
use crate::context::host::Outgoing;
use crate::context::reply::Destination;
use crate::context::turn::Turn;

#[derive(Clone, Debug)]
pub struct Refusal {
    status: u16,
    /// JetStream's `err_code`, or 0.
    error: u16,
    description: Cow<'static, str>,
    /// The request's task cannot continue.
    pub(super) damage: Option<Damage>,
}

impl Refusal {
    pub fn new(status: u16, description: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal { status, error: 0, description: description.into(), damage: None }
    }

    pub fn invalid(description: impl Into<Cow<'static, str>>) -> Refusal {
        Refusal::new(400, description)
    }

    pub fn no_task(id: &str) -> Refusal {
        Refusal::new(404, format!("there is no task {:?}", decode(id.as_bytes())))
    }

    /// Like [`Refusal::no_task`], unless damage hides whether the task is of the request's capability.
    pub(super) fn unselected(id: &str, found: &Submission) -> Refusal {
        found
            .damage
            .filter(|_| found.capability.is_empty())
            .map_or_else(|| Refusal::no_task(id), Refusal::from)
    }

    /// Tells a worker that its job is no longer its own.
    pub fn superseded() -> Refusal {
        Refusal::new(410, "this run of the task is over")
    }

    /// Whether the task's own records rule the request out, so that waiting does not help.
    pub(super) fn is_final(&self) -> bool {
        matches!(self.status, 404 | 412)
    }

    pub fn status(&self) -> u16 {
        self.status
    }

    pub fn description(&self) -> &str {
        &self.description
    }

    pub fn send(&self, to: Destination<'_>, turn: &mut Turn<'_>) {
        let &Refusal { status, error, ref description, .. } = self;
        let (whole, header_bytes) = refusal(status, error, description);
        let response = Response { status, error, description, ..Response::default() };
        turn.budget.charge(32);
        turn.send(
            to,
            Outgoing { header_bytes, whole: &whole, ..Outgoing::default() },
            Content::Response(response),
        );
    }
}

impl From<Damage> for Refusal {
    fn from(damage: Damage) -> Refusal {
        Refusal { damage: Some(damage), ..Refusal::new(412, damage.to_string()) }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        let status = match error.err_code {
            codes::NO_LEADER | codes::NO_STREAM => 503,
            codes::TOO_MANY_REQUESTS => 429,
            codes::MESSAGE_TOO_LARGE => 400,
            _ => 507,
        };
        Refusal { status, error: error.err_code, description: error.description, damage: None }
    }
}

pub fn send(to: Destination<'_>, block: Block, existed: bool, payload: &[u8], turn: &mut Turn<'_>) {
    let mut whole = if existed { block.text(EXISTED, "true") } else { block }.finish();
    let header_bytes = whole.len();
    whole.extend_from_slice(payload);
    let message = Outgoing { header_bytes, whole: &whole, ..Outgoing::default() };
    turn.send(to, message, Content::Response(Response::default()));
}

pub fn send_state(to: Destination<'_>, id: &str, state: State, existed: bool, turn: &mut Turn<'_>) {
    send(to, Block::new(0).text(ID, id).text(STATE, state.name()), existed, b"", turn);
}

/// What a task that is suspended for a signal asks. Names and the note are percent-encoded.
pub struct Asking<'a> {
    pub signal: &'a str,
    pub question: Option<CompactString>,
    pub step: u32,
    pub note: &'a str,
}

pub fn send_awaited(
    to: Destination<'_>,
    (id, capability): (&str, &str),
    asking: &Asking<'_>,
    existed: bool,
    turn: &mut Turn<'_>,
) {
    let block = Block::new(asking.note.len())
        .text(ID, id)
        .text(STATE, State::Working.name())
        .text(CAPABILITY, capability)
        .text(SIGNAL, asking.signal)
        .text_if_any(QUESTION, asking.question.as_deref().unwrap_or_default())
        .number(STEP, asking.step.into())
        .text_if_any(NOTE, asking.note);
    send(to, block, existed, b"", turn);
}

/// Sends the headers and the payload of a final record. The capability lets the client's server check that
/// its user still has the right to them.
pub fn send_end(
    to: Destination<'_>,
    (id, capability): (&str, &str),
    (end, result): (&[u8], &[u8]),
    existed: bool,
    turn: &mut Turn<'_>,
) {
    let is_shown =
        |name: &str| matches!(name, REASON | ERROR | DELIVERIES) || name != PRIORITY && is_passed_on(name);
    let block = Block::new(end.len() + result.len()).text(ID, id).text(STATE, State::of_end(end).name());
    send(to, block.text_if_any(CAPABILITY, capability).copy(end, is_shown), existed, result, turn);
}

pub fn send_json(to: Destination<'_>, text: &str, existed: bool, turn: &mut Turn<'_>) {
    send(to, Block::new(text.len()), existed, text.as_bytes(), turn);
}

/// Tells a client to repeat its request. The id lets it do that safely even if the server has drawn it.
pub fn send_repeat(to: Destination<'_>, id: &str, turn: &mut Turn<'_>) {
    match id {
        "" => turn.status(to, &Status::LEADERSHIP_CHANGE),
        _ => turn.status_with(to, &Status::LEADERSHIP_CHANGE, format_args!("{ID}: {id}\r\n")),
    }
}
