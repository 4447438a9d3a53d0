//! Kinds of frames, and how long heads and control frames may be.

/// Longest head of a frame: two bytes, a length of eight, a mask of four.
pub const HEAD_BYTES_MAX: usize = 14;
/// Longest payload of a ping, pong or close.
pub const CONTROL_BYTES_MAX: usize = 125;

/// What a frame is.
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

/// Bits of the first byte of a frame: its message ends with it; it begins a compressed one.
pub(super) const LAST: u8 = 0x80;
pub(super) const COMPRESSED: u8 = 0x40;
/// Of the second.
pub(super) const MASKED: u8 = 0x80;
