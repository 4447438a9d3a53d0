//! The headers of a task's records and of its job.

use compact_str::CompactString;
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, CLASS, ERROR, REASON, RESULT, VERSION_LINE};

use super::damage::Damage;
use crate::base::task_protocol::{
    CANCELED, CAPABILITY, CHILD, DEADLINE, DELETED, FINAL, FIXED_DEADLINE, GENERATION, ID, KEY,
    NAMED_DEADLINE, PARENT, RETRY_INPUT, RUN, SERIES, STATE, TENANT, TICKET, TIMEOUT, is_token,
    record_subject,
};
use crate::base::task_relay::{Parts, hash_of_id, header_number};
use crate::base::task_run::Run;
use crate::base::time::Time;
use crate::consumer::lanes::parse_deadline;
use crate::index::messages::Stored;

/// The limit on the headers of a request or a result. It leaves room for those that the server adds.
pub const HEADER_BYTES_MAX: usize = 60 << 10;
/// The headers that only the record `submitted` has.
const KEY_HASH: &str = "Task-Key-Hash";
const ORIGIN: &str = "Task-Origin";
const ANCESTORS: &str = "Task-Ancestors";
/// Without this, a leader of version 0.6.0 repeats a failed child that nobody has named.
const CAUSE_NAMED: &str = "Task-Names-Cause";
const REVIVED: &str = "Task-Revived";
/// In the record of a run, the time in its name.
pub const STARTED: &str = "Task-Started";
/// A deletion finds a descendant behind so many expired tasks in a row.
pub const NAMED_ANCESTORS_MAX: usize = 16;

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

    /// Adds a header unless its value is empty.
    pub fn text_if_any(self, name: &str, value: &str) -> Block {
        if value.is_empty() { self } else { self.text(name, value) }
    }

    /// Adds a number if it is above the one that an absent header stands for.
    pub fn number_above(self, name: &str, value: u64, default: u64) -> Block {
        if value > default { self.number(name, value) } else { self }
    }

    pub fn run(self, run: Option<Run>) -> Block {
        match run {
            Some(run) => self.with(RUN, |out| run.put(out)),
            None => self,
        }
    }

    pub fn flag(self, name: &str, is_set: bool) -> Block {
        if is_set { self.text(name, "true") } else { self }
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

/// Names a task in the records of its descendants, which may outlast the tasks in between.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ancestor {
    pub id_hash: u64,
    /// As in [`Submission`], or 0 if it is unknown.
    pub origin: u64,
}

impl Ancestor {
    pub fn new(id: &str, origin: u64) -> Ancestor {
        Ancestor { id_hash: hash_of_id(id), origin }
    }

    fn parse(text: &str) -> Option<Ancestor> {
        let (id_hash, origin) = text.split_once('.')?;
        let [id_hash, origin] = [id_hash, origin].map(|number| u64::from_str_radix(number, 16).ok());
        Some(Ancestor { id_hash: id_hash?, origin: origin? })
    }
}

/// One submission of an id, as its record `submitted` describes it.
#[derive(Clone, Debug, Default)]
pub struct Submission {
    pub capability: CompactString,
    pub ticket: u64,
    pub generation: u64,
    /// The caller has chosen the deadline, so it also runs while the task waits.
    pub has_fixed_deadline: bool,
    /// The caller has named this time, which a jump of the clock does not move.
    pub named_deadline: Option<u64>,
    pub key: Option<u64>,
    /// The hash of the input, unless the id is derived or the record is of an earlier release. It is the
    /// record's payload, because events show the headers to users who may not read inputs.
    pub input_hash: Option<[u8; 8]>,
    /// See [`SERIES`].
    pub series: Option<u64>,
    /// These two may be empty.
    pub tenant: CompactString,
    pub parent: CompactString,
    /// Its number among the parent's links, or 0.
    pub child: u64,
    /// The Unix time at which the first generation was stored, or 0 before that.
    pub origin: u64,
    /// The nearest ancestors above its parent, and last the first task of its family.
    pub ancestors: Vec<Ancestor>,
    /// The retry of its parent has begun this generation.
    pub is_revived: bool,
    /// The record is damaged, so at most the capability is known.
    pub damage: Option<Damage>,
}

