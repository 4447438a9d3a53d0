//! The names of tasks from `ringbolt_protocol::tasks`, and those that only the server needs.

use compact_str::ToCompactString;
use ringbolt_protocol::headers;
pub use ringbolt_protocol::tasks::headers::*;
pub use ringbolt_protocol::tasks::subjects::*;
pub use ringbolt_protocol::tasks::{Effect, Verb};
use serde_json::json;

use crate::base::error::Error;
pub use crate::base::task_access::{
    AUTHORS, Author, AuthorRight, DENIED, Denied, JwtIssue, UNLOADED_ACCOUNT, UserKind,
};

/// The keys of a queue's options in the metadata of its consumer: a range such as `1s..5m`, and a duration.
pub const BACKOFF_KEY: &str = "ringbolt.task_backoff";
pub const TIMEOUT_KEY: &str = "ringbolt.task_timeout";
/// With the value `true`, completed tasks keep their input, state and signals.
pub const KEEP_KEY: &str = "ringbolt.task_keep";
/// The time at which an operator has last resumed the queue. Its change ends the pauses of tenants.
pub const RESUMED_KEY: &str = "ringbolt.task_resumed";

/// The stream of an account's dead letters.
pub const LETTER_STREAM: &str = "DEAD_LETTERS";
/// With `true` under this metadata key, the `max_bytes` and `discard` of that stream are choices. Without it
/// they may be defaults, so the server discards no failed job for size, and raises a size that it has given.
pub const AS_CONFIGURED_KEY: &str = "ringbolt.as_configured";
/// The record with which clients of version 0.3.0 have reserved an id. A deletion removes it.
pub const CLAIMED: &str = "claimed";
/// The first record of the series [`RUNS`]. With it, a task is `working`.
pub const FIRST_RUN: &str = "working.1";
/// Marks a parent's link to a deleted child.
pub const DELETED: &str = "Task-Deleted";
/// Only the server sends this header. It names the schedule of a submission that must not overlap with the
/// schedule's earlier tasks. The record `submitted` has the hash of that name.
pub const SERIES: &str = "Task-Series";
/// In the plan of a schedule: a day must match both day fields. The plans of earlier releases lack this
/// header, and so keep their times.
pub const BOTH_DAYS: &str = "Task-Both-Days";
/// Marks the copy of a task's end that goes to subscribers. A leaf link may carry it to another stream
/// `TASKS`, whose task with this id is a different one.
pub const STORED: &str = "Task-Stored";
/// The earliest time at which a submission may have been sent, on the monotonic clock of the node that its
/// client is connected to. That node sets this header.
pub const SINCE: &str = "Nats-Task-Since";
/// The nanoseconds for which a submission may have been under way when it entered a link.
pub const AGE: &str = "Nats-Task-Age";
/// Only the server sends this header, with the copy of a client's submission for which there is no queue yet.
/// The copy is refused like the original, but stores nothing.
pub const TRIAL: &str = "Nats-Task-Trial";
/// The only refusal of a submission with status 503 that neither a setup nor a short wait cures.
pub const CLOCKS_DISAGREE: &str = "a deadline or a delay needs the clocks of the servers to agree";
/// In a failure, the hashes of the ids that the worker has named in [`CAUSE`].
pub const CAUSES: &str = "Task-Causes";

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
    Verb::parse(verb).map_or(STREAM, Verb::stream)
}

/// Whether only the server stores messages under a stream's pattern. No publish is routed there.
pub fn is_unrouted(stream: &str, pattern: &str) -> bool {
    matches!((stream, pattern), (OUTPUT_STREAM, OUTPUT_PATTERN) | (SCHEDULE_STREAM, SCHEDULE_PATTERN))
}

/// An id or a key as it stands in headers and subjects.
pub fn encode(text: &str) -> compact_str::CompactString {
    const ESCAPED: &percent_encoding::AsciiSet =
        &percent_encoding::NON_ALPHANUMERIC.remove(b'-').remove(b'_');
    percent_encoding::utf8_percent_encode(text, ESCAPED).collect()
}

/// Whether the text is an id or a key in the one form that clients may send.
pub fn is_token(token: &str) -> bool {
    let is_canonical = || {
        let text = decode(token.as_bytes());
        !text.contains(char::is_control) && encode(&text) == token
    };
    (1..=TOKEN_BYTES_MAX).contains(&token.len()) && (token.bytes().all(is_word_byte) || is_canonical())
}

/// Reverses percent-encoding.
pub fn decode(encoded: &[u8]) -> String {
    percent_encoding::percent_decode(encoded).decode_utf8_lossy().into_owned()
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
    Verb::of(subject).is_some_and(|(verb, _)| verb.waits())
}

pub fn is_submission(subject: &str) -> bool {
    Verb::of(subject).is_some_and(|(verb, _)| verb.submits())
}

/// Whether a late copy of a request could undo a deletion, or change what has followed one.
pub fn needs_age(subject: &str, block: &[u8]) -> bool {
    Verb::of(subject).is_some_and(|(verb, _)| match verb {
        Verb::Submit | Verb::Call => [ID, TENANT].iter().any(|name| headers::find(block, name).is_some()),
        Verb::Configure => headers::find(block, TENANT).is_some(),
        _ => matches!(verb, Verb::Delete | Verb::Schedule | Verb::Cancel | Verb::Retry | Verb::Signal),
    })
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
