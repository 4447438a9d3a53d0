//! The JetStream requests behind those of MQTT clients, and what their replies mean.

use super::host::ShardHost;
use super::mqtt_output::StoreOutput;
use crate::base::ids::AccountId;
use crate::bus::mqtt::store_peers::{OUTAGE_NANOS_MAX, OUTBOX_KEY};
use crate::bus::mqtt::store_requests::{GROUP_KEY, Pull, Settlement};
use crate::limits::mqtt::MqttLimits;
use ringbolt_streams::mqtt_protocol::{
    COPIES, KEEPER, OUTBOX, QUEUED, QUEUED_MAX, RECORD_SEQUENCE, RECORDS, RETAINED, REWIND, STREAM, SUBJECT,
};
use ringbolt_streams::{Streams, codes};
use serde_json::{Value, json};

const SECOND: u64 = 1_000_000_000;
const NEVER_NANOS: u64 = 3650 * 86_400 * SECOND;
/// How long a pull waits for messages.
pub const PULL_NANOS: u64 = 20 * SECOND;
/// How long a pull waits that was widened for a large message. Another member may have taken that.
const WIDENED_PULL_NANOS: u64 = SECOND / 10;
/// The size of a pull and of a page. A larger message comes alone.
pub const PULL_BYTES: usize = 256 << 10;
const PAGE_MESSAGES: usize = 256;

/// A subject and a payload.
pub type ApiRequest = (String, Vec<u8>);

fn request(subject: String, body: &Value) -> ApiRequest {
    (subject, serde_json::to_vec(body).expect("a value is JSON"))
}

pub fn create_stream(account: AccountId, streams: &Streams, host: &ShardHost<'_, '_>) -> ApiRequest {
    let replicas = match host.bus.limits().mqtt.replicas {
        0 => host.replicas_for(account, STREAM, streams),
        replicas => replicas,
    };
    let bytes_max = host.required_bytes(account, replicas, 4);
    let config = json!({
        "name": STREAM, "description": "MQTT sessions and retained messages", "subjects": [SUBJECT],
        "storage": "file", "retention": "interest", "discard": "new", "max_bytes": bytes_max,
        "num_replicas": replicas,
        "allow_direct": true, "allow_rollup_hdrs": true, "allow_msg_ttl": true, "allow_atomic": true,
        "duplicate_window": host.bus.limits().mqtt.store_timeout_nanos + 10 * SECOND,
    });
    request(format!("$JS.API.STREAM.CREATE.{STREAM}"), &config)
}

fn create_consumer(name: &str, mut config: Value, action: &str) -> ApiRequest {
    config["durable_name"] = name.into();
    let mut body = json!({ "stream_name": STREAM, "action": action });
    body["config"] = config;
    request(format!("$JS.API.CONSUMER.CREATE.{STREAM}.{name}"), &body)
}

pub fn create_keeper() -> ApiRequest {
    let filters = [format!("{RECORDS}>"), format!("{RETAINED}>")];
    create_consumer(KEEPER, json!({ "filter_subjects": filters, "ack_policy": "explicit" }), "")
}

pub fn create_outbox(key: &str) -> ApiRequest {
    let config = json!({
        "filter_subjects": [format!("{COPIES}{key}.>")], "deliver_policy": "new", "ack_policy": "all",
        "ack_wait": NEVER_NANOS, "inactive_threshold": OUTAGE_NANOS_MAX, "metadata": { OUTBOX: "1" },
    });
    create_consumer(key, config, "")
}

pub fn define(
    key: &str,
    patterns: &[String],
    must_exist: bool,
    record_sequence: Option<u64>,
    limits: &MqttLimits,
) -> ApiRequest {
    if key.starts_with(OUTBOX_KEY) {
        return create_outbox(key);
    }
    let condition = record_sequence.map_or(String::new(), |sequence| sequence.to_string());
    if patterns.is_empty() {
        return (format!("$JS.API.CONSUMER.DELETE.{STREAM}.{key}"), condition.into_bytes());
    }
    // A session asks for redeliveries itself. A member reports its progress, unless its node has failed.
    let (policy, wait, threshold) = match key.starts_with(GROUP_KEY) {
        true => ("explicit", 15 * SECOND, 10 * SECOND),
        false => ("all", NEVER_NANOS, 60 * SECOND),
    };
    let filters: Vec<String> = patterns.iter().map(|pattern| format!("{QUEUED}{pattern}")).collect();
    let config = json!({
        "filter_subjects": filters, "deliver_policy": "new", "ack_policy": policy, "ack_wait": wait,
        "inactive_threshold": threshold, "max_waiting": 4096,
        "metadata": { QUEUED_MAX: limits.queued_max.to_string(), RECORD_SEQUENCE: condition },
    });
    create_consumer(key, config, if must_exist { "update" } else { "" })
}

