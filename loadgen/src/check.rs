//! Rejects workloads that cannot run. Each error names the flag to change.

use crate::dialect::Dialect;
use crate::production;
use crate::workload::{GROUP, Kind, Pacing, Workload};
use ringbolt_protocol::limits::{BATCH_MESSAGES_MAX, PAYLOAD_BYTES_MAX_DEFAULT};
use std::time::Duration;

pub const DURATION_MAX: Duration = Duration::from_secs(86_400);

pub fn check(workload: &Workload) -> Result<(), String> {
    fail(workload.publishers == 0, "--publishers must be at least 1")?;
    let senders_only = matches!(workload.kind, Kind::Churn | Kind::Sink);
    fail(workload.subscribers == 0 && !senders_only, "--subscribers must be at least 1")?;
    let may_stall = matches!(workload.kind, Kind::PubSub | Kind::FanOut);
    fail(workload.stalled > 0 && !may_stall, "--stalled requires --workload pubsub or fanout")?;
    fail(workload.stalled >= workload.subscribers.max(1), "--stalled must be less than --subscribers")?;
    fail(workload.subjects == 0, "--subjects must be at least 1")?;
    fail(workload.publishers > 65_535, "--publishers must not exceed 65535")?;
    fail(workload.duration.is_zero(), "--duration must be greater than zero")?;
    fail(workload.duration > DURATION_MAX, "--duration must not exceed 24 hours")?;
    check_dialect(workload)?;
    if workload.transport.production {
        check_production(workload)?;
    }
    if workload.transport.shm {
        fail(
            !matches!(workload.dialect, Dialect::Native | Dialect::Raw),
            "--shm requires --dialect native or raw",
        )?;
        fail(!workload.transport.is_plain(), "--shm cannot be combined with TLS or WebSocket")?;
        fail(workload.kind == Kind::Churn, "--shm does not support --workload churn")?;
    }
    let batches = workload.dialect == Dialect::Native
        && matches!(workload.kind, Kind::PubSub | Kind::FanOut | Kind::Sink);
    fail(
        workload.batch > 1 && !batches,
        "--batch requires --dialect native and --workload pubsub, fanout or sink",
    )?;
    fail(!(1..=BATCH_MESSAGES_MAX).contains(&workload.batch), "--batch must be between 1 and 1024")?;
    let frame_bytes = u64::from(workload.batch) * (workload.payload.largest() as u64 + 5);
    let too_long = workload.batch > 1 && frame_bytes > PAYLOAD_BYTES_MAX_DEFAULT as u64;
    fail(too_long, "--batch: a frame would exceed the server's default limit of 1 MiB")?;
    let sink = workload.kind == Kind::Sink && !matches!(workload.pacing, Pacing::Closed { .. });
    fail(sink, "--workload sink requires --closed")?;
    check_delivery(workload)?;
    let introduced = workload.subjects.div_ceil(workload.publishers) > 4096;
    fail(introduced, "--subjects must not exceed 4096 per publisher")
}

fn fail(is_wrong: bool, text: &str) -> Result<(), String> {
    if is_wrong { Err(text.to_owned()) } else { Ok(()) }
}

fn check_production(workload: &Workload) -> Result<(), String> {
    let require = |holds: bool, text: &str| fail(!holds, &format!("--production requires {text}"));
    let paths = production::PATHS.len() as u32;
    require(workload.dialect == Dialect::Nats, "--dialect nats")?;
    require(workload.kind == Kind::PubSub, "--workload pubsub")?;
    require(workload.other_nodes.is_empty(), "a single --address")?;
    require(workload.prefix == production::PREFIX, "the default --prefix")?;
    require(workload.wildcard_share == 0.0, "--wildcard-share 0")?;
    require(workload.subscribers.is_multiple_of(paths), &format!("a multiple of {paths} --subscribers"))?;
    require(workload.subjects >= workload.subscribers, "at least as many --subjects as --subscribers")
}

/// Not every protocol has what every workload needs.
fn check_dialect(workload: &Workload) -> Result<(), String> {
    let (kind, subjects) = (workload.kind, workload.subjects);
    let is_broadcast = matches!(kind, Kind::PubSub | Kind::FanOut);
    match workload.dialect {
        Dialect::Native | Dialect::Nats => Ok(()),
        Dialect::Redis | Dialect::Mqtt => fail(
            !is_broadcast && kind != Kind::Sink,
            "the Redis and MQTT dialects support only --workload pubsub, fanout or sink",
        ),
        Dialect::MqttQos1 | Dialect::MqttSessions => {
            fail(!is_broadcast, "MQTT with QoS 1 supports only --workload pubsub or fanout")?;
            let is_secured = workload.dialect == Dialect::MqttSessions && !workload.transport.is_plain();
            fail(is_secured, "--dialect mqtt-sessions does not support TLS")
        }
        Dialect::Raw => {
            fail(
                matches!(kind, Kind::Queue | Kind::Sink),
                "--dialect raw does not support --workload queue or sink",
            )?;
            let has_pairs =
                kind == Kind::Churn || subjects == workload.publishers && subjects <= workload.subscribers;
            fail(!has_pairs, "--dialect raw requires one subject per publisher and a subscriber for each")
        }
    }
}

fn check_delivery(workload: &Workload) -> Result<(), String> {
    let members = &workload.members;
    let headers = matches!(workload.dialect, Dialect::Native | Dialect::Nats) && workload.batch == 1;
    fail(
        !workload.lanes.is_empty() && !headers,
        "--lanes requires --dialect native or nats, and no batches",
    )?;
    fail(members.keys > 0 && !headers, "--keys requires --dialect native or nats")?;
    let is_word = !members.group.is_empty() && members.group.bytes().all(|byte| byte > b' ');
    fail(workload.dialect == Dialect::Nats && !is_word, "--group must not be empty or contain spaces")?;
    let answers = members.takes_time() || members.fails();
    let grouped = members.group != GROUP || answers || members.keys > 0;
    let words = "--group, --work, --nak, --silent and --keys require --workload queue";
    fail(grouped && workload.kind != Kind::Queue, words)?;
    let words = "--work, --nak and --silent require an ack group, such as --group 'workers;ack'";
    fail(answers && !members.group.contains(";ack"), words)?;
    fail(members.nak_share + members.silent_share > 1.0, "--nak and --silent must not add up to more than 1")
}