impl Submission {
    pub fn read(record: Option<Stored<'_>>) -> Submission {
        let mut found = Submission { generation: 1, ..Submission::default() };
        let Some(record) = record else { return found };
        found.origin = record.time;
        found.input_hash = record.parts().1.try_into().ok();
        for (name, value) in fields(record.parts().0).flatten() {
            let number = || value.parse().ok();
            match name {
                CAPABILITY => found.capability = value.into(),
                TICKET => found.ticket = number().unwrap_or(0),
                GENERATION => found.generation = number().unwrap_or(1).min(u32::MAX.into()),
                FIXED_DEADLINE => found.has_fixed_deadline = true,
                NAMED_DEADLINE => found.named_deadline = parse_deadline(value.as_bytes()),
                KEY_HASH => found.key = number(),
                SERIES => found.series = number(),
                TENANT if is_token(value) => found.tenant = value.into(),
                PARENT if is_token(value) => found.parent = value.into(),
                CHILD => found.child = number().unwrap_or(0),
                ORIGIN => found.origin = number().unwrap_or(0),
                ANCESTORS => found.ancestors = value.split(' ').filter_map(Ancestor::parse).collect(),
                REVIVED => found.is_revived = true,
                _ => {}
            }
        }
        // A client of version 0.3.0 writes a deadline that its own records outlast.
        found.has_fixed_deadline |= found.ticket == 0;
        found
    }

    /// For a child, the hash of the id of its family's first task.
    pub fn family(&self) -> Option<u64> {
        (self.child > 0)
            .then(|| self.ancestors.last().map_or_else(|| hash_of_id(&self.parent), |it| it.id_hash))
    }

    /// Adds the headers that the record and the job share.
    fn describe(&self, mut block: Block) -> Block {
        if let Some(deadline) = self.named_deadline {
            block = block.time(NAMED_DEADLINE, deadline);
        }
        block
            .number(TICKET, self.ticket)
            .number_above(GENERATION, self.generation, 1)
            .text_if_any(TENANT, &self.tenant)
            .text_if_any(PARENT, &self.parent)
    }

    /// The headers of the record `submitted`. The deadline is a Unix time in nanoseconds.
    pub fn record(&self, deadline: Option<u64>) -> Vec<u8> {
        let mut block = self.describe(Block::new(0).text(CAPABILITY, &self.capability));
        if let Some(deadline) = deadline {
            block = block.time(DEADLINE, deadline);
        }
        if !self.ancestors.is_empty() {
            let names = self.ancestors.iter().map(|it| format!("{:x}.{:x}", it.id_hash, it.origin));
            block = block.text(ANCESTORS, &Vec::from_iter(names).join(" "));
        }
        block
            .flag(CAUSE_NAMED, !self.parent.is_empty())
            .flag(REVIVED, self.is_revived)
            .flag(FIXED_DEADLINE, self.has_fixed_deadline)
            .number_above(KEY_HASH, self.key.unwrap_or(0), 0)
            .number_above(SERIES, self.series.unwrap_or(0), 0)
            .number_above(CHILD, self.child, 0)
            .number_above(ORIGIN, self.origin, 0)
            .finish()
    }

    /// `block` is that of a request or of an earlier job.
    pub fn job_headers(&self, id: &str, deadline: u64, block: &[u8]) -> Vec<u8> {
        let job = Block::new(block.len()).text(ID, id).text(RESULT, &record_subject(id, FINAL));
        self.describe(job)
            .time(headers::DEADLINE, deadline)
            .flag(FIXED_DEADLINE, self.has_fixed_deadline && self.key.is_some())
            .copy(block, |name| matches!(name, KEY | TIMEOUT) || is_passed_on(name))
            .finish()
    }
}

/// The headers of a parent's link to a child. `end` has those of the child's final record.
pub fn link_headers(id: &str, (capability, tenant): (&str, &str), end: Option<&[u8]>) -> Vec<u8> {
    Block::new(0)
        .text(ID, id)
        .text(CAPABILITY, capability)
        .text_if_any(TENANT, tenant)
        .text_if_any(STATE, end.map_or("", |end| State::of_end(end).name()))
        .copy(end.unwrap_or_default(), |name| matches!(name, REASON | ERROR | headers::COMPRESSION))
        .finish()
}

/// The headers of a link to a deleted child. The parent keeps the state, because one that saw a failure might
/// do the work another way.
pub fn deleted_link_headers(capability: &str, state: State) -> Vec<u8> {
    Block::new(0).text(CAPABILITY, capability).flag(DELETED, true).text(STATE, state.name()).finish()
}

/// The headers of the record `input`. Its payload is the whole job, so that no event shows the caller's
/// headers.
pub fn input_headers(capability: &str, job_header_bytes: usize) -> Vec<u8> {
    Block::new(0).text(CAPABILITY, capability).number(RETRY_INPUT, job_header_bytes as u64).finish()
}

/// The record `input`. Its buffer ends with the job, so the queue can share it.
pub fn input_record(capability: &str, job_headers: &[u8], input: &[u8]) -> Parts {
    let headers = input_headers(capability, job_headers.len());
    Parts { whole: [&headers, job_headers, input].concat().into(), header_bytes: headers.len() }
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
