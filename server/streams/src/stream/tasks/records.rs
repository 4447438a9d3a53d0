//! The headers of a task's records and of its job.

use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, CLASS, ERROR, REASON, RESULT, VERSION_LINE};

use crate::base::task_protocol::{
    CANCELED, CAPABILITY, DEADLINE, FINAL, GENERATION, ID, KEY, RETRY_INPUT, TICKET, TIMEOUT, record_subject,
};
use crate::base::task_relay::header_number;
use crate::base::time::Time;
use crate::index::messages::Stored;

/// The limit on the headers of a request or a result. It leaves room for those that the server adds.
pub const HEADER_BYTES_MAX: usize = 60 << 10;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Submitted,
    Working,
    Completed,
    Failed,
    Canceled,
}

impl State {
    pub fn parse(name: &str) -> Option<State> {
        let all = [State::Submitted, State::Working, State::Completed, State::Failed, State::Canceled];
        all.into_iter().find(|state| state.name() == name)
    }

    /// The state that a final record with these headers stands for.
    pub fn of_end(block: &[u8]) -> State {
        match (headers::find(block, REASON), headers::find(block, CANCELED)) {
            (Some(_), _) => State::Failed,
            (None, Some(_)) => State::Canceled,
            (None, None) => State::Completed,
        }
    }

    pub fn is_final(self) -> bool {
        !matches!(self, State::Submitted | State::Working)
    }

    pub fn name(self) -> &'static str {
        match self {
            State::Submitted => "submitted",
            State::Working => "working",
            State::Completed => "completed",
            State::Failed => "failed",
            State::Canceled => "canceled",
        }
    }
}

/// Builds a header block.
pub struct Block(Vec<u8>);

impl Block {
    /// `more_bytes` is the length of what will be added besides a few short headers.
    pub fn new(more_bytes: usize) -> Block {
        let mut bytes = Vec::with_capacity(256 + more_bytes);
        bytes.extend_from_slice(VERSION_LINE);
        Block(bytes)
    }

    pub fn text(mut self, name: &str, value: &str) -> Block {
        headers::put(name, value.as_bytes(), &mut self.0);
        self
    }

    pub fn number(self, name: &str, value: u64) -> Block {
        self.with(name, |out| decimal::put(out, value))
    }

    pub fn time(self, name: &str, unix: u64) -> Block {
        self.with(name, |out| Time(unix).put(out))
    }

    /// Adds complete header lines.
    pub fn lines(mut self, lines: &[u8]) -> Block {
        self.0.extend_from_slice(lines);
        self
    }

    /// Adds those headers of another block whose name is wanted.
    pub fn copy(self, block: &[u8], is_wanted: impl Fn(&str) -> bool) -> Block {
        fields(block)
            .flatten()
            .filter(|(name, _)| is_wanted(name))
            .fold(self, |copy, (name, value)| copy.text(name, value))
    }

    /// The block, which is empty if it has no header.
    pub fn finish(self) -> Vec<u8> {
        if self.0.len() == VERSION_LINE.len() { Vec::new() } else { self.lines(b"\r\n").0 }
    }

    fn with(self, name: &str, put_value: impl FnOnce(&mut Vec<u8>)) -> Block {
        let mut block = self.lines(name.as_bytes()).lines(b": ");
        put_value(&mut block.0);
        block.lines(b"\r\n")
    }
}

/// The name and value of each header, or `None` for a line that is none.
pub fn fields(block: &[u8]) -> impl Iterator<Item = Option<(&str, &str)>> {
    headers::lines(block).skip(1).filter(|line| !matches!(line, [] | [b'\r'])).map(|line| {
        let (name, value) = str::from_utf8(line).ok()?.split_once(':')?;
        let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_graphic());
        is_name.then(|| (name, value.trim_ascii()))
    })
}

pub fn has_prefix(name: &str, prefix: &str) -> bool {
    name.get(..prefix.len()).is_some_and(|start| start.eq_ignore_ascii_case(prefix))
}

/// Whether a header belongs to the caller or the worker, and so passes from one to the other.
pub fn is_passed_on(name: &str) -> bool {
    const CONTROLS: [&str; 14] = [
        RESULT,
        REASON,
        CLASS,
        ERROR,
        headers::ACK,
        headers::ACCEPTED,
        headers::CORRELATION_ID,
        headers::DEADLINE,
        headers::DELIVERED,
        headers::DELIVERIES,
        headers::GATHER,
        headers::PUBLISHER,
        headers::SUBJECT,
        headers::UNROUTABLE,
    ];
    !has_prefix(name, "Task-")
        && !has_prefix(name, "Nats-")
        && !CONTROLS.iter().any(|control| control.eq_ignore_ascii_case(name))
}

/// One submission of an id.
#[derive(Clone, Copy)]
pub struct Submission<'a> {
    pub id: &'a str,
    pub capability: &'a str,
    pub ticket: u64,
    pub generation: u64,
    /// Unix time in nanoseconds.
    pub deadline: Option<u64>,
}

impl Submission<'_> {
    /// The headers of the record `submitted`.
    pub fn record(self) -> Vec<u8> {
        let mut block = Block::new(0).text(CAPABILITY, self.capability).number(TICKET, self.ticket);
        if let Some(deadline) = self.deadline {
            block = block.time(DEADLINE, deadline);
        }
        if self.generation > 1 {
            block = block.number(GENERATION, self.generation);
        }
        block.finish()
    }

    /// The job, and the length of its header block. `block` is that of a request or of an earlier job.
    pub fn job(self, (block, input): (&[u8], &[u8])) -> (Vec<u8>, usize) {
        let mut job = Block::new(block.len() + input.len())
            .text(ID, self.id)
            .text(RESULT, &record_subject(self.id, FINAL))
            .number(TICKET, self.ticket);
        if let Some(deadline) = self.deadline {
            job = job.time(headers::DEADLINE, deadline);
        }
        let mut whole = job.copy(block, |name| matches!(name, KEY | TIMEOUT) || is_passed_on(name)).finish();
        let header_bytes = whole.len();
        whole.extend_from_slice(input);
        (whole, header_bytes)
    }
}

/// The headers of the record `input`. Its payload is the whole job, so that no event shows the caller's
/// headers.
pub fn input_headers(capability: &str, job_header_bytes: usize) -> Vec<u8> {
    Block::new(0).text(CAPABILITY, capability).number(RETRY_INPUT, job_header_bytes as u64).finish()
}

/// The headers and the input of the job in a record `input`.
pub fn job_in(input: Stored<'_>) -> Option<(&[u8], &[u8])> {
    let (block, job) = input.parts();
    job.split_at_checked(header_number(block, RETRY_INPUT)? as usize)
}

pub fn cancellation() -> Vec<u8> {
    Block::new(0).text(CANCELED, "true").finish()
}

/// The headers of a failure that the ledger has found.
pub fn failure(reason: &str, error: &str) -> Vec<u8> {
    Block::new(0).text(REASON, reason).text(CLASS, "permanent").text(ERROR, error).finish()
}
