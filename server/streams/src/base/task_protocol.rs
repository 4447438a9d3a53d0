//! The subjects, headers and names of tasks. `docs/reference/tasks.md` describes the protocol.

use compact_str::ToCompactString;
use serde_json::json;

use crate::base::error::Error;

/// The stream of an account's task records.
pub const STREAM: &str = "TASKS";
/// The stream of their stored output.
pub const OUTPUT_STREAM: &str = "TASK_OUTPUT";
/// The stream of their schedules.
pub const SCHEDULE_STREAM: &str = "TASK_SCHEDULES";
/// The prefixes and the patterns of the subjects in these two streams.
pub const OUTPUT_SUBJECTS: &str = "$TASKDATA.output.";
pub const OUTPUT_PATTERN: &str = "$TASKDATA.output.>";
pub const SCHEDULE_SUBJECTS: &str = "$TASKDATA.schedule.";
pub const SCHEDULE_PATTERN: &str = "$TASKDATA.schedule.>";
/// The prefix of requests, before the verb and the capability.
pub const REQUESTS: &str = "$TASKAPI.";
/// The prefix of records, before the task's id and the kind of record.
pub const RECORDS: &str = "$TASK.state.";
/// The prefix of a queue's subject, before its capability.
pub const JOBS: &str = "$TASK.job.";
/// The prefix of the name of a queue's stream.
pub const QUEUES: &str = "GROUP_task-";

/// The kinds of records. Those that end with a dot are series, whose records are numbered from 1.
pub const SUBMITTED: &str = "submitted";
pub const INPUT: &str = "input";
pub const RUNS: &str = "working.";
pub const ERRORS: &str = "error.";
pub const FINAL: &str = "final";
pub const CURRENT_STEP: &str = "step";
pub const CHECKPOINT: &str = "checkpoint";
pub const OUTPUT: &str = "output";
pub const SIGNALS: &str = "signal.";
/// See [`series_subject`].
pub const CHILD_LINKS: &str = "child.";

/// The keys of a queue's options in the metadata of its consumer: a range such as `1s..5m`, and a duration.
pub const BACKOFF_KEY: &str = "ringbolt.task_backoff";
pub const TIMEOUT_KEY: &str = "ringbolt.task_timeout";

pub const ID: &str = "Task-Id";
pub const KEY: &str = "Task-Key";
pub const CAPABILITY: &str = "Task-Capability";
pub const DEADLINE: &str = "Task-Deadline";
pub const TIMEOUT: &str = "Task-Timeout";
pub const LEASE: &str = "Task-Lease";
pub const ATTEMPT: &str = "Task-Attempt";
pub const WORKER: &str = "Task-Worker";
pub const CANCELED: &str = "Task-Canceled";
pub const GENERATION: &str = "Task-Generation";
pub const STATE: &str = "Task-State";
pub const EXISTED: &str = "Task-Existed";
pub const WAIT: &str = "Task-Wait";
pub const LIMIT: &str = "Task-Limit";
pub const CURSOR: &str = "Task-Cursor";
pub const ERROR_DETAIL: &str = "Task-Error-Detail";
pub const LAST_ERROR: &str = "Task-Last-Error";
pub const STOP: &str = "Task-Stop";
pub const DELIVERY: &str = "Task-Delivery";
pub const TENANT: &str = "Task-Tenant";
pub const DELAY: &str = "Task-Delay";
pub const START: &str = "Task-Start";
pub const PARENT: &str = "Task-Parent";
pub const PARENT_CAPABILITY: &str = "Task-Parent-Capability";
pub const SIGNAL: &str = "Task-Signal";
pub const SIGNAL_ID: &str = "Task-Signal-Id";
pub const UNTIL: &str = "Task-Until";
pub const RUN: &str = "Task-Run";
pub const STEP: &str = "Task-Step";
pub const RESUME: &str = "Task-Resume";
pub const SUSPEND: &str = "Task-Suspend";
pub const CHILDREN: &str = "Task-Children";
pub const NOTE: &str = "Task-Note";
pub const WAITING: &str = "Task-Waiting";
pub const CHUNK: &str = "Task-Chunk";
pub const LENGTHS: &str = "Task-Lengths";
pub const CUT: &str = "Task-Cut";
pub const SCHEDULE: &str = "Task-Schedule";
pub const CRON: &str = "Task-Cron";
pub const TIME_ZONE: &str = "Task-Time-Zone";
/// Marks the job of a task that has kept its key through a suspension.
pub const HOLDS_KEY: &str = "Task-Holds-Key";
/// Marks a caller's deadline, in the record `submitted` and in a job with a key.
pub const FIXED_DEADLINE: &str = "Task-Fixed-Deadline";
/// A child's number among the links of its parent.
pub const CHILD: &str = "Task-Child";
/// A random number that ties a job to one submission of its id. Clients of version 0.3.0 write none.
pub const TICKET: &str = "Task-Ticket";
/// Only the server may send this header with `retry`, to replay a dead letter. The payload is then a job: a
/// header block of the length in this header, and the input. That job stands in for a missing input, and is
/// submitted if the task has no records any more.
pub const RETRY_INPUT: &str = "Task-Input-Headers";

