//! The subjects of task requests: `$TASKAPI.VERB.CAPABILITY`.

use ringbolt_protocol::headers;
use ringbolt_streams::task_protocol::REQUESTS;

/// The patterns of all requests, and of all records in the stream `TASKS`.
pub const REQUEST_PATTERN: &str = "$TASKAPI.>";
pub const RECORD_PATTERN: &str = "$TASK.state.>";
/// The request with which clients of version 0.3.0 read a record.
pub const GET_RECORD: &str = "$JS.API.STREAM.MSG.GET.TASKS";
/// The prefix of the name of a capability's durable group.
pub const GROUP_PREFIX: &str = "task-";
const OPTION_PREFIX: &[u8] = b"Task-";

#[inline]
pub fn is_task_request(subject: &str) -> bool {
    subject.starts_with(REQUESTS)
}

/// The verb and the capability of a request. The capability may be empty or invalid.
#[inline]
pub fn split_request(subject: &str) -> Option<(&str, &str)> {
    let rest = subject.strip_prefix(REQUESTS)?;
    Some(rest.split_once('.').unwrap_or((rest, "")))
}

/// The name of a capability's durable group, without options.
pub fn group_of(capability: &str) -> String {
    format!("{GROUP_PREFIX}{}", capability.replace('.', "~"))
}

/// The lines of a header block that are options of a request.
pub fn option_lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_prefix = |start: &[u8]| start.eq_ignore_ascii_case(OPTION_PREFIX);
    headers::lines(block).filter(move |line| line.get(..OPTION_PREFIX.len()).is_some_and(is_prefix))
}
