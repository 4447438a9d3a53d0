//! The subjects, headers and names of tasks.

use crate::error::{Error, Result};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

/// The stream of all records. It keeps the first message of each subject.
pub const STREAM: &str = "TASKS";
pub const RECORDS: &str = "$TASK.state.>";
pub const SUBMISSIONS: &str = "$TASK.state.*.submitted";
/// Where the stream announces each record once it is stored.
pub const EVENTS: &str = "$TASK.event.>";
/// How the names of the queues' streams start.
pub const QUEUE_STREAMS: &str = "GROUP_task-";
pub const CONSUMER: &str = "members";

pub const ID: &str = "Task-Id";
pub const KEY: &str = "Task-Key";
pub const CAPABILITY: &str = "Task-Capability";
pub const DEADLINE: &str = "Task-Deadline";
pub const ATTEMPT: &str = "Task-Attempt";
pub const WORKER: &str = "Task-Worker";
pub const CANCELED: &str = "Task-Canceled";

/// These limits leave room for the rest of a subject or a group's name.
const TOKEN_BYTES_MAX: usize = 200;
const CAPABILITY_BYTES_MAX: usize = 47;
const CAPABILITY_PARTS_MAX: usize = 8;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_');

/// An id or a key, with its percent-encoded form for subjects and headers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Name {
    pub text: String,
    pub token: String,
}

impl Name {
    pub fn new(kind: &str, text: &str) -> Result<Name> {
        let token = utf8_percent_encode(text, ESCAPED).to_string();
        if text.is_empty() || text.contains(char::is_control) {
            Err(Error::Invalid(format!("task {kind} {text:?} is empty or has a control character")))
        } else if token.len() > TOKEN_BYTES_MAX {
            Err(Error::Invalid(format!(
                "a task {kind} has at most {TOKEN_BYTES_MAX} bytes, where each byte other than an ASCII \
                 letter, a digit, - or _ counts three times; this one has {}",
                token.len()
            )))
        } else {
            Ok(Name { text: text.to_owned(), token })
        }
    }

    /// `None` unless `new` would make this token.
    pub fn from_token(token: &str) -> Option<Name> {
        Name::new("id", &decode(token)).ok().filter(|name| name.token == token)
    }

    pub fn claim(&self) -> String {
        format!("$TASK.state.{}.claimed", self.token)
    }

    pub fn submitted(&self) -> String {
        format!("$TASK.state.{}.submitted", self.token)
    }

    /// Runs are numbered from 1 without gaps, so that they can be found without a search of the stream.
    pub fn run(&self, number: u64) -> String {
        format!("$TASK.state.{}.working.{number}", self.token)
    }

    pub fn end(&self) -> String {
        format!("$TASK.state.{}.final", self.token)
    }

    /// `kind` is `progress`, the end of a record's subject, or a wildcard.
    pub fn event(&self, kind: &str) -> String {
        format!("$TASK.event.{}.{kind}", self.token)
    }
}

pub fn decode(token: &str) -> String {
    percent_decode_str(token).decode_utf8_lossy().into_owned()
}

/// The durable group of a capability.
pub struct Queue {
    pub subject: String,
    pub group: String,
}

impl Queue {
    pub fn of(capability: &str) -> Result<Queue> {
        let is_word = |part: &str| {
            !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let parts = capability.split('.');
        let fits = capability.len() <= CAPABILITY_BYTES_MAX && parts.clone().count() <= CAPABILITY_PARTS_MAX;
        if !fits || !parts.clone().all(is_word) {
            return Err(Error::Invalid(format!(
                "capability {capability:?} must be up to {CAPABILITY_PARTS_MAX} words of ASCII letters, \
                 digits, - and _, joined by dots, and have at most {CAPABILITY_BYTES_MAX} bytes"
            )));
        }
        let group = format!("task-{}", capability.replace('.', "~"));
        Ok(Queue { subject: format!("$TASK.job.{capability}"), group })
    }

    pub fn stream(&self) -> String {
        format!("GROUP_{}", self.group)
    }

    /// The queue name of a subscription. `options` is empty or starts with `;`.
    pub fn name(&self, replicas: usize, options: &str) -> String {
        format!("{};ack;durable;ordered=header:{KEY};prefetch=1;replicas={replicas}{options}", self.group)
    }
}
