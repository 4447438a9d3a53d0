//! Decodes the packets that a client sends.

use super::properties::{AUTHENTICATION_DATA, AUTHENTICATION_METHOD, Allowed, Properties};
use super::properties::{SESSION_EXPIRY, SUBSCRIPTION_IDENTIFIER};
use super::wire::{self, Reader};
use super::{AckKind, Qos, Reason, SubscriptionOptions, Version, Violation};
use crate::nats::Span;

/// The first byte of a CONNECT packet.
pub const CONNECT: u8 = 0x10;
/// The first byte of a PUBLISH packet with QoS 0 and without the retain flag.
pub const PLAIN_PUBLISH: u8 = 0x30;
/// The flag in the first byte of a packet that is sent again.
pub const DUPLICATE: u8 = 0x08;
/// The flag in the protocol level by which a bridge identifies itself to Mosquitto.
const BRIDGE: u8 = 0x80;

/// The extent of a packet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame {
    /// The length of the fixed header.
    pub body: usize,
    /// The length of the whole packet, which may exceed that of the input.
    pub end: usize,
}

/// Reads the fixed header at the start of `input`. Returns `None` if that is incomplete.
#[inline]
pub fn frame(input: &[u8]) -> Result<Option<Frame>, Violation> {
    let length = wire::varint(input.get(1..).unwrap_or_default())?;
    Ok(length.map(|(value, bytes)| Frame { body: 1 + bytes, end: 1 + bytes + value }))
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Packet<'a> {
    Publish(Publish<'a>),
    Ack(AckKind, u16, Reason),
    Subscribe(u16, Filters<'a>),
    Unsubscribe(u16, Filters<'a>),
    Ping,
    /// The reason, and a new session expiry in seconds.
    Disconnect(Reason, Option<u32>),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Publish<'a> {
    pub qos: Qos,
    pub retain: bool,
    /// 0 for QoS 0.
    pub id: u16,
    /// Not validated yet: see [`super::topic::subject_of`].
    pub topic: &'a [u8],
    pub properties: Properties<'a>,
    pub payload: &'a [u8],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Connect<'a> {
    /// The client is a broker that cannot ask for No Local and Retain As Published, but needs both.
    pub is_bridge: bool,
    pub clean_start: bool,
    pub keep_alive_seconds: u16,
    pub properties: Properties<'a>,
    pub client_id: &'a str,
    pub will: Option<Publish<'a>>,
    pub user: Option<&'a str>,
    pub password: Option<&'a [u8]>,
}

/// Omits the password, so that it stays out of logs.
impl std::fmt::Debug for Connect<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Connect").field("client_id", &self.client_id).finish_non_exhaustive()
    }
}

/// When a subscription gets the retained messages.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum RetainHandling {
    #[default]
    Always,
    IfNew,
    Never,
}

/// The validated entries of a SUBSCRIBE or UNSUBSCRIBE packet. The latter have default options.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filters<'a> {
    reader: Reader<'a>,
    /// The bits that an options byte may have. `None` if there is no such byte.
    option_bits: Option<u8>,
    identifier: u32,
}

impl<'a> Filters<'a> {
    fn read(&mut self) -> Result<(&'a str, SubscriptionOptions, RetainHandling), Violation> {
        let filter = self.reader.text()?;
        let Some(bits) = self.option_bits else {
            return Ok((filter, Default::default(), Default::default()));
        };
        let byte = self.reader.byte()?;
        Violation::malformed("a subscription has reserved options").when(byte & !bits != 0)?;
        let qos = Qos::of(byte & 3).ok_or(Violation::protocol("a subscription asks for QoS 3"))?;
        let handling = [RetainHandling::Always, RetainHandling::IfNew, RetainHandling::Never]
            .get(usize::from(byte >> 4))
            .ok_or(Violation::protocol("a subscription has retain handling 3"))?;
        let (no_local, retain_as_published) = (byte & 4 != 0, byte & 8 != 0);
        Violation::protocol("a shared subscription has No Local")
            .when(no_local && filter.starts_with("$share/"))?;
        Ok((
            filter,
            SubscriptionOptions { qos, no_local, retain_as_published, identifier: self.identifier },
            *handling,
        ))
    }

