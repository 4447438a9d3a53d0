//! Encodes the packets that a server sends.

use super::decode::PLAIN_PUBLISH;
use super::wire::{put_field, put_varint, varint_bytes};
use super::{AckKind, Qos, Reason, Version};

pub const PING_RESPONSE: &[u8] = &[0xd0, 0];

/// The fields of a PUBLISH packet before its payload.
#[derive(Clone, Copy, Debug)]
pub struct PublishHead<'a> {
    pub version: Version,
    pub qos: Qos,
    pub retain: bool,
    pub is_duplicate: bool,
    /// Unused for QoS 0.
    pub id: u16,
    /// Shorter than 64 KiB.
    pub topic: &'a [u8],
    /// Unused before version 5.
    pub properties: &'a [u8],
}

impl PublishHead<'_> {
    /// The length of the whole packet.
    #[inline]
    pub fn packet_bytes(&self, payload_bytes: usize) -> usize {
        let body = self.body_bytes() + payload_bytes;
        1 + varint_bytes(body) + body
    }

    #[inline]
    fn body_bytes(&self) -> usize {
        let id = if self.qos == Qos::AtMostOnce { 0 } else { 2 };
        let properties = match self.version {
            Version::V3_1 | Version::V3_1_1 => 0,
            Version::V5 => varint_bytes(self.properties.len()) + self.properties.len(),
        };
        2 + self.topic.len() + id + properties
    }

    /// Appends the packet up to its payload. Returns the offset of the packet id in `out`.
    #[inline]
    pub fn put(&self, payload_bytes: usize, out: &mut Vec<u8>) -> usize {
        out.push(
            PLAIN_PUBLISH | u8::from(self.is_duplicate) << 3 | (self.qos as u8) << 1 | u8::from(self.retain),
        );
        put_varint(self.body_bytes() + payload_bytes, out);
        put_field(self.topic, out);
        let id_offset = out.len();
        if self.qos != Qos::AtMostOnce {
            out.extend_from_slice(&self.id.to_be_bytes());
        }
        if self.version == Version::V5 {
            put_varint(self.properties.len(), out);
            out.extend_from_slice(self.properties);
        }
        id_offset
    }
}

/// Appends a packet whose body consists of these parts.
pub fn packet(first: u8, parts: &[&[u8]], out: &mut Vec<u8>) {
    out.push(first);
    put_varint(parts.iter().map(|part| part.len()).sum(), out);
    for part in parts {
        out.extend_from_slice(part);
    }
}

/// The properties with their length, or nothing before version 5.
pub fn with_length(version: Version, properties: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    if version == Version::V5 {
        put_varint(properties.len(), &mut out);
        out.extend_from_slice(properties);
    }
    out
}

/// Appends nothing if an older version has no code for the reason, and the connection just closes.
pub fn connack(version: Version, has_session: bool, reason: Reason, properties: &[u8], out: &mut Vec<u8>) {
    let code = match reason {
        _ if version == Version::V5 => reason.0,
        Reason::MALFORMED | Reason::PROTOCOL_ERROR | Reason::INVALID_TOPIC | Reason::TOO_LARGE => return,
        Reason::SUCCESS => 0,
        Reason::UNSUPPORTED_VERSION => 1,
        Reason::INVALID_CLIENT_ID => 2,
        Reason::BAD_CREDENTIALS => 4,
        Reason::NOT_AUTHORIZED => 5,
        _ => 3,
    };
    let has_session = has_session && version != Version::V3_1;
    packet(0x20, &[&[has_session.into(), code], &with_length(version, properties)], out);
}

#[inline]
pub fn ack(version: Version, kind: AckKind, id: u16, reason: Reason, out: &mut Vec<u8>) {
    let [high, low] = id.to_be_bytes();
    if version == Version::V5 && reason != Reason::SUCCESS {
        out.extend_from_slice(&[kind as u8, 3, high, low, reason.0]);
    } else {
        out.extend_from_slice(&[kind as u8, 2, high, low]);
    }
}

/// The reason for a granted subscription is its QoS.
pub fn suback(version: Version, id: u16, reasons: &[Reason], out: &mut Vec<u8>) {
    let highest = if version == Version::V5 { u8::MAX } else { Reason::UNSPECIFIED.0 };
    let codes: Vec<u8> = reasons.iter().map(|reason| reason.0.min(highest)).collect();
    packet(0x90, &[&id.to_be_bytes(), &with_length(version, &[]), &codes], out);
}

pub fn unsuback(version: Version, id: u16, reasons: &[Reason], out: &mut Vec<u8>) {
    let codes: Vec<u8> = reasons.iter().filter(|_| version == Version::V5).map(|reason| reason.0).collect();
    packet(0xb0, &[&id.to_be_bytes(), &with_length(version, &[]), &codes], out);
}

/// Only version 5 lets a server send this packet.
pub fn disconnect(reason: Reason, properties: &[u8], out: &mut Vec<u8>) {
    packet(0xe0, &[&[reason.0], &with_length(Version::V5, properties)], out);
}
