//! Parses and validates the requests `write` and `output`.

use compact_str::CompactString;
use ringbolt_protocol::command::{Compression, Flags};
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::COMPRESSION;

use super::cursor::Cursor;
use super::record::{CHUNKS_MAX, Chunks};
use crate::base::error::Error;
use crate::base::task_protocol::{CHUNK, CURSOR, Denied, ID, LENGTHS, RUN, WAIT, WORKER_KEPT};
use crate::base::task_relay::header_text;
use crate::base::task_run::Run;
use crate::base::time::SECOND;
use crate::context::input::Input;
use crate::context::reply::Reply;
use crate::context::turn::Turn;
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::options::{check_no_payload, read_options, required};
use crate::stream::tasks::request::{self, Verb, check_capability, duration, token, wrong};

/// A viewer is answered after this long in any case, so one that has left takes no memory.
const WAIT_NANOS_MAX: u64 = 60 * SECOND;
/// How long a request waits for the ledger.
pub(super) const PATIENCE_NANOS: u64 = 4 * SECOND;

/// What both verbs have.
#[derive(Debug)]
pub struct Caller {
    pub(super) reply: Reply,
    /// Empty if a viewer names none.
    pub(super) capability: CompactString,
    pub(super) denied: Denied,
    /// The number of the last question to the ledger before the request arrived.
    pub(super) after_question: u64,
    /// The monotonic time at which the request stops waiting for the ledger.
    pub(super) gives_up_at: u64,
}

#[derive(Debug)]
pub struct Write {
    pub(super) caller: Caller,
    pub(super) run: Run,
    pub(super) first: u64,
    pub(super) count: u16,
    pub(super) kept: u64,
    /// What the chunks count against the limits.
    pub(super) size: u64,
    /// The data, followed by the lengths.
    content: Vec<u8>,
    data_bytes: usize,
    /// Why the store takes no chunks.
    pub shortage: Option<Error>,
}

#[derive(Debug)]
pub struct Viewer {
    pub(super) caller: Caller,
    pub(super) cursor: Cursor,
    /// The monotonic time at which the viewer is answered without chunks.
    pub(super) until: u64,
}

#[derive(Debug)]
pub enum Request {
    Write(Write),
    Output(Viewer),
}

impl Request {
    /// Also returns the id of the task.
    pub fn read<'a>(
        (verb, capability): (&str, &str),
        input: Input<'a>,
        turn: &mut Turn<'_>,
    ) -> Result<(&'a str, Request), Refusal> {
        let now = turn.clock.now;
        turn.budget.charge_bytes(8 * input.headers.len() + input.payload.len());
        check_capability(capability, verb == "output")?;
        let caller = Caller {
            reply: input.reply(),
            capability: capability.into(),
            denied: if capability.is_empty() { Denied::read(input.headers) } else { Denied::default() },
            after_question: 0,
            gives_up_at: now + PATIENCE_NANOS,
        };
        if verb == "write" {
            return Write::read(caller, input).map(|(id, write)| (id, Request::Write(write)));
        }
        check_no_payload(verb, input.payload)?;
        let [id, cursor, wait] = read_options(input.headers, [ID, CURSOR, WAIT])?;
        let text = cursor.unwrap_or_default();
        let cursor = Cursor::parse(text).ok_or_else(|| wrong(CURSOR, "that of an earlier answer", text))?;
        let wait = wait.map_or(Ok(WAIT_NANOS_MAX), |text| duration(WAIT, text))?;
        let viewer = Viewer { caller, cursor, until: now + wait.min(WAIT_NANOS_MAX) };
        Ok((token(ID, required(ID, id)?)?, Request::Output(viewer)))
    }
}

impl Write {
    fn read(caller: Caller, input: Input<'_>) -> Result<(&str, Write), Refusal> {
        let [id, run, first, lengths] = read_options(input.headers, [ID, RUN, CHUNK, LENGTHS])?;
        let id = token(ID, required(ID, id)?)?;
        let run = required(RUN, run)?;
        let run = Run::parse(run).ok_or_else(|| wrong(RUN, "that of the job", run))?;
        let first = required(CHUNK, first)?;
        let first = decimal::parse(first.as_bytes(), 18).ok_or_else(|| wrong(CHUNK, "a number", first))?;
        if Flags(input.client.requester.flags).compression() != Compression::None
            || header_text(input.headers, COMPRESSION).is_some()
        {
            return Err(Refusal::invalid("write takes no compressed payload"));
        }
        let data_bytes = input.payload.len();
        let mut content = Vec::with_capacity(data_bytes + lengths.map_or(24, str::len));
        content.extend_from_slice(input.payload);
        match lengths {
            Some(text) => content.extend_from_slice(text.as_bytes()),
            None => decimal::put(&mut content, data_bytes as u64),
        }
        let chunks = Chunks { lengths: &content[data_bytes..], data: input.payload };
        let (valid, count, size) = chunks.within(u64::MAX);
        if count == 0 || valid.lengths.len() + valid.data.len() < content.len() {
            let expected = format!("1 to {CHUNKS_MAX} lengths such as 3,5,2, whose sum is {data_bytes}");
            return Err(wrong(LENGTHS, &expected, lengths.unwrap_or_default()));
        }
        let kept = header_text(input.headers, WORKER_KEPT).map_or(Ok(0), request::kept)?;
        Ok((id, Write { caller, run, first, count, kept, size, content, data_bytes, shortage: None }))
    }

    pub(super) fn chunks(&self) -> Chunks<'_> {
        let (data, lengths) = self.content.split_at(self.data_bytes);
        Chunks { lengths, data }
    }

    pub fn bytes(&self) -> usize {
        size_of::<Write>() + self.caller.reply.subject.len() + self.content.len()
    }
}

impl Viewer {
    /// The request with which the ledger serves this viewer while the account has no stream of output.
    pub fn for_ledger(&self, id: &str, now: u64) -> Box<request::Request> {
        Box::new(request::Request {
            verb: Verb::Output,
            reply: self.caller.reply.clone(),
            capability: self.caller.capability.clone(),
            denied: self.caller.denied.clone(),
            id: id.into(),
            wait: Some(self.until.saturating_sub(now)),
            viewer: Some(Box::new(self.cursor)),
            ..request::Request::default()
        })
    }

    pub(super) fn bytes(&self) -> usize {
        2 * size_of::<Viewer>() + self.caller.reply.subject.len() + self.caller.denied.bytes()
    }
}