    fn checked(self) -> Result<Filters<'a>, Violation> {
        Violation::protocol("the packet has no topic filter").when(self.reader.0.is_empty())?;
        let mut rest = self;
        while !rest.reader.0.is_empty() {
            rest.read()?;
        }
        Ok(self)
    }
}

impl<'a> Iterator for Filters<'a> {
    type Item = (&'a str, SubscriptionOptions, RetainHandling);

    fn next(&mut self) -> Option<Self::Item> {
        self.read().ok()
    }
}

/// The version that the body of a CONNECT packet names.
pub fn version(body: &[u8]) -> Result<Version, Violation> {
    let mut reader = Reader(body);
    match (reader.binary()?, reader.byte()? & !BRIDGE) {
        (b"MQIsdp", 3) => Ok(Version::V3_1),
        (b"MQTT", 4) => Ok(Version::V3_1_1),
        (b"MQTT", 5) => Ok(Version::V5),
        (b"MQTT" | b"MQIsdp", _) => {
            Err(Violation::new(Reason::UNSUPPORTED_VERSION, "only MQTT 3.1, 3.1.1 and 5 are supported"))
        }
        _ => Err(Violation::malformed("the protocol name is not MQTT")),
    }
}

/// Decodes the body of a CONNECT packet.
pub fn connect(body: &[u8]) -> Result<Connect<'_>, Violation> {
    let (version, mut reader) = (version(body)?, Reader(body));
    reader.binary()?;
    let is_bridge = reader.byte()? & BRIDGE != 0 && version != Version::V5;
    // Version 3.1 ignores unused flags, and lets the packet end before its user name or password.
    let is_strict = version != Version::V3_1;
    let (flags, keep_alive_seconds) = (reader.byte()?, reader.short()?);
    let [is_reserved, clean_start, has_will, retain, has_password, has_user] =
        [0, 1, 2, 5, 6, 7].map(|bit| flags >> bit & 1 == 1);
    let qos = Qos::of(flags >> 3 & 3).ok_or(Violation::malformed("the will has QoS 3"))?;
    Violation::malformed("the reserved flag is set").when(is_strict && is_reserved)?;
    Violation::malformed("will flags are set without a will")
        .when(is_strict && !has_will && (retain || qos != Qos::AtMostOnce))?;
    Violation::malformed("a password needs a user name")
        .when(version != Version::V5 && has_password && !has_user)?;
    let properties = properties_of(&mut reader, version, Allowed::CONNECT)?;
    Violation::protocol("authentication data needs a method").when(
        properties.get(AUTHENTICATION_DATA).is_some() && properties.get(AUTHENTICATION_METHOD).is_none(),
    )?;
    let client_id = reader.text()?;
    let mut will = None;
    if has_will {
        let properties = properties_of(&mut reader, version, Allowed::WILL)?;
        will = Some(Publish {
            qos,
            retain,
            id: 0,
            properties,
            topic: reader.binary()?,
            payload: reader.binary()?,
        });
    }
    let has_user = has_user && (is_strict || !reader.0.is_empty());
    let user = has_user.then(|| reader.text()).transpose()?;
    let has_password = has_password && (is_strict || !reader.0.is_empty());
    let password = has_password.then(|| reader.binary()).transpose()?;
    reader.finish()?;
    Ok(Connect { is_bridge, clean_start, keep_alive_seconds, properties, client_id, will, user, password })
}

/// Decodes a packet that follows the CONNECT, from its first byte and its body.
#[inline]
pub fn packet(first: u8, body: &[u8], version: Version) -> Result<Packet<'_>, Violation> {
    let mut reader = Reader(body);
    if first & 0xf0 != PLAIN_PUBLISH {
        return other(first, reader, version);
    }
    let qos = Qos::of(first >> 1 & 3).ok_or(Violation::malformed("a message has QoS 3"))?;
    Violation::malformed("a message with QoS 0 has the DUP flag")
        .when(first & 0x0e == DUPLICATE && version != Version::V3_1)?;
    let topic = reader.binary()?;
    let id = if qos == Qos::AtMostOnce { 0 } else { reader.packet_id()? };
    let properties = properties_of(&mut reader, version, Allowed::PUBLISH)?;
    Violation::protocol("a client's message has a subscription identifier")
        .when(!properties.is_empty() && properties.get(SUBSCRIPTION_IDENTIFIER).is_some())?;
    Ok(Packet::Publish(Publish { qos, retain: first & 1 == 1, id, topic, properties, payload: reader.0 }))
}

