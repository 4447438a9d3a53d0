//! The requests with which a server manages its own streams and consumers, and their answers.
//!
//! Tasks, durable groups, dead letters and MQTT use the JetStream API as a client would, so that forwarding,
//! limits and the audit log apply to them too. This module owns the subjects and the JSON of that exchange.
//! Its callers see only the configurations that the engine itself uses, so a wrong name does not compile.

use serde_json::{Map, Value, json};

use crate::base::codes;
use crate::base::error::RESTORING;
use crate::base::group_protocol::{SHOWN_TENANTS, STORED_TENANTS};
use crate::base::json::{from_stored, parse};
pub use crate::config::consumer::{AckPolicy, ConsumerConfig, DeliverPolicy};
pub use crate::config::stream::{Discard, Placement, Republish, Retention, StreamConfig};

/// Whether a request for a consumer may create it, change it, or do either.
#[derive(Clone, Copy, Debug)]
pub enum ConsumerAction {
    Create,
    Update,
    Either,
}

/// One request of the JetStream API.
#[derive(Clone, Debug)]
pub struct Call {
    pub subject: String,
    pub payload: Vec<u8>,
}

impl Call {
    /// `operation` is the subject after `$JS.API.`.
    pub fn new(operation: &str, payload: impl Into<Vec<u8>>) -> Call {
        Call { subject: format!("$JS.API.{operation}"), payload: payload.into() }
    }

    pub fn stream_info(stream: &str) -> Call {
        Call::new(&format!("STREAM.INFO.{stream}"), "")
    }

    pub fn consumer_info(stream: &str, consumer: &str) -> Call {
        Call::new(&format!("CONSUMER.INFO.{stream}.{consumer}"), "")
    }

    pub fn create_stream(config: &StreamConfig) -> Call {
        Call::new(&format!("STREAM.CREATE.{}", config.name), config.to_json().to_string())
    }

    pub fn update_stream(config: &StreamConfig) -> Call {
        Call::new(&format!("STREAM.UPDATE.{}", config.name), config.to_json().to_string())
    }

    /// The consumer must be durable.
    pub fn set_consumer(stream: &str, config: &ConsumerConfig, action: ConsumerAction) -> Call {
        let action = match action {
            ConsumerAction::Create => "create",
            ConsumerAction::Update => "update",
            ConsumerAction::Either => "",
        };
        let body = json!({ "stream_name": stream, "config": config.to_json(), "action": action });
        Call::new(&format!("CONSUMER.CREATE.{stream}.{}", config.durable_name), body.to_string())
    }
}

#[derive(Clone, Debug)]
pub struct StreamInfo {
    pub config: StreamConfig,
    pub messages: u64,
    pub bytes: u64,
}

#[derive(Clone, Debug)]
pub struct ConsumerInfo {
    pub config: ConsumerConfig,
    /// For a task queue: its pauses and some of its tenants' limits, in the form that clients get.
    pub pauses: Vec<Value>,
    pub shown_tenants: Map<String, Value>,
    /// The number of all tenants that have limits there.
    pub stored_tenants: u64,
}

/// The answer to a [`Call`] that reads, creates or changes a stream or a consumer.
#[derive(Clone, Debug)]
pub enum Answer {
    Stream(Box<StreamInfo>),
    Consumer(Box<ConsumerInfo>),
    /// A JetStream error code, and its description.
    Refused(u16, String),
    /// No answer has come in time, so the call may have taken effect.
    Lost,
}

impl Answer {
    /// `text` is empty after a timeout.
    pub fn read(text: &[u8]) -> Answer {
        let Ok(Value::Object(mut members)) = serde_json::from_slice(text) else { return Answer::Lost };
        let mut take = |name: &str| members.remove(name).unwrap_or_default();
        let (error, config, state) = (take("error"), take("config"), take("state"));
        if let Some(description) = error["description"].as_str() {
            let code = error["err_code"].as_u64().map_or(codes::NO_LEADER, |code| code as u16);
            return Answer::Refused(code, description.to_owned());
        }
        let number = |value: &Value| value.as_u64().unwrap_or(0);
        let answer = if take("stream_name").is_null() {
            let (messages, bytes) = (number(&state["messages"]), number(&state["bytes"]));
            from_stored(config).map(|config| Answer::Stream(StreamInfo { config, messages, bytes }.into()))
        } else {
            let pauses = take("task_pauses").as_array_mut().map(std::mem::take).unwrap_or_default();
            let shown_tenants = take(SHOWN_TENANTS).as_object_mut().map(std::mem::take).unwrap_or_default();
            let stored_tenants = number(&take(STORED_TENANTS));
            from_stored(config).map(|config| {
                Answer::Consumer(ConsumerInfo { config, pauses, shown_tenants, stored_tenants }.into())
            })
        };
        answer
            .unwrap_or_else(|error| Answer::Refused(codes::INVALID_JSON, format!("invalid answer: {error}")))
    }

    /// The error code of a refusal.
    pub fn code(&self) -> Option<u16> {
        match self {
            Answer::Refused(code, _) => Some(*code),
            _ => None,
        }
    }

    /// Why the call has not succeeded.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Answer::Stream(_) | Answer::Consumer(_) => None,
            Answer::Refused(_, description) => Some(description),
            Answer::Lost => Some("the JetStream API request timed out"),
        }
    }

    /// Whether the stream has no leader, or all of its nodes are down, or the call was lost with a leader.
    pub fn lacks_leader(&self) -> bool {
        matches!(self, Answer::Lost | Answer::Refused(codes::NO_LEADER | codes::OFFLINE, _))
    }

    pub fn is_being_restored(&self) -> bool {
        self.code() == Some(RESTORING.err_code) && self.failure() == Some(&RESTORING.description)
    }
}

/// The configuration in a client's request that creates a stream.
pub fn read_creation(payload: &[u8]) -> Option<StreamConfig> {
    parse(payload, false).ok()
}
