//! Random stream requests in both dialects. They share a few names and the subjects of the other traffic.

use super::words::{Manner, headers, once_in, payload, pick, subject};
use crate::harness::server::Server;
use ringbolt_protocol::native::streams::{Operation, StreamRequest};
use ringbolt_shard::internal::random::Random;
use ringbolt_testkit::server_program;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// Stream `a` stores `a.>`, and so on. `d.>` is left to durable groups.
const STREAMS: &[&str] = &["a", "b", "c"];
const CONSUMERS: &[&str] = &["x", "y"];

fn count(random: &mut Random, manner: Manner) -> u64 {
    let is_extreme = manner.rude && once_in(random, 10);
    pick(random, if is_extreme { &[u64::MAX, i64::MAX as u64, 1 << 32] } else { &[0, 0, 1, 3, 100] })
}

fn nanos(random: &mut Random, manner: Manner) -> u64 {
    let count = count(random, manner);
    count.checked_mul(100_000_000).unwrap_or(count)
}

fn stream_config(random: &mut Random, manner: Manner, name: &str) -> Value {
    json!({
        "name": name, "subjects": [format!("{name}.>")], "allow_direct": true, "max_bytes": 1 << 20,
        "storage": pick(random, &["file", "memory"]), "discard": pick(random, &["old", "new"]),
        "retention": pick(random, &["limits", "limits", "interest", "workqueue"]),
        "max_msgs": count(random, manner), "max_msgs_per_subject": count(random, manner),
        "max_age": nanos(random, manner),
        "republish": once_in(random, 5).then(|| json!({ "src": format!("{name}.>"), "dest": "c.>" })),
    })
}

fn consumer_config(random: &mut Random, manner: Manner, name: &str) -> Value {
    let is_push = once_in(random, 2);
    json!({
        "durable_name": name, "ack_policy": pick(random, &["explicit", "explicit", "all", "none"]),
        "deliver_policy": pick(random, &["all", "all", "last", "new"]), "headers_only": once_in(random, 5),
        "ack_wait": nanos(random, manner), "max_deliver": count(random, manner),
        "deliver_subject": is_push.then(|| subject(random, manner)),
        "deliver_group": (is_push && once_in(random, 3)).then_some("w"),
    })
}

/// A JetStream API request behind a subscription to its reply subject, or a subscription to a durable group.
pub fn nats_request(random: &mut Random, manner: Manner) -> Vec<u8> {
    let (stream, consumer, sid) = (pick(random, STREAMS), pick(random, CONSUMERS), random.below(40));
    let (number, both) = (count(random, manner), format!("{stream}.{consumer}"));
    let (call, names, body) = match random.below(40) {
        0..8 => {
            (pick(random, &["STREAM.CREATE", "STREAM.UPDATE"]), stream, stream_config(random, manner, stream))
        }
        8..16 => {
            let config = consumer_config(random, manner, consumer);
            ("CONSUMER.CREATE", &*both, json!({ "stream_name": stream, "config": config }))
        }
        16..26 => ("CONSUMER.MSG.NEXT", &*both, json!({ "batch": number, "expires": nanos(random, manner) })),
        26..30 => ("DIRECT.GET", stream, json!({ "seq": number, "batch": count(random, manner) })),
        30..33 => (
            pick(random, &["STREAM.PURGE", "STREAM.MSG.GET", "STREAM.MSG.DELETE"]),
            stream,
            json!({ "seq": number }),
        ),
        33..35 => (pick(random, &["STREAM.INFO", "CONSUMER.LIST", "STREAM.DELETE"]), stream, json!({})),
        35..38 => (pick(random, &["CONSUMER.INFO", "CONSUMER.DELETE"]), &*both, json!({})),
        _ => return format!("SUB d.> d;ack;durable;max=2;wait=100ms {sid}\r\n").into_bytes(),
    };
    let (reply, body) = (subject(random, manner), body.to_string());
    format!("SUB {reply} {sid}\r\nPUB $JS.API.{call}.{names} {reply} {}\r\n{body}\r\n", body.len()).into()
}

/// The body of a STREAM frame. Some operations are unknown to the server.
pub fn native_request(
    random: &mut Random,
    manner: Manner,
    inbox: u32,
    ack_subject: Option<&String>,
) -> Vec<u8> {
    let (operation, stream) = (Operation(random.below(14) as u8), pick(random, STREAMS));
    let subject = match (operation, ack_subject) {
        (Operation::Ack | Operation::Nak | Operation::Progress | Operation::Term, Some(ack)) => ack.clone(),
        (Operation::Publish | Operation::Last, _) => format!("{stream}.{}", subject(random, manner)),
        _ => format!("{stream}.>"),
    };
    let block = if once_in(random, 4) { headers(random, manner) } else { String::new() };
    let request = StreamRequest {
        operation,
        inbox,
        stream,
        consumer: if once_in(random, 5) { "" } else { pick(random, CONSUMERS) },
        subject: &subject,
        sequence: count(random, manner),
        wait_nanos: nanos(random, manner),
        messages_max: count(random, manner),
        bytes_max: 1 << 20,
        memory: once_in(random, 2),
        expects_last: once_in(random, 5),
        headers: block.as_bytes(),
        payload: &payload(random, manner),
        ..StreamRequest::default()
    };
    request.to_bytes()
}

pub fn assert_used(server: &Server) {
    let [streams, consumers, messages, flushes] =
        ["streams", "stream_consumers", "stream_messages", "stream_flushes_total"]
            .map(|name| server.metric(&format!("ringbolt_{name}")));
    println!("  {streams} streams, {consumers} consumers, {messages} stored messages, {flushes} flushes");
    assert!(streams + flushes > 0.0, "no client created a stream");
}

/// Verifies the store that a stopped server left in `directory`.
pub fn check_store(directory: &Path) {
    let mut command = Command::new(server_program());
    let output = command.args(["streams", "check"]).arg(directory).output().expect("the program runs");
    assert!(output.status.success(), "{output:?}");
}
