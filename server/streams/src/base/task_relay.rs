//! The messages between the leader of an account's task records and the leader of a queue. They pass between
//! nodes, so these types are part of the wire format. Any of them may be lost, but none arrives twice.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use compact_str::CompactString;
use ringbolt_protocol::decimal;
use ringbolt_protocol::headers::{self, RESULT};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteBuf;
use twox_hash::XxHash3_64;

use crate::base::node::NodeId;
use crate::base::task_protocol::{
    FINAL, ID, KEY, RECORDS, TICKET, TOKEN_BYTES_MAX, is_token, is_word_byte, split_record,
};
use crate::base::task_run::Run;
use crate::base::task_waiting::WaitsFor;

#[derive(Debug, Serialize, Deserialize)]
pub struct Relay {
    pub capability: CompactString,
    /// The random id of a session, or 0.
    pub session: u64,
    pub from: NodeId,
    /// The node that passes the message on, because the leaders may not reach each other.
    pub via: Option<NodeId>,
    pub body: Body,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Body {
    /// The queue has no session, or not the one that is named.
    Knock,
    /// The queue must end its session, and list its jobs in this one.
    Open,
    Orders(Batch<Order>),
    Reports(Batch<Report>),
    /// The leader of the stored output asks about the tasks with these ids.
    Ask(Vec<CompactString>),
    /// The answer, which repeats the question's `session` and `via`. `None` stands for an unknown id.
    Tell(Vec<(CompactString, Option<TaskView>)>),
    /// Tasks about which that leader has asked have ended.
    Ended(Vec<CompactString>),
    /// These tasks have stored output, which their records must say. The `session` is 0.
    Mark(Vec<CompactString>),
    /// Like `Tell`, with the run that has ended each step.
    TellWinners(Vec<ToldTask>),
    /// The `session` of this and the following is the number of a question.
    Erase(Box<Erasure>),
    /// The stream with this name has carried out the erasure.
    Erased(CompactString),
    /// The stream with this name asks how long the tasks with these ids have been over.
    AskAges(CompactString, Vec<CompactString>),
    TellAges(CompactString, TaskAges),
    /// The engine answers an erasure for the stream
    /// `QUEUES` with the names of the queues that it concerns.
    Queues(Vec<CompactString>),
    /// The ledger has the engine send a [`ScrubPoll`] to this node. The `session` is its token.
    AskScrub(NodeId),
    /// The receiving stream must log `Command::EraseRemoved` with the `session` as its token.
    EraseRemoved,
    /// The sender has overwritten all that was removed before the scrub with the `session` as its token.
    Scrubbed,
}

/// Has a node overwrite what the streams of an account's tasks have removed. It is answered once that is
/// done.
#[derive(Debug, Serialize, Deserialize)]
pub struct ScrubPoll {
    pub account: String,
    /// The random number of this scrub.
    pub token: u64,
    /// Every shard so far has finished.
    pub is_done: bool,
}

/// What a stream must no longer hold.
#[derive(Debug, Serialize, Deserialize)]
pub struct Erasure {
    pub stream: CompactString,
    pub tasks: Vec<ErasedTask>,
    /// Unless it is empty, also what this tenant has in this capability, or in all if that is empty.
    pub tenant: CompactString,
    pub capability: CompactString,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ErasedTask {
    pub id: CompactString,
    /// Empty if no record names it.
    pub capability: CompactString,
    /// As in [`TaskView`].
    pub origin: u64,
}

impl Erasure {
    pub fn bytes(&self) -> usize {
        self.tasks.iter().map(|task| size_of::<ErasedTask>() + task.id.len()).sum()
    }

