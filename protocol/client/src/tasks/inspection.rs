//! What a task was given: its input, its state and the signals that it has taken.

use super::status::{Status, from_optional_base64, from_rfc3339, parse_json};
use super::task::Task;
use crate::error::Result;
use bytes::Bytes;
use ringbolt_protocol::tasks::Verb;
use serde::Deserialize;
use std::collections::BTreeMap;
use std::time::SystemTime;

/// A completed task has only its status here, unless its capability [keeps](super::Limits::keep) the rest.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Inspection {
    /// It has no `result`.
    pub status: Status,
    pub input: Option<Bytes>,
    /// How the caller has compressed the input.
    pub input_compression: Option<String>,
    /// The caller's headers. The server replaces secrets with `***`.
    pub headers: BTreeMap<String, String>,
    pub key: Option<String>,
    /// The state of the last checkpoint or suspension.
    pub checkpoint: Option<Bytes>,
    /// The last 24 signals that have woken the task, oldest first.
    pub taken: Vec<TakenSignal>,
}

/// A signal that has woken a task.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct TakenSignal {
    pub name: String,
    pub number: u64,
    /// The step that the signal has started.
    pub step: u64,
    /// `None` if it did not fit into the server's answer.
    #[serde(default, deserialize_with = "from_optional_base64")]
    pub data: Option<Bytes>,
    /// The note of the suspension that has taken the signal. A signal that was stored before 0.6.0 lacks
    /// this, the time and the user.
    pub question: Option<String>,
    /// When the signal was sent.
    #[serde(default, deserialize_with = "from_rfc3339")]
    pub time: Option<SystemTime>,
    /// Who has sent it.
    pub user: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Details {
    #[serde(deserialize_with = "from_optional_base64")]
    input: Option<Bytes>,
    input_compression: Option<String>,
    headers: BTreeMap<String, String>,
    key: Option<String>,
    #[serde(deserialize_with = "from_optional_base64")]
    checkpoint: Option<Bytes>,
    taken: Vec<TakenSignal>,
}

impl Task {
    /// Needs the permission to read the stream `TASKS`, or a rule that names the verb `inspect`.
    pub async fn inspect(&self) -> Result<Inspection> {
        self.learn_capability().await?;
        let request = self.write(Verb::Inspect)?.harmless();
        let answer = self.tasks.ask(&request).await?;
        let Details { input, input_compression, headers, key, checkpoint, taken } = parse_json(&answer)?;
        let status = Status::from_answer(&answer)?;
        Ok(Inspection { status, input, input_compression, headers, key, checkpoint, taken })
    }
}
