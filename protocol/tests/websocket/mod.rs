//! WebSocket: frames however they are cut, and the request before them.

use crate::checks::websocket_frames;
use crate::checks::websocket_head;
use crate::checks::websocket_inflate;

mod bugs;
mod channel;
mod deflate;
mod frames;
mod upgrade;

use ringbolt_protocol::websocket::encode::Frame;
use ringbolt_protocol::websocket::{Mask, Opcode};

const MASK: Mask = Mask([0x37, 0xfa, 0x21, 0x3d]);

/// A frame as a client sends it.
fn frame(opcode: Opcode, last: bool, payload: &[u8]) -> Vec<u8> {
    let head = Frame { opcode, last, mask: Some(MASK), payload_bytes: payload.len() };
    let mut bytes = head.head().to_vec();
    let start = bytes.len();
    bytes.extend_from_slice(payload);
    MASK.clone().apply(&mut bytes[start..]);
    bytes
}

/// A head that claims a length and is followed by nothing.
fn claim(bytes: u64) -> Vec<u8> {
    let mut head = vec![0x82, 0xff];
    head.extend(bytes.to_be_bytes());
    head.extend(MASK.0);
    head
}