    pub fn has_task(&self, id: &str) -> bool {
        self.tasks.iter().any(|task| task.id == id)
    }
}

/// Durations in nanoseconds.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TaskAges {
    /// How long the records of an ended task are kept, or 0 for no limit.
    pub max_age: u64,
    /// For each id, the time since its task's end. That is 0 for an unfinished task, and the greatest number
    /// for an unknown one.
    pub ended_for: Vec<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct ToldTask {
    pub id: CompactString,
    pub view: Option<TaskView>,
    /// The last run that the records name as having ended a step.
    pub winner: Option<Run>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct TaskView {
    pub capability: CompactString,
    /// The Unix time of the first submission, which tells apart the tasks that have had one id.
    pub origin: u64,
    pub generation: u64,
    /// The current step, and the ticket of its job. Both are 0 once the task has ended.
    pub step: u64,
    pub ticket: u64,
    /// The name of the final state.
    pub end: Option<CompactString>,
    /// The task has the record `output`.
    pub has_output: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Batch<T> {
    /// The number of batches with items that the sender has sent, including this one.
    pub number: u64,
    /// The number of batches that the sender has carried out and committed.
    pub done: u64,
    pub items: Vec<T>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub enum Order {
    #[default]
    Ping,
    Add(Parts),
    /// The job's task has ended or has another job. With `has_outcome`, it has ended with this job's outcome.
    Drop {
        sequence: u64,
        has_outcome: bool,
    },
    /// The queue confirms this batch without delay, after its reports.
    Flush,
    /// The same, after a commit that shows that the queue's leader still leads.
    Commit,
    /// A task keeps the key with this hash from its first suspension to its end. `task` is a unique number.
    /// Both orders may be repeated.
    HoldKey {
        key: u64,
        task: u64,
    },
    ReleaseKey {
        key: u64,
        task: u64,
    },
    /// This session has named all keys that are held.
    KeysListed,
    /// The deadline in the job with this sequence no longer applies. Each session repeats this order.
    Extend(u64),
    /// The job with this sequence must not start, because its task is about to be canceled. Each session
    /// repeats this order.
    Withhold(u64),
    /// Asks why a job does not start.
    Explain(Inquiry),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The answer repeats these two numbers.
    pub question: (u64, u32),
    pub sequence: u64,
    /// The hashes of the job's tenant and key, which a queue knows only once it has read the job.
    pub tenant: u64,
    pub key: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub enum Report {
    #[default]
    Ping,
    Limits(QueueLimits),
    Job(JobName, JobEvent),
    /// All jobs have been reported.
    Listed,
    /// An administrator is about to remove the jobs with these sequences.
    Removing(Range<u64>),
    /// Whether completed tasks keep their input. A session begins without.
    Keeps(bool),
    /// The hash of a tenant that `Limits` does not name, and the limit on its unfinished tasks, or 0. A
    /// session reports all of these before its first `Limits`.
    TenantTasks(u64, u64),
    /// Precedes a report about a job that may have no record.
    Provenance(Provenance),
    /// Answers [`Order::Explain`]. Without a cause, the job runs or is about to.
    Explained((u64, u32), Option<WaitsFor>),
    /// Whether the queue has a worker. A session begins without.
    Served(bool),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Provenance {
    pub sequence: u64,
    /// May be empty.
    pub tenant: CompactString,
    /// The job is from a backup, and no session has compared it with the records since.
    pub is_restored: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum JobEvent {
    /// The queue has the job. This is its deadline in Unix nanoseconds.
    Stored(Option<u64>),
    Started {
        attempt: u64,
        worker: CompactString,
    },
    AttemptFailed(Box<AttemptError>),
    Completed(Parts),
    /// The headers of the failure, and the job itself.
    Failed(ByteBuf, Parts),
    /// A result that suspends the task, and the job itself.
    Suspended(Box<(Parts, Parts)>),
    /// Like `Started`, with the time of the run. Only a node of version 0.6.0 sends the other form.
    StartedAt {
        attempt: u64,
        worker: CompactString,
        time: u64,
    },
}

impl JobEvent {
    /// The attempt, the worker and the time of a start. The time is 0 if it is unknown.
    pub fn start(&self) -> Option<(u64, &str, u64)> {
        match self {
            JobEvent::Started { attempt, worker } => Some((*attempt, worker, 0)),
            JobEvent::StartedAt { attempt, worker, time } => Some((*attempt, worker, *time)),
            _ => None,
        }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct QueueLimits {
    pub jobs_max: u64,
    pub job_bytes_max: u64,
    /// The queue has reached its `max_bytes`, or its node is full.
    pub is_full: bool,
    /// The limit on the unfinished tasks of each tenant, by encoded name. The empty name has the default.
    pub tenant_tasks: BTreeMap<CompactString, u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct AttemptError {
    pub attempt: u64,
    pub worker: CompactString,
    /// Unix time in nanoseconds.
    pub time: u64,
    pub cause: CompactString,
    pub error: String,
    pub detail: String,
}

/// A header block, which may be empty, and a payload.
#[derive(Debug)]
pub struct Parts {
    /// Both in one buffer, which a stream may share.
    pub whole: Bytes,
    pub header_bytes: usize,
}

impl Parts {
    pub fn new((headers, payload): (&[u8], &[u8])) -> Parts {
        Parts { whole: [headers, payload].concat().into(), header_bytes: headers.len() }
    }

    pub fn headers(&self) -> &[u8] {
        &self.whole[..self.header_bytes]
    }

    pub fn payload(&self) -> &[u8] {
        &self.whole[self.header_bytes..]
    }

    pub fn bytes(&self) -> usize {
        self.whole.len()
    }
}

#[derive(Serialize, Deserialize)]
struct WireParts<'a> {
    #[serde(borrow, with = "serde_bytes")]
    headers: Cow<'a, [u8]>,
    #[serde(borrow, with = "serde_bytes")]
    payload: Cow<'a, [u8]>,
}

impl Serialize for Parts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        WireParts { headers: self.headers().into(), payload: self.payload().into() }.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Parts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Parts, D::Error> {
        let WireParts { headers, payload } = WireParts::deserialize(deserializer)?;
        Ok(Parts::new((&headers, &payload)))
    }
}

/// Identifies a job and its task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobName {
    /// The job's sequence in its queue.
    pub sequence: u64,
    pub id: CompactString,
    /// 0 if a client has stored the job.
    pub ticket: u64,
    /// The hash of such a job's key, which the client's records lack.
    pub key: Option<u64>,
}

impl JobName {
    /// Reads a job's headers. Returns `None` unless its outcome is the final record of the task that it
    /// names.
    pub fn read(sequence: u64, block: &[u8]) -> Option<JobName> {
        let (id, later_lines) = match leading_id(block) {
            Some(found) => found,
            None => (find_id(block)?, block),
        };
        debug_assert_eq!(Some(id), find_id(block), "both ways find the same id");
        let ticket = header_number(later_lines, TICKET).unwrap_or(0);
        Some(JobName { sequence, id: id.into(), ticket, key: if ticket == 0 { key_of(block) } else { None } })
    }
}

fn find_id(block: &[u8]) -> Option<&str> {
    let (id, kind) = split_record(header_text(block, RESULT)?)?;
    (kind == FINAL && headers::find(block, ID)? == id.as_bytes() && is_token(id)).then_some(id)
}

/// Like [`find_id`], without a search, for a job that begins as the ledger writes it. Also returns the rest
/// of the block, from the end of those lines.
fn leading_id(block: &[u8]) -> Option<(&str, &[u8])> {
    let rest = block.strip_prefix(headers::VERSION_LINE)?.strip_prefix(ID.as_bytes())?.strip_prefix(b": ")?;
    let (id, rest) = rest.split_at(rest.iter().position(|&byte| !is_word_byte(byte))?);
    let rest = rest.strip_prefix(b"\r\n")?.strip_prefix(RESULT.as_bytes())?.strip_prefix(b": ")?;
    let rest = rest.strip_prefix(RECORDS.as_bytes())?.strip_prefix(id)?.strip_prefix(b".")?;
    let rest = rest.strip_prefix(FINAL.as_bytes())?.strip_prefix(b"\r")?;
    let is_valid = rest.starts_with(b"\n") && (1..=TOKEN_BYTES_MAX).contains(&id.len());
    is_valid.then_some((str::from_utf8(id).ok()?, rest))
}

/// The hash of a job's key, by which its queue orders it.
pub fn key_of(block: &[u8]) -> Option<u64> {
    headers::find(block, KEY).map(XxHash3_64::oneshot)
}

/// Stands for an id in records that must not name it, or that have no room for many ids.
pub fn hash_of_id(id: &str) -> u64 {
    XxHash3_64::oneshot(id.as_bytes())
}

pub fn header_number(block: &[u8], name: &str) -> Option<u64> {
    decimal::parse(headers::find(block, name)?, 19)
}

pub fn header_text<'a>(block: &'a [u8], name: &str) -> Option<&'a str> {
    str::from_utf8(headers::find(block, name)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_beginning_of_a_job_names_the_id_that_a_search_finds() {
        let block =
            b"NATS/1.0\r\nTask-Id: a-1\r\nRingbolt-Result: $TASK.state.a-1.final\r\nTask-Ticket: 7\r\n\r\n";
        assert_eq!(leading_id(block).map(|(id, _)| id), Some("a-1"));
        for place in 0..block.len() {
            for inserted in [&b""[..], b"a", b".", b" ", b"\r", b"\n", b"%41", b"\xff"] {
                for removed in 0..2 {
                    let changed = [&block[..place], inserted, &block[place + removed..]].concat();
                    let searched = find_id(&changed).map(|id| (id.into(), header_number(&changed, TICKET)));
                    let read = JobName::read(1, &changed).map(|name| (name.id, name.ticket));
                    assert_eq!(read, searched.map(|(id, ticket)| (id, ticket.unwrap_or(0))));
                }
            }
        }
    }
}
