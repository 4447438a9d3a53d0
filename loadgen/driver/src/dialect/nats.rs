//! Adapts the NATS client codec to the generator.

use super::messages::{Incoming, Message, Outgoing, Parsed, number};
use super::{greetings, wrong_port};
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::nats::client::{self, Limits, ServerOp, encode};
use serde_json::{Value, json};
use std::sync::LazyLock;

/// The errors after which a server keeps the connection open.
const REFUSALS: [&str; 4] = ["Permissions Violation", "Subject'", "Group", "maximum subscriptions"];

pub(super) fn greet(out: &mut Vec<u8>) {
    // Encoded once, because the churn workload connects in a loop.
    static CONNECT: LazyLock<String> = LazyLock::new(|| connect(json!({})));
    out.extend_from_slice(CONNECT.as_bytes());
}

/// The line that presents these credentials, which may be none.
pub(crate) fn connect(mut options: Value) -> String {
    [options["verbose"], options["pedantic"]] = [false; 2].map(Value::from);
    [options["headers"], options["no_responders"]] = [true; 2].map(Value::from);
    [options["name"], options["lang"], options["version"]] =
        ["ringbolt-loadgen", "rust", env!("CARGO_PKG_VERSION")].map(Value::from);
    format!("CONNECT {options}\r\n")
}

pub(super) fn subscribe(subscription: u32, pattern: &str, group: Option<&str>, out: &mut Vec<u8>) {
    encode::subscribe(out, pattern.as_bytes(), group.map(str::as_bytes), subscription.to_string().as_bytes())
        .expect("--prefix and --group have been validated");
}

#[inline]
pub(super) fn publish_head(message: &Outgoing<'_>, out: &mut Vec<u8>) {
    let lane = header_of(message.priority);
    let keyed = message.key.map(|key| {
        let lines = lane.strip_suffix(b"\r\n").unwrap_or(b"NATS/1.0\r\n");
        [lines, format!("Key: {key}\r\n\r\n").as_bytes()].concat()
    });
    let block = keyed.as_deref().unwrap_or(lane);
    let reply = message.reply.map(str::as_bytes);
    encode::publish_head_unchecked(out, message.subject.as_bytes(), reply, block, message.payload_bytes);
}

/// The headers that put a message into its lane.
fn header_of(priority: Priority) -> &'static [u8] {
    match priority {
        Priority::Normal => b"",
        Priority::Critical => b"NATS/1.0\r\nRingbolt-Priority: critical\r\n\r\n",
        Priority::High => b"NATS/1.0\r\nRingbolt-Priority: high\r\n\r\n",
        Priority::Low => b"NATS/1.0\r\nRingbolt-Priority: low\r\n\r\n",
        Priority::Background => b"NATS/1.0\r\nRingbolt-Priority: background\r\n\r\n",
    }
}

#[inline]
pub(super) fn parse(input: &[u8]) -> Parsed<'_> {
    let Some((op, consumed)) = operation(input)? else { return Ok(None) };
    let incoming = match op {
        ServerOp::Message(client::Message { subject, sid, reply, headers, payload }) => {
            let subscription = number(sid).ok_or("received a message for an unknown subscription")? as u32;
            Incoming::Message(Message { subject, subscription, reply, correlation_id: 0, headers, payload })
        }
        ServerOp::Ping => Incoming::Ping,
        ServerOp::Pong => Incoming::InForce,
        ServerOp::Ok | ServerOp::Info(_) => Incoming::Other,
        ServerOp::Error(_) => {
            let text = str::from_utf8(&input[..consumed]).map_or("-ERR", str::trim_end);
            let is_refusal = REFUSALS.iter().any(|words| text.contains(words));
            if is_refusal { Incoming::Refused(text) } else { Incoming::Closing(text) }
        }
    };
    Ok(Some((incoming, consumed)))
}

/// The `INFO` with which `input` begins.
pub(crate) fn info(input: &[u8]) -> Option<Value> {
    let Ok(Some((ServerOp::Info(info), _))) = operation(input) else { return None };
    Some(serde_json::from_slice(info).unwrap_or_default())
}

/// An error if `input` begins with an `INFO` that does not fit the client's choice of TLS.
pub(crate) fn check_tls(input: &[u8], uses_tls: bool) -> Result<(), String> {
    let Some(info) = info(input) else { return Ok(()) };
    match (uses_tls, info["tls_required"] == true, info["tls_available"] == true) {
        (false, true, _) => Err(wrong_port::TLS_PORT.to_owned()),
        (true, false, false) => Err("the server does not offer TLS: leave out --tls and --ca".to_owned()),
        _ => Ok(()),
    }
}

/// The first operation in `input` and its length, if it is complete.
#[inline]
pub(crate) fn operation(input: &[u8]) -> Result<Option<(ServerOp<'_>, usize)>, String> {
    match client::parse(input, &Limits::DEFAULT) {
        Ok(client::Parsed::Op { op, consumed }) => {
            if let ServerOp::Info(info) = &op {
                greetings::record_info(info);
            }
            Ok(Some((op, consumed)))
        }
        Ok(_) => Ok(None),
        Err(error) => Err(wrong_port::instead_of(wrong_port::NATS_PORT, input)
            .unwrap_or_else(|| format!("{error}: \"{}\"", input[..input.len().min(40)].escape_ascii()))),
    }
}