pub fn consumer_names(offset: usize) -> ApiRequest {
    request(format!("$JS.API.CONSUMER.NAMES.{STREAM}"), &json!({ "offset": offset }))
}

/// The names in the answer to [`consumer_names`], which are sorted.
pub fn names_in(body: &[u8]) -> Vec<String> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    answer["consumers"].as_array().into_iter().flatten().filter_map(Value::as_str).map(Into::into).collect()
}

pub fn consumer_info(key: &str) -> ApiRequest {
    (format!("$JS.API.CONSUMER.INFO.{STREAM}.{key}"), Vec::new())
}

pub fn read_record(key: &str) -> ApiRequest {
    (format!("$JS.API.DIRECT.GET.{STREAM}.{RECORDS}{key}"), Vec::new())
}

pub fn read_page(prefix: &str, pattern: &str, from: u64) -> ApiRequest {
    let subject = format!("{prefix}{pattern}");
    let body =
        json!({ "seq": from, "next_by_subj": subject, "batch": PAGE_MESSAGES, "max_bytes": PULL_BYTES });
    request(format!("$JS.API.DIRECT.GET.{STREAM}"), &body)
}

/// `bytes` is 0 for no limit.
pub fn pull(
    &Pull { ref key, messages, rewinds, waits, .. }: &Pull,
    bytes: usize,
    is_widened: bool,
) -> ApiRequest {
    let start = if rewinds { REWIND } else { "{" };
    let expires = match (waits, is_widened) {
        (true, _) => PULL_NANOS,
        (false, true) => WIDENED_PULL_NANOS,
        (false, false) => 0,
    };
    let body = format!(
        r#"{start}"batch":{messages},"max_bytes":{bytes},"expires":{expires},"no_wait":{}}}"#,
        !waits
    );
    (format!("$JS.API.CONSUMER.MSG.NEXT.{STREAM}.{key}"), body.into_bytes())
}

pub fn settle(key: &str, sequence: u64, settlement: Settlement) -> ApiRequest {
    let verb: &[u8] = match settlement {
        Settlement::Done => b"",
        Settlement::Returned => b"-NAK",
        Settlement::Declined => br#"-NAK {"delay":100000000}"#,
        Settlement::InProgress => b"+WPI",
    };
    (format!("$JS.ACK.{STREAM}.{key}.1.{sequence}.0.0.0"), verb.to_vec())
}

/// What an error of the JetStream API means for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Problem {
    /// The request may succeed later.
    Passing,
    NoConsumer,
    WrongSequence,
    /// An earlier attempt was stored.
    Duplicate,
    Lasting,
}

/// The problem that a reply reports, if any.
pub fn problem_of(output: &StoreOutput) -> Option<(Problem, &str)> {
    let (status, error, description) = match output {
        StoreOutput::Status { status: 400.., error, description, .. } => {
            (output.status(), *error, &**description)
        }
        StoreOutput::NoResponders => (503, 0, "the stream does not answer"),
        _ => return None,
    };
    let problem = match (status, error) {
        (_, codes::NO_CONSUMER | codes::NO_CONSUMER_TO_UPDATE) => Problem::NoConsumer,
        (_, codes::WRONG_SEQUENCE | codes::SEQUENCE_CONFLICT) => Problem::WrongSequence,
        (_, codes::ATOMIC_DUPLICATE) => Problem::Duplicate,
        // The cluster lacks nodes or a leader, or the stream is being created or deleted.
        (_, codes::NO_PEERS | codes::NO_LEADER | codes::NAME_IN_USE | codes::NO_STREAM | codes::OFFLINE)
        | (429, _)
        | (503, 0) => Problem::Passing,
        _ => Problem::Lasting,
    };
    Some((problem, description))
}
