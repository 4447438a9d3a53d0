//! The properties of version 5: their types, the packets that may carry them, and their encoding.

use super::Violation;
use super::wire::{Reader, forwardable_text, put_field, put_varint};

pub const PAYLOAD_FORMAT: u8 = 0x01;
pub const MESSAGE_EXPIRY: u8 = 0x02;
pub const CONTENT_TYPE: u8 = 0x03;
pub const RESPONSE_TOPIC: u8 = 0x08;
pub const CORRELATION_DATA: u8 = 0x09;
pub const SUBSCRIPTION_IDENTIFIER: u8 = 0x0b;
pub const SESSION_EXPIRY: u8 = 0x11;
pub const ASSIGNED_CLIENT_ID: u8 = 0x12;
pub const AUTHENTICATION_METHOD: u8 = 0x15;
pub const AUTHENTICATION_DATA: u8 = 0x16;
pub const REQUEST_PROBLEM_INFORMATION: u8 = 0x17;
pub const WILL_DELAY: u8 = 0x18;
pub const REQUEST_RESPONSE_INFORMATION: u8 = 0x19;
pub const RESPONSE_INFORMATION: u8 = 0x1a;
pub const SERVER_REFERENCE: u8 = 0x1c;
pub const REASON_STRING: u8 = 0x1f;
pub const RECEIVE_MAXIMUM: u8 = 0x21;
pub const TOPIC_ALIAS_MAXIMUM: u8 = 0x22;
pub const TOPIC_ALIAS: u8 = 0x23;
pub const MAXIMUM_QOS: u8 = 0x24;
pub const RETAIN_AVAILABLE: u8 = 0x25;
pub const USER_PROPERTY: u8 = 0x26;
pub const MAXIMUM_PACKET_SIZE: u8 = 0x27;

/// A set of properties, one bit each. Every packet may have user properties.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowed(u64);

impl Allowed {
    const MESSAGE: Allowed =
        Allowed::of(&[PAYLOAD_FORMAT, MESSAGE_EXPIRY, CONTENT_TYPE, RESPONSE_TOPIC, CORRELATION_DATA]);
    pub const PUBLISH: Allowed =
        Allowed(Allowed::MESSAGE.0 | 1 << TOPIC_ALIAS | 1 << SUBSCRIPTION_IDENTIFIER);
    pub const WILL: Allowed = Allowed(Allowed::MESSAGE.0 | 1 << WILL_DELAY);
    pub const CONNECT: Allowed = Allowed::of(&[
        SESSION_EXPIRY,
        AUTHENTICATION_METHOD,
        AUTHENTICATION_DATA,
        REQUEST_PROBLEM_INFORMATION,
        REQUEST_RESPONSE_INFORMATION,
        RECEIVE_MAXIMUM,
        TOPIC_ALIAS_MAXIMUM,
        MAXIMUM_PACKET_SIZE,
    ]);
    pub const ACK: Allowed = Allowed::of(&[REASON_STRING]);
    pub const SUBSCRIBE: Allowed = Allowed::of(&[SUBSCRIPTION_IDENTIFIER]);
    pub const UNSUBSCRIBE: Allowed = Allowed::of(&[]);
    pub const DISCONNECT: Allowed = Allowed::of(&[SESSION_EXPIRY, REASON_STRING, SERVER_REFERENCE]);

    fn is_of_message(self) -> bool {
        self.0 & Allowed::MESSAGE.0 == Allowed::MESSAGE.0
    }

