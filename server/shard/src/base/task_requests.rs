//! What a shard reads of a task request before the engine parses it.

use ringbolt_protocol::headers;
pub use ringbolt_protocol::tasks::subjects::{
    GROUP_PREFIX, RECORD_PATTERN, REQUEST_PATTERN, group_of, is_task_request, split_request,
};
use ringbolt_streams::task_protocol::{PARENT_CAPABILITY, Verb, is_submission};

/// The JetStream request that reads a record, and so any input or result.
pub const GET_RECORD: &str = "$JS.API.STREAM.MSG.GET.TASKS";
/// Marks a request that its user's rules forbid once an import has renamed it.
pub const BARRED: &str = "Nats-Task-Barred";
/// With this header line, `configure` creates no queue.
const NO_CREATION: &[u8] = b"Task-Create: false";
const OPTION_PREFIX: &[u8] = b"Task-";

/// The capability of the parent that a submission names. It is empty if there are several. The name counts
/// anywhere in the block, because the removal of another header may move it to the start of a line.
pub fn parent_capability(subject: &str, block: &[u8]) -> Option<String> {
    let text = is_submission(subject).then(|| String::from_utf8_lossy(block))?;
    let mut values = text.split(PARENT_CAPABILITY).skip(1).filter_map(|rest| rest.strip_prefix(':'));
    let first = values.next()?.split_once('\n').filter(|_| values.next().is_none());
    Some(first.map_or("", |(value, _)| value.trim_ascii()).to_owned())
}

/// Whether a request needs a right that no wildcard grants, such as that of a worker.
pub fn is_privileged_request(subject: &str, block: &[u8]) -> bool {
    Verb::of(subject).is_some_and(|(verb, _)| verb.is_of_worker() || verb.needs_own_rule())
        || parent_capability(subject, block).is_some()
}

/// Whether a request has crossed a service import. Nobody has checked that its sender has such a right here.
pub fn has_crossed_import(block: &[u8]) -> bool {
    headers::find(block, headers::REQUEST_INFO).is_some()
}

fn forbids_creation(line: &[u8]) -> bool {
    line.trim_ascii_end() == NO_CREATION
}

/// Whether a `configure` with these headers creates its queue.
pub fn creates_queue(block: &[u8]) -> bool {
    !headers::lines(block).any(forbids_creation)
}

/// The lines of a header block with which `configure` changes a queue.
pub fn option_lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_prefix = |start: &[u8]| start.eq_ignore_ascii_case(OPTION_PREFIX);
    headers::lines(block)
        .filter(move |line| line.get(..OPTION_PREFIX.len()).is_some_and(is_prefix))
        .filter(|line| !forbids_creation(line))
}
