//! The message types and their JSON form.

use crate::error::{Error, invalid};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The most messages in one batch.
pub const BATCH_MESSAGES_MAX: usize = 65_536;

/// A typed message. Build the structs with `..Default::default()`, because later versions add fields.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "ringbolt", rename_all = "snake_case")]
#[non_exhaustive]
pub enum Message {
    Task(Task),
    TaskResult(TaskResult),
    Coordination(Coordination),
    Heartbeat(Heartbeat),
    /// Messages that share one payload, checksum and signature. Batches do not nest.
    Batch {
        messages: Vec<Message>,
    },
    /// Data that has no type of its own.
    Json {
        value: Value,
    },
    /// A type from a newer schema. It cannot be encoded; forward the original payload instead.
    #[serde(other)]
    Unknown,
}

/// Work for an agent.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Task {
    pub id: String,
    pub kind: String,
    #[serde(with = "base64_text")]
    pub input: Vec<u8>,
    /// What an agent needs to run the task.
    pub capabilities: Vec<String>,
    /// For the agent to observe. The server does not read it.
    pub deadline_unix_millis: Option<u64>,
}

/// The outcome of a [`Task`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskResult {
    pub task_id: String,
    pub status: Status,
    #[serde(with = "base64_text")]
    pub output: Vec<u8>,
    pub error: Option<String>,
    pub duration_micros: u64,
}

/// How a task ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Status {
    Succeeded,
    Failed,
    Cancelled,
    /// Not set, or a value from a newer schema.
    #[default]
    #[serde(other)]
    Unknown,
}

/// One step of an exchange between agents, such as a vote or a barrier.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Coordination {
    pub sender: String,
    /// Defined by the application, for example `propose`.
    pub action: String,
    pub topic: String,
    pub round: u64,
    pub participants: Vec<String>,
    #[serde(with = "base64_text")]
    pub data: Vec<u8>,
}

/// An agent's periodic report.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Heartbeat {
    pub agent: String,
    pub sequence: u64,
    /// Must be finite.
    pub load: f32,
    pub active_tasks: u32,
    pub sent_unix_millis: u64,
}

impl Message {
    /// Encodes the message for peers without FlatBuffers.
    pub fn to_json(&self) -> Result<Vec<u8>, Error> {
        self.check_encodable()?;
        serde_json::to_vec(self).map_err(invalid)
    }

    /// Decodes JSON. A value without the member `ringbolt` becomes [`Message::Json`].
    pub fn from_json(bytes: &[u8]) -> Result<Self, Error> {
        let value: Value =
            serde_json::from_slice(bytes).map_err(|why| invalid(format!("not JSON: {why}")))?;
        if !value["ringbolt"].is_string() {
            return Ok(Self::Json { value });
        }
        let message: Self = serde_json::from_value(value).map_err(invalid)?;
        message.check().map(|()| message)
    }

    /// The messages of a batch, or else this message alone.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::Batch { messages } => messages,
            single => std::slice::from_ref(single),
        }
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.items().len() > BATCH_MESSAGES_MAX {
            return Err(invalid(format!("a batch holds at most {BATCH_MESSAGES_MAX} messages")));
        }
        self.items().iter().try_for_each(|item| match item {
            Self::Batch { .. } => Err(invalid("a batch cannot contain a batch")),
            Self::Heartbeat(beat) if !beat.load.is_finite() => Err(invalid("the load must be finite")),
            _ => Ok(()),
        })
    }

    pub(crate) fn check_encodable(&self) -> Result<(), Error> {
        if self.items().contains(&Self::Unknown) {
            return Err(invalid("an unknown type cannot be encoded: forward the original payload"));
        }
        self.check()
    }
}

mod base64_text {
    use base64::prelude::{BASE64_STANDARD, Engine};
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    pub fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
        out.serialize_str(&BASE64_STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<u8>, D::Error> {
        let bytes = BASE64_STANDARD.decode(String::deserialize(input)?);
        bytes.map_err(|why| Error::custom(format!("bytes must be base64: {why}")))
    }
}
