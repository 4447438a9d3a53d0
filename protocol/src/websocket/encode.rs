//! Encodes whole control frames, and frame headers for payloads that the caller already holds.

use super::opcode::{COMPRESSED, LAST, MASKED};
use super::{CONTROL_BYTES_MAX, HEAD_BYTES_MAX, Mask, Opcode};
use std::ops::Deref;

/// The suffix of a truncated close reason.
const CUT: &str = "...";

/// An encoded frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    bytes: [u8; HEAD_BYTES_MAX],
    length: u8,
}

/// The fields of a frame header.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame {
    pub opcode: Opcode,
    /// This is the final frame of its message.
    pub last: bool,
    /// The masking key of the payload. Servers do not mask.
    pub mask: Option<Mask>,
    pub payload_bytes: usize,
}

impl Frame {
    /// An unmasked binary message in a single frame, as a server sends it.
    pub fn message(payload_bytes: usize) -> Frame {
        Frame { opcode: Opcode::Binary, last: true, mask: None, payload_bytes }
    }

    /// Encodes the header.
    #[inline]
    pub fn head(&self) -> Head {
        let mut head = Head { bytes: [0; HEAD_BYTES_MAX], length: 0 };
        let flags = if self.last { LAST } else { 0 };
        let masked = if self.mask.is_some() { MASKED } else { 0 };
        head.push(&[flags | self.opcode as u8]);
        match self.payload_bytes {
            short @ ..=125 => head.push(&[masked | short as u8]),
            middling @ ..=0xffff => {
                head.push(&[masked | 126]);
                head.push(&(middling as u16).to_be_bytes());
            }
            long => {
                head.push(&[masked | 127]);
                head.push(&(long as u64).to_be_bytes());
            }
        }
        if let Some(Mask(key)) = self.mask {
            head.push(&key);
        }
        head
    }
}

impl Head {
    /// Marks the header as that of the first frame of a compressed message.
    pub fn compressed(mut self) -> Head {
        self.bytes[0] |= COMPRESSED;
        self
    }

    #[inline]
    fn push(&mut self, bytes: &[u8]) {
        let start = usize::from(self.length);
        self.bytes[start..start + bytes.len()].copy_from_slice(bytes);
        self.length += bytes.len() as u8;
    }
}

impl Deref for Head {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }
}

/// Appends an unmasked ping, pong or close frame. The payload is truncated to 125 bytes.
pub fn control(out: &mut Vec<u8>, opcode: Opcode, payload: &[u8]) {
    debug_assert!(opcode.is_control(), "messages are not copied");
    let payload = &payload[..payload.len().min(CONTROL_BYTES_MAX)];
    out.extend_from_slice(&Frame { opcode, ..Frame::message(payload.len()) }.head());
    out.extend_from_slice(payload);
}

/// Appends a close frame. The reason is truncated to 123 bytes.
pub fn close(out: &mut Vec<u8>, code: u16, reason: &str) {
    let room = CONTROL_BYTES_MAX - 2;
    let mut payload = Vec::with_capacity(CONTROL_BYTES_MAX);
    payload.extend_from_slice(&code.to_be_bytes());
    if reason.len() <= room {
        payload.extend_from_slice(reason.as_bytes());
    } else {
        let end = reason.floor_char_boundary(room - CUT.len());
        payload.extend_from_slice(&reason.as_bytes()[..end]);
        payload.extend_from_slice(CUT.as_bytes());
    }
    control(out, Opcode::Close, &payload);
}