    const fn of(ids: &[u8]) -> Allowed {
        match ids {
            [] => Allowed(1 << USER_PROPERTY),
            [first, rest @ ..] => Allowed(1 << *first | Allowed::of(rest).0),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Value<'a> {
    Flag(u8),
    Short(u16),
    Long(u32),
    Varint(u32),
    Text(&'a str),
    Binary(&'a [u8]),
    Pair(&'a str, &'a str),
}

/// Encoded properties, without their length.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Properties<'a>(pub &'a [u8]);

impl<'a> Properties<'a> {
    /// Reads the length and validates the properties of a client's packet.
    #[inline]
    pub(super) fn read(reader: &mut Reader<'a>, allowed: Allowed) -> Result<Properties<'a>, Violation> {
        let length = reader.varint()?;
        let properties = Properties(reader.take(length)?);
        if length > 0 {
            properties.check(allowed)?;
        }
        Ok(properties)
    }

    fn check(self, allowed: Allowed) -> Result<(), Violation> {
        let (mut reader, mut seen) = (Reader(self.0), 0u64);
        while !reader.0.is_empty() {
            let (id, value) = next(&mut reader)?;
            Violation::malformed("a property is not allowed in this packet")
                .when(allowed.0 & 1 << id == 0)?;
            Violation::protocol("a property is repeated").when(seen & 1 << id != 0 && id != USER_PROPERTY)?;
            seen |= 1 << id;
            Violation::protocol("a property has an invalid value").when(matches!(
                (id, value),
                (_, Value::Flag(2..) | Value::Varint(0))
                    | (RECEIVE_MAXIMUM, Value::Short(0))
                    | (MAXIMUM_PACKET_SIZE, Value::Long(0))
            ))?;
            match value {
                Value::Text(text) if allowed.is_of_message() => _ = forwardable_text(text.as_bytes())?,
                Value::Pair(name, text) if allowed.is_of_message() => {
                    forwardable_text(name.as_bytes())?;
                    forwardable_text(text.as_bytes())?;
                }
                _ => {}
            }
        }
        Ok(())
    }

    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The properties in their order, up to the first invalid one.
    pub fn iter(self) -> impl Iterator<Item = (u8, Value<'a>)> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || next(&mut reader).ok())
    }

    pub fn get(self, id: u8) -> Option<Value<'a>> {
        self.iter().find_map(|(own, value)| (own == id).then_some(value))
    }

    pub fn number(self, id: u8) -> Option<u32> {
        match self.get(id)? {
            Value::Flag(number) => Some(number.into()),
            Value::Short(number) => Some(number.into()),
            Value::Long(number) | Value::Varint(number) => Some(number),
            Value::Text(_) | Value::Binary(_) | Value::Pair(..) => None,
        }
    }

    pub fn text(self, id: u8) -> Option<&'a str> {
        if let Value::Text(text) = self.get(id)? { Some(text) } else { None }
    }
}

fn next<'a>(reader: &mut Reader<'a>) -> Result<(u8, Value<'a>), Violation> {
    let id = reader.byte()?;
    let value = match id {
        PAYLOAD_FORMAT | REQUEST_PROBLEM_INFORMATION | REQUEST_RESPONSE_INFORMATION => {
            Value::Flag(reader.byte()?)
        }
        MAXIMUM_QOS | RETAIN_AVAILABLE => Value::Flag(reader.byte()?),
        RECEIVE_MAXIMUM | TOPIC_ALIAS_MAXIMUM | TOPIC_ALIAS => Value::Short(reader.short()?),
        MESSAGE_EXPIRY | SESSION_EXPIRY | WILL_DELAY | MAXIMUM_PACKET_SIZE => Value::Long(reader.long()?),
        SUBSCRIPTION_IDENTIFIER => Value::Varint(reader.varint()? as u32),
        CONTENT_TYPE | RESPONSE_TOPIC | ASSIGNED_CLIENT_ID | AUTHENTICATION_METHOD => {
            Value::Text(reader.text()?)
        }
        RESPONSE_INFORMATION | SERVER_REFERENCE | REASON_STRING => Value::Text(reader.text()?),
        CORRELATION_DATA | AUTHENTICATION_DATA => Value::Binary(reader.binary()?),
        USER_PROPERTY => Value::Pair(reader.text()?, reader.text()?),
        _ => return Err(Violation::malformed("a property is unknown")),
    };
    Ok((id, value))
}

/// Appends a property. Its strings must be valid and shorter than 64 KiB.
pub fn put(id: u8, value: Value<'_>, out: &mut Vec<u8>) {
    out.push(id);
    match value {
        Value::Flag(number) => out.push(number),
        Value::Short(number) => out.extend_from_slice(&number.to_be_bytes()),
        Value::Long(number) => out.extend_from_slice(&number.to_be_bytes()),
        Value::Varint(number) => put_varint(number as usize, out),
        Value::Text(text) => put_field(text.as_bytes(), out),
        Value::Binary(bytes) => put_field(bytes, out),
        Value::Pair(name, value) => {
            put_field(name.as_bytes(), out);
            put_field(value.as_bytes(), out);
        }
    }
}
