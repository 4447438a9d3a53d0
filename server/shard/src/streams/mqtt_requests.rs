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
use ringbolt_streams::own_api::{
    AckPolicy, Call, ConsumerAction, ConsumerConfig, DeliverPolicy, Discard, Retention, StreamConfig,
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

pub fn create_stream(account: AccountId, streams: &Streams, host: &ShardHost<'_, '_>) -> Call {
    let replicas = match host.bus.limits().mqtt.replicas {
        0 => host.replicas_for(account, STREAM, streams),
        replicas => replicas,
    };
    Call::create_stream(&StreamConfig {
        name: STREAM.into(),
        description: "MQTT sessions and retained messages".into(),
        subjects: vec![SUBJECT.into()],
        retention: Retention::Interest,
        discard: Discard::New,
        max_bytes: host.required_bytes(account, replicas, 4),
        num_replicas: replicas.into(),
        allow_direct: true,
        allow_rollup_hdrs: true,
        allow_msg_ttl: true,
        allow_atomic: true,
        duplicate_window: (host.bus.limits().mqtt.store_timeout_nanos + 10 * SECOND) as i64,
        ..StreamConfig::default()
    })
}

pub fn create_keeper() -> Call {
    let config = ConsumerConfig {
        durable_name: KEEPER.into(),
        filter_subjects: vec![format!("{RECORDS}>"), format!("{RETAINED}>")],
        ack_policy: AckPolicy::Explicit,
        ..ConsumerConfig::default()
    };
    Call::set_consumer(STREAM, &config, ConsumerAction::Either)
}

pub fn create_outbox(key: &str) -> Call {
    let config = ConsumerConfig {
        durable_name: key.into(),
        filter_subjects: vec![format!("{COPIES}{key}.>")],
        deliver_policy: DeliverPolicy::New,
        ack_policy: AckPolicy::All,
        ack_wait: NEVER_NANOS as i64,
        inactive_threshold: OUTAGE_NANOS_MAX as i64,
        metadata: [(OUTBOX.into(), "1".into())].into(),
        ..ConsumerConfig::default()
    };
    Call::set_consumer(STREAM, &config, ConsumerAction::Either)
}

pub fn define(
    key: &str,
    patterns: &[String],
    must_exist: bool,
    record_sequence: Option<u64>,
    limits: &MqttLimits,
) -> Call {
    if key.starts_with(OUTBOX_KEY) {
        return create_outbox(key);
    }
    let condition = record_sequence.map_or(String::new(), |sequence| sequence.to_string());
    if patterns.is_empty() {
        return Call::new(&format!("CONSUMER.DELETE.{STREAM}.{key}"), condition);
    }
    // A session asks for redeliveries itself. A member reports its progress, unless its node has failed.
    let (ack_policy, wait, threshold) = match key.starts_with(GROUP_KEY) {
        true => (AckPolicy::Explicit, 15 * SECOND, 10 * SECOND),
        false => (AckPolicy::All, NEVER_NANOS, 60 * SECOND),
    };
    let config = ConsumerConfig {
        durable_name: key.into(),
        filter_subjects: patterns.iter().map(|pattern| format!("{QUEUED}{pattern}")).collect(),
        deliver_policy: DeliverPolicy::New,
        ack_policy,
        ack_wait: wait as i64,
        inactive_threshold: threshold as i64,
        max_waiting: 4096,
        metadata: [(QUEUED_MAX.into(), limits.queued_max.to_string()), (RECORD_SEQUENCE.into(), condition)]
            .into(),
        ..ConsumerConfig::default()
    };
    Call::set_consumer(
        STREAM,
        &config,
        if must_exist { ConsumerAction::Update } else { ConsumerAction::Either },
    )
}

pub fn consumer_names(offset: usize) -> Call {
    Call::new(&format!("CONSUMER.NAMES.{STREAM}"), json!({ "offset": offset }).to_string())
}

/// The names in the answer to [`consumer_names`], which are sorted.
pub fn names_in(body: &[u8]) -> Vec<String> {
    let answer: Value = serde_json::from_slice(body).unwrap_or_default();
    answer["consumers"].as_array().into_iter().flatten().filter_map(Value::as_str).map(Into::into).collect()
}

pub fn read_record(key: &str) -> Call {
    Call::new(&format!("DIRECT.GET.{STREAM}.{RECORDS}{key}"), "")
}

pub fn read_page(prefix: &str, pattern: &str, from: u64) -> Call {
    let subject = format!("{prefix}{pattern}");
    let body =
        json!({ "seq": from, "next_by_subj": subject, "batch": PAGE_MESSAGES, "max_bytes": PULL_BYTES });
    Call::new(&format!("DIRECT.GET.{STREAM}"), body.to_string())
}

/// `bytes` is 0 for no limit.
pub fn pull(&Pull { ref key, messages, rewinds, waits, .. }: &Pull, bytes: usize, is_widened: bool) -> Call {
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
    Call::new(&format!("CONSUMER.MSG.NEXT.{STREAM}.{key}"), body)
}

pub fn settle(key: &str, sequence: u64, settlement: Settlement) -> Call {
    let verb: &[u8] = match settlement {
        Settlement::Done => b"",
        Settlement::Returned => b"-NAK",
        Settlement::Declined => br#"-NAK {"delay":100000000}"#,
        Settlement::InProgress => b"+WPI",
    };
    Call { subject: format!("$JS.ACK.{STREAM}.{key}.1.{sequence}.0.0.0"), payload: verb.to_vec() }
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
