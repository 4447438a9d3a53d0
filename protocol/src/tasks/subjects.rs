//! The streams and subjects of tasks.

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
/// The prefix of the name of a capability's durable group.
pub const GROUP_PREFIX: &str = "task-";
/// The prefix of events, before the task's id and the kind of record or [`PROGRESS`].
pub const EVENTS: &str = "$TASK.event.";
pub const PROGRESS: &str = "progress";
pub const REQUEST_PATTERN: &str = "$TASKAPI.>";
pub const RECORD_PATTERN: &str = "$TASK.state.>";
pub const SUBMISSION_PATTERN: &str = "$TASK.state.*.submitted";
pub const EVENT_PATTERN: &str = "$TASK.event.>";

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
pub const CHILD_LINKS: &str = "child.";

/// The longest id or key, in its percent-encoded form.
pub const TOKEN_BYTES_MAX: usize = 200;
pub const CAPABILITY_BYTES_MAX: usize = 47;
pub const CAPABILITY_WORDS_MAX: usize = 8;

/// Whether a byte needs no percent-encoding in an id.
#[inline]
pub fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_'
}

pub fn is_capability(text: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.bytes().all(is_word_byte);
    text.len() <= CAPABILITY_BYTES_MAX
        && text.split('.').all(is_word)
        && text.split('.').count() <= CAPABILITY_WORDS_MAX
}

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

pub fn job_subject(capability: &str) -> String {
    [JOBS, capability].concat()
}

/// The name of the stream of a capability's queue.
#[inline]
pub fn queue_stream(capability: &str) -> String {
    format!("{QUEUES}{}", capability.replace('.', "~"))
}

/// Splits the subject of a record into the task's id and the kind of record, such as `working.1`.
#[inline]
pub fn split_record(subject: &str) -> Option<(&str, &str)> {
    subject.strip_prefix(RECORDS)?.split_once('.')
}

#[inline]
pub fn record_subject(id: &str, kind: &str) -> String {
    [RECORDS, id, ".", kind].concat()
}
