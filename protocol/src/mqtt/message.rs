//! Carries the flags and properties of an MQTT message in a header block, and reads them from one.
//!
//! A user property is a header of its name if a header can hold it. Other values are percent-encoded.

use super::Qos;
use super::decode::Publish;
use super::properties::{
    self, CONTENT_TYPE, CORRELATION_DATA, MESSAGE_EXPIRY, PAYLOAD_FORMAT, USER_PROPERTY, Value,
};
use super::topic::hex_byte;
use super::wire::forwardable_text;
use crate::decimal;
use crate::headers::{self, MQTT_STORED, VERSION_LINE};

/// The QoS, as in nats-server.
const QOS: &str = "Nmqtt-Pub";
const RETAIN: &str = "Mqtt-Retain";
/// When the message expires, in Unix milliseconds.
pub const EXPIRES: &str = "Mqtt-Expires";
const FORMAT: &str = "Mqtt-Payload-Format";
const TYPE: &str = "Mqtt-Content-Type";
const CORRELATION: &str = "Mqtt-Correlation-Data";
/// A user property as `NAME=VALUE`.
const PROPERTY: &str = "Mqtt-Property";

/// The headers that decide how a message is delivered.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DeliveryHeaders {
    pub qos: Qos,
    pub retain: bool,
    pub expires_unix_millis: Option<u64>,
    /// The value of [`MQTT_STORED`].
    pub stored: Option<u64>,
    /// The block has headers that become properties.
    pub has_properties: bool,
}

impl DeliveryHeaders {
    pub fn read(block: &[u8]) -> DeliveryHeaders {
        let mut found = DeliveryHeaders::default();
        for (name, value) in entries(block) {
            let number = || decimal::parse(value, 19);
            if name == QOS.as_bytes() {
                found.qos = number().and_then(|level| Qos::of(level.try_into().ok()?)).unwrap_or_default();
            } else if name == MQTT_STORED.as_bytes() {
                found.stored = number();
            } else if name == RETAIN.as_bytes() {
                found.retain = value == b"1";
            } else if name == EXPIRES.as_bytes() {
                found.expires_unix_millis = number();
            } else {
                found.has_properties = true;
            }
        }
        found
    }
}

/// The seconds until a message expires, rounded up, or `None` if it has expired.
pub fn seconds_left(expires_unix_millis: u64, unix_millis: u64) -> Option<u32> {
    let millis = expires_unix_millis.checked_sub(unix_millis).filter(|&millis| millis > 0)?;
    Some(millis.div_ceil(1000).try_into().unwrap_or(u32::MAX))
}

/// Appends the header block of a message. The response topic is not part of it, but becomes the reply
/// subject.
pub fn write_block(publish: &Publish<'_>, unix_millis: u64, out: &mut Vec<u8>) {
    out.extend_from_slice(VERSION_LINE);
    headers::put(QOS, &[b'0' + publish.qos as u8], out);
    if publish.retain {
        headers::put(RETAIN, b"1", out);
    }
    for property in publish.properties.iter() {
        match property {
            (PAYLOAD_FORMAT, Value::Flag(format)) => headers::put(FORMAT, &[b'0' + format], out),
            // Mosquitto and some clients take 0 for no expiry.
            (MESSAGE_EXPIRY, Value::Long(seconds @ 1..)) => {
                let expires = unix_millis + 1000 * u64::from(seconds);
                headers::put(EXPIRES, expires.to_string().as_bytes(), out);
            }
            (CONTENT_TYPE, Value::Text(text)) => headers::put(TYPE, &escaped(text.as_bytes(), b""), out),
            (CORRELATION_DATA, Value::Binary(bytes)) => headers::put(CORRELATION, &escaped(bytes, b""), out),
            (_, Value::Pair(name, value)) if is_header(name, value) => {
                headers::put(name, value.as_bytes(), out);
            }
            (_, Value::Pair(name, value)) => {
                let parts = [escaped(name.as_bytes(), b"="), escaped(value.as_bytes(), b"")];
                headers::put(PROPERTY, &parts.join(&b'='), out);
            }
            _ => {}
        }
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends the properties for the headers of a block, except the expiry. Those that MQTT cannot hold are left
/// out.
pub fn write_properties(block: &[u8], out: &mut Vec<u8>) {
    // A client would close its connection at a repeated property.
    let mut seen = 0u64;
    let mut put = |id: u8, value: Option<Value<'_>>| {
        if let Some(value) = value.filter(|_| id == USER_PROPERTY || seen & 1 << id == 0) {
            seen |= 1 << id;
            properties::put(id, value, out);
        }
    };
    for (name, value) in entries(block) {
        match str::from_utf8(name) {
            Ok(QOS | RETAIN | EXPIRES | MQTT_STORED) | Err(_) => {}
            Ok(FORMAT) => put(PAYLOAD_FORMAT, Some(Value::Flag((value == b"1").into()))),
            Ok(TYPE) => put(CONTENT_TYPE, string(&unescaped(value)).map(Value::Text)),
            Ok(CORRELATION) => put(CORRELATION_DATA, field(&unescaped(value)).map(Value::Binary)),
            Ok(PROPERTY) => {
                let mut parts = value.splitn(2, |&byte| byte == b'=').map(unescaped);
                let [name, value] = [(); 2].map(|()| parts.next().unwrap_or_default());
                put(USER_PROPERTY, pair(&name, &value));
            }
            Ok(_) => put(USER_PROPERTY, pair(name, value)),
        }
    }
}

/// The names and values of a block's headers.
fn entries(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    headers::lines(block).skip(1).filter_map(|line| {
        let colon = line.iter().position(|&byte| byte == b':')?;
        Some((&line[..colon], line[colon + 1..].trim_ascii()))
    })
}

/// Whether a user property reads back unchanged as a header, and is none of those above.
fn is_header(name: &str, value: &str) -> bool {
    let is_token = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    let starts_with =
        |prefix: &str| name.get(..prefix.len()).is_some_and(|own| own.eq_ignore_ascii_case(prefix));
    !name.is_empty()
        && name.bytes().all(is_token)
        && !["Mqtt-", "Nmqtt-"].into_iter().any(starts_with)
        && value.trim() == value
        && headers::one_line(value) == value
}

fn escaped(bytes: &[u8], also: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len());
    for &byte in bytes {
        if byte.is_ascii_graphic() && byte != b'%' && !also.contains(&byte) {
            out.push(byte);
        } else {
            out.push(b'%');
            out.extend([byte >> 4, byte & 15].map(|digit| b"0123456789ABCDEF"[usize::from(digit)]));
        }
    }
    out
}

fn unescaped(mut text: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let escape = if let [b'%', high, low, ..] = text { hex_byte(*high, *low) } else { None };
        out.push(escape.unwrap_or(*first));
        text = if escape.is_some() { &rest[2..] } else { rest };
    }
    out
}

fn field(bytes: &[u8]) -> Option<&[u8]> {
    (bytes.len() <= u16::MAX.into()).then_some(bytes)
}

fn string(bytes: &[u8]) -> Option<&str> {
    forwardable_text(field(bytes)?).ok()
}

fn pair<'a>(name: &'a [u8], value: &'a [u8]) -> Option<Value<'a>> {
    Some(Value::Pair(string(name)?, string(value)?))
}