/// The longest id or key, in its percent-encoded form.
pub const TOKEN_BYTES_MAX: usize = 200;
const CAPABILITY_BYTES_MAX: usize = 47;
const CAPABILITY_WORDS_MAX: usize = 8;

/// How much output one run and one task may store.
#[derive(Clone, Copy, Debug)]
pub struct OutputLimits {
    pub run_bytes: u64,
    pub task_bytes: u64,
}

/// The request `submit` for one time of a schedule, which the host must send and answer.
#[derive(Debug)]
pub struct ScheduledTask {
    pub account: String,
    pub ticket: u64,
    pub subject: String,
    pub headers: Vec<u8>,
    pub input: Vec<u8>,
}

/// The stream whose leader serves a verb.
pub fn stream_of(verb: &str) -> &'static str {
    match verb {
        "write" | "output" => OUTPUT_STREAM,
        "schedule" | "unschedule" | "schedules" => SCHEDULE_STREAM,
        _ => STREAM,
    }
}

/// Whether only the server stores messages under a stream's pattern. No publish is routed there.
pub fn is_unrouted(stream: &str, pattern: &str) -> bool {
    matches!((stream, pattern), (OUTPUT_STREAM, OUTPUT_PATTERN) | (SCHEDULE_STREAM, SCHEDULE_PATTERN))
}

fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

pub fn is_capability(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(is_word_byte);
    text.len() <= CAPABILITY_BYTES_MAX
        && text.split('.').all(is_word)
        && text.split('.').count() <= CAPABILITY_WORDS_MAX
}

/// Whether the text is an id or a key in the one form that clients may send.
pub fn is_token(token: &str) -> bool {
    const ESCAPED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    let is_canonical = || {
        let text = decode(token.as_bytes());
        !text.contains(char::is_control)
            && percent_encoding::utf8_percent_encode(&text, ESCAPED).to_string() == token
    };
    (1..=TOKEN_BYTES_MAX).contains(&token.len()) && (token.bytes().all(is_word_byte) || is_canonical())
}

/// Reverses percent-encoding.
pub fn decode(encoded: &[u8]) -> String {
    percent_encoding::percent_decode(encoded).decode_utf8_lossy().into_owned()
}

/// The name of the stream of a capability's queue.
pub fn queue_stream(capability: &str) -> String {
    format!("{QUEUES}{}", capability.replace('.', "~"))
}

/// Splits the subject of a record into the task's id and the kind of record, such as `working.1`.
pub fn split_record(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(RECORDS)?.split_once('.')
}

pub fn record_subject(id: &str, kind: &str) -> String {
    [RECORDS, id, ".", kind].concat()
}

/// The subject of a record in a series. The index hashes the token of the id, so each of the many links to
/// children has a token of its own.
pub fn series_subject(id: &str, kind: &str, number: u64) -> String {
    let number = &number.to_compact_string();
    match kind {
        CHILD_LINKS => [RECORDS, id, "~", number, ".child"].concat(),
        _ => [RECORDS, id, ".", kind, number].concat(),
    }
}

/// The answer to a refused request, and the length of its header block. `err_code` is JetStream's, or 0.
pub fn refusal(status: u16, err_code: u16, description: &str) -> (Vec<u8>, usize) {
    let code = if err_code == 0 { status } else { Error::new(err_code, "").code };
    let line: String = description.chars().filter(|letter| matches!(letter, ' '..='~')).take(200).collect();
    let block = format!("NATS/1.0 {status} {line}\r\n\r\n");
    let body = json!({ "error": { "code": code, "err_code": err_code, "description": description } });
    (format!("{block}{body}").into_bytes(), block.len())
}

pub fn verb_of(subject: &str) -> Option<&str> {
    subject.strip_prefix(REQUESTS)?.split('.').next()
}

/// Whether the subject is that of a request that may wait for the end or the output of its task.
pub fn is_waiting_request(subject: &str) -> bool {
    matches!(verb_of(subject), Some("wait" | "call" | "output"))
}

pub fn is_submission(subject: &str) -> bool {
    matches!(verb_of(subject), Some("submit" | "call"))
}

/// Whether a quorum must confirm the leader before it serves a request. A commit does that for a change, and
/// the ledger's answer does it for the end of a task's output.
pub fn needs_confirmed_leader(subject: &str, is_ledger: impl Fn() -> bool) -> bool {
    match verb_of(subject) {
        Some("submit" | "call" | "write") => false,
        Some("output") => is_ledger(),
        _ => true,
    }
}
