//! The client's side of MQTT 3.1.1, with QoS 0 or 1. A subject's dots become the slashes of a topic.

use super::messages::{Incoming, Message, Outgoing, Parsed, number_of};
use ringbolt_protocol::mqtt::decode::{Frame, frame};
use ringbolt_protocol::mqtt::encode::packet;
use ringbolt_protocol::varint;
use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU32, Ordering};

const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const PUBLISH: u8 = 0x30;
const QOS_1: u8 = 0x02;
const PUBACK: u8 = 0x40;
const SUBSCRIBE: u8 = 0x82;
const SUBACK: u8 = 0x90;
/// Packets are answered in order, so it is a barrier.
pub(super) const PINGREQ: [u8; 2] = [0xc0, 0];
const PINGRESP: u8 = 0xd0;
const CLEAN_SESSION: u8 = 2;

/// The persistent sessions that this process has started and not deleted.
static SESSIONS: AtomicU32 = AtomicU32::new(0);

/// For a clean session, the server makes up a client id.
pub(super) fn greet(is_persistent: bool, out: &mut Vec<u8>) {
    match is_persistent {
        true => connect(&client_id(SESSIONS.fetch_add(1, Ordering::Relaxed)), 0, out),
        false => connect("", CLEAN_SESSION, out),
    }
}

/// For each session that was started, the CONNECT that deletes it.
pub fn session_deletions() -> impl Iterator<Item = Vec<u8>> {
    (0..SESSIONS.swap(0, Ordering::Relaxed)).map(|number| {
        let mut out = Vec::new();
        connect(&client_id(number), CLEAN_SESSION, &mut out);
        out
    })
}

fn client_id(number: u32) -> String {
    // Generators in two containers can have the same process id.
    static TOKEN: LazyLock<u32> = LazyLock::new(|| RandomState::new().hash_one(()) as u32);
    format!("loadgen-{:08x}-{number}", *TOKEN)
}

fn connect(client_id: &str, flags: u8, out: &mut Vec<u8>) {
    // Level 4 is 3.1.1, and there is no keep-alive.
    packet(CONNECT, &[&field("MQTT"), &[4, flags, 0, 0], &field(client_id)], out);
}

#[inline]
pub(crate) fn acknowledge(id: u16, out: &mut Vec<u8>) {
    packet(PUBACK, &[&id.to_be_bytes()], out);
}

pub(super) fn subscribe(pattern: &str, qos: u8, out: &mut Vec<u8>) {
    let filter = pattern.replace('.', "/").replace('*', "+");
    packet(SUBSCRIBE, &[&[0, 1], &field(&filter), &[qos]], out);
}

#[inline]
pub(super) fn publish_head(message: &Outgoing<'_>, has_qos_1: bool, out: &mut Vec<u8>) {
    out.push(if has_qos_1 { PUBLISH | QOS_1 } else { PUBLISH });
    let body_bytes = 2 + 2 * usize::from(has_qos_1) + message.subject.len() + message.payload_bytes;
    varint::encode(body_bytes as u32, out);
    out.extend_from_slice(&(message.subject.len() as u16).to_be_bytes());
    out.extend(message.subject.bytes().map(|byte| if byte == b'.' { b'/' } else { byte }));
    if has_qos_1 {
        let id = 1 + message.sequence % u32::from(u16::MAX);
        out.extend_from_slice(&(id as u16).to_be_bytes());
    }
}

#[inline]
pub(super) fn parse(input: &[u8]) -> Parsed<'_> {
    let Some(&kind) = input.first() else { return Ok(None) };
    let known = kind & 0xf0 == PUBLISH || matches!(kind, CONNACK | PUBACK | SUBACK | PINGRESP);
    if !known {
        return Err(format!("unexpected MQTT packet type: {kind:#04x}"));
    }
    let Some(Frame { body, end }) = frame(input).map_err(|_| "not an MQTT length")? else { return Ok(None) };
    let Some(body) = input.get(body..end) else { return Ok(None) };
    let incoming = match kind & 0xf0 {
        PUBLISH => message(body, kind & QOS_1 != 0)?,
        PINGRESP => Incoming::InForce,
        CONNACK if body.get(1) != Some(&0) => Incoming::Closing("the connection was refused"),
        SUBACK if body.last() == Some(&0x80) => Incoming::Refused("the subscription was refused"),
        _ => Incoming::Other,
    };
    Ok(Some((incoming, end)))
}

#[inline]
fn message(body: &[u8], has_qos_1: bool) -> Result<Incoming<'_>, String> {
    let wrong = || "not an MQTT message".to_owned();
    let (length, rest) = body.split_first_chunk::<2>().ok_or_else(wrong)?;
    let (topic, payload) = rest.split_at_checked(u16::from_be_bytes(*length).into()).ok_or_else(wrong)?;
    let subject = number_of(topic, b'/').ok_or_else(wrong)?;
    let message = Message { subscription: subject + 1, payload, ..Message::default() };
    if !has_qos_1 {
        return Ok(Incoming::Message(message));
    }
    let (id, payload) = payload.split_first_chunk().ok_or_else(wrong)?;
    Ok(Incoming::Unacknowledged(u16::from_be_bytes(*id), Message { payload, ..message }))
}

fn field(text: &str) -> Vec<u8> {
    [&(text.len() as u16).to_be_bytes(), text.as_bytes()].concat()
}
