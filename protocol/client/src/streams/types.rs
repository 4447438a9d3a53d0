//! The JSON documents of the JetStream API. Zero selects the server's default, and `extra` holds the fields
//! that have no member here.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::time::Duration;

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamConfig {
    pub name: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub subjects: Vec<String>,
    pub retention: Retention,
    pub storage: Storage,
    pub discard: Discard,
    pub num_replicas: usize,
    pub max_msgs: i64,
    pub max_bytes: i64,
    pub max_msgs_per_subject: i64,
    #[serde(with = "serde_nanos")]
    pub max_age: Duration,
    /// How long the stream remembers each `Nats-Msg-Id`.
    #[serde(with = "serde_nanos")]
    pub duplicate_window: Duration,
    pub allow_direct: bool,
    pub allow_rollup_hdrs: bool,
    pub deny_delete: bool,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Retention {
    #[default]
    Limits,
    Interest,
    WorkQueue,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Storage {
    #[default]
    File,
    Memory,
}

/// Whether a full stream removes old messages or refuses new ones.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Discard {
    #[default]
    Old,
    New,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
pub struct StreamInfo {
    pub config: StreamConfig,
    pub state: StreamState,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

impl StreamInfo {
    /// Whether this item of a list is a stream without a leader. Its `state` is then unknown, and zero.
    pub fn lacks_leader(&self) -> bool {
        self.extra
            .get("cluster")
            .is_some_and(|cluster| cluster["replicas"].is_array() && cluster["leader"].is_null())
    }
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct StreamState {
    pub messages: u64,
    pub bytes: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub consumer_count: u64,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PublishAck {
    pub stream: String,
    #[serde(rename = "seq")]
    pub sequence: u64,
    #[serde(default)]
    pub duplicate: bool,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerConfig {
    /// Without one, the server removes the consumer after `inactive_threshold`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub durable_name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub filter_subject: Option<String>,
    #[serde(flatten)]
    pub deliver_policy: DeliverPolicy,
    pub ack_policy: AckPolicy,
    #[serde(with = "serde_nanos")]
    pub ack_wait: Duration,
    pub max_deliver: i64,
    pub max_ack_pending: i64,
    #[serde(with = "serde_nanos")]
    pub inactive_threshold: Duration,
    pub headers_only: bool,
    pub mem_storage: bool,
    pub num_replicas: usize,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

/// Where a consumer or reader starts.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(tag = "deliver_policy", rename_all = "snake_case", try_from = "StartFields")]
pub enum DeliverPolicy {
    #[default]
    All,
    Last,
    New,
    LastPerSubject,
    ByStartSequence {
        opt_start_seq: u64,
    },
    /// An RFC 3339 time.
    ByStartTime {
        opt_start_time: String,
    },
}

/// Unlike a flattened enum, a struct may be absent and keeps its fields out of `extra`.
#[derive(Deserialize)]
struct StartFields {
    deliver_policy: Option<String>,
    opt_start_seq: Option<u64>,
    opt_start_time: Option<String>,
}

impl TryFrom<StartFields> for DeliverPolicy {
    type Error = String;

    fn try_from(fields: StartFields) -> Result<DeliverPolicy, String> {
        let name = fields.deliver_policy.as_deref().unwrap_or("all");
        Ok(match (name, fields.opt_start_seq.filter(|&sequence| sequence > 0), fields.opt_start_time) {
            ("all", None, None) => DeliverPolicy::All,
            ("last", None, None) => DeliverPolicy::Last,
            ("new", None, None) => DeliverPolicy::New,
            ("last_per_subject", None, None) => DeliverPolicy::LastPerSubject,
            ("by_start_sequence", Some(opt_start_seq), None) => {
                DeliverPolicy::ByStartSequence { opt_start_seq }
            }
            ("by_start_time", None, Some(opt_start_time)) => DeliverPolicy::ByStartTime { opt_start_time },
            (_, Some(_), Some(_)) => return Err("give either opt_start_seq or opt_start_time".into()),
            (_, Some(_), _) => return Err(r#"opt_start_seq needs deliver_policy "by_start_sequence""#.into()),
            (_, _, Some(_)) => return Err(r#"opt_start_time needs deliver_policy "by_start_time""#.into()),
            ("by_start_sequence", ..) => return Err(format!("{name} needs an opt_start_seq above 0")),
            ("by_start_time", ..) => return Err(format!("{name} needs opt_start_time")),
            _ => {
                let names = "all, last, new, last_per_subject, by_start_sequence or by_start_time";
                return Err(format!("deliver_policy must be {names}, not {name:?}"));
            }
        })
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AckPolicy {
    #[default]
    Explicit,
    All,
    None,
    /// For the consumers of mirrors and sources.
    #[serde(rename = "flow_control")]
    FlowControl,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct ConsumerInfo {
    pub stream_name: String,
    pub name: String,
    pub config: ConsumerConfig,
    pub delivered: Position,
    pub ack_floor: Position,
    pub num_pending: u64,
    pub num_ack_pending: u64,
    pub num_redelivered: u64,
    #[serde(flatten)]
    pub extra: Map<String, Value>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct Position {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}