fn other(first: u8, mut reader: Reader<'_>, version: Version) -> Result<Packet<'_>, Violation> {
    // Version 3.1 prescribes no flags. Its clients set DUP on any packet that they repeat.
    let first = match (version, first & 0xf0) {
        (Version::V3_1, kind @ (0x60 | 0x80 | 0xa0)) => kind | 2,
        (Version::V3_1, kind) => kind,
        _ => first,
    };
    let acks = [AckKind::PubAck, AckKind::PubRec, AckKind::PubRel, AckKind::PubComp];
    if let Some(kind) = acks.into_iter().find(|&kind| kind as u8 == first) {
        let id = reader.packet_id()?;
        return ending(reader, version, Allowed::ACK).map(|(reason, _)| Packet::Ack(kind, id, reason));
    }
    match first {
        0x82 => {
            let id = reader.packet_id()?;
            let properties = properties_of(&mut reader, version, Allowed::SUBSCRIBE)?;
            let identifier = properties.number(SUBSCRIPTION_IDENTIFIER).unwrap_or(0);
            let option_bits = Some(if version == Version::V5 { 0x3f } else { 0x03 });
            Ok(Packet::Subscribe(id, Filters { reader, option_bits, identifier }.checked()?))
        }
        0xa2 => {
            let id = reader.packet_id()?;
            properties_of(&mut reader, version, Allowed::UNSUBSCRIBE)?;
            Ok(Packet::Unsubscribe(id, Filters { reader, option_bits: None, identifier: 0 }.checked()?))
        }
        0xc0 => reader.finish().map(|()| Packet::Ping),
        0xe0 => {
            let (reason, properties) = ending(reader, version, Allowed::DISCONNECT)?;
            Ok(Packet::Disconnect(reason, properties.number(SESSION_EXPIRY)))
        }
        CONNECT => Err(Violation::protocol("CONNECT was repeated")),
        0x20 | 0x90 | 0xb0 | 0xd0 => Err(Violation::protocol("only a server sends this packet")),
        0xf0 => Err(Violation::protocol("AUTH needs an authentication method")),
        _ => Err(Violation::malformed("the packet type or its flags are reserved")),
    }
}

/// Reads the reason and the properties at the end of a packet. Both may be left out.
fn ending(
    mut reader: Reader<'_>,
    version: Version,
    allowed: Allowed,
) -> Result<(Reason, Properties<'_>), Violation> {
    let has_reason = version == Version::V5 && !reader.0.is_empty();
    let reason = if has_reason { Reason(reader.byte()?) } else { Reason::SUCCESS };
    let properties = if reader.0.is_empty() {
        Properties::default()
    } else {
        properties_of(&mut reader, version, allowed)?
    };
    reader.finish().map(|()| (reason, properties))
}

#[inline]
fn properties_of<'a>(
    reader: &mut Reader<'a>,
    version: Version,
    allowed: Allowed,
) -> Result<Properties<'a>, Violation> {
    if version == Version::V5 { Properties::read(reader, allowed) } else { Ok(Properties::default()) }
}

/// Fills `spans` with the whole plain PUBLISH packets at the start of `input` whose bodies start with `head`,
/// which is everything before the payload. The scan stops after `input_bytes_max`.
pub fn scan_run(
    input: &[u8],
    head: &[u8],
    payload_bytes_max: usize,
    input_bytes_max: usize,
    spans: &mut Vec<Span>,
) {
    spans.clear();
    let mut start = 0;
    while start < input_bytes_max
        && let rest @ [PLAIN_PUBLISH, ..] = &input[start..]
        && let Ok(Some(Frame { body, end })) = frame(rest)
        && let Some((own, payload)) = rest.get(body..end).and_then(|body| body.split_at_checked(head.len()))
        && payload.len() <= payload_bytes_max
        && crate::swar::same(own, head)
    {
        let [payload, end] = [start + body + head.len(), start + end].map(|offset| offset as u32);
        spans.push(Span { start: start as u32, payload, end });
        start = end as usize;
    }
}
