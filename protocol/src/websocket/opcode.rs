//! Frame types, header bits, and the size limits of headers and control frames.

/// Maximum length of a frame header: two fixed bytes, eight for the length and four for the mask.
pub const HEAD_BYTES_MAX: usize = 14;
/// Maximum payload length of a ping, pong or close.
pub const CONTROL_BYTES_MAX: usize = 125;

/// The type of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Opcode {
    Continuation = 0,
    Text = 1,
    Binary = 2,
    Close = 8,
    Ping = 9,
    Pong = 10,
}

impl Opcode {
    pub fn from_bits(bits: u8) -> Option<Opcode> {
        let all =
            [Opcode::Continuation, Opcode::Text, Opcode::Binary, Opcode::Close, Opcode::Ping, Opcode::Pong];
        all.into_iter().find(|&opcode| opcode as u8 == bits)
    }

    pub fn is_control(self) -> bool {
        self as u8 >= Opcode::Close as u8
    }
}

/// Bits of a frame's first byte: FIN ends a message, and RSV1 starts a compressed one.
pub(super) const LAST: u8 = 0x80;
pub(super) const COMPRESSED: u8 = 0x40;
/// The mask bit in a frame's second byte.
pub(super) const MASKED: u8 = 0x80;
