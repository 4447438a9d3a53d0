//! Errors in a peer's WebSocket frames.

use std::fmt;

/// Invalid input. The caller must close the connection and ignore the remaining bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// A frame is unmasked where masking is required, or masked where it is not allowed.
    Masking,
    /// Reserved bits are set that no negotiated extension defines.
    ReservedBits,
    Opcode(u8),
    /// The payload of a ping, pong or close is longer than 125 bytes.
    ControlLength,
    /// A ping, pong or close is fragmented.
    ControlFragment,
    /// A message starts before the previous one has ended.
    MessageInside,
    /// A continuation frame arrived outside a message.
    NoMessage,
    /// The highest bit of a 64-bit length is set.
    Length,
    /// The payload of a close is a single byte.
    CloseLength,
    CloseCode(u16),
    /// The reason in a close frame is not UTF-8.
    CloseReason,
    /// A text message is not UTF-8.
    Text,
    /// One read contains too many control frames or very short frames.
    Chatter,
    /// A compressed message cannot be inflated.
    Deflate,
    /// A client that has not logged in exceeded the limit on the compression ratio.
    Ratio,
}

impl fmt::Display for Fault {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Fault::Masking => formatter.write_str("client frames must be masked and server frames must not"),
            Fault::ReservedBits => {
                formatter.write_str("reserved bits are set without a negotiated extension")
            }
            Fault::Opcode(bits) => write!(formatter, "opcode {bits} is not defined"),
            Fault::ControlLength => formatter.write_str("a control frame exceeds 125 bytes"),
            Fault::ControlFragment => formatter.write_str("a control frame is fragmented"),
            Fault::MessageInside => formatter.write_str("a new message started inside a fragmented one"),
            Fault::NoMessage => formatter.write_str("unexpected continuation frame"),
            Fault::Length => formatter.write_str("the frame length is 2^63 bytes or more"),
            Fault::CloseLength => formatter.write_str("the close code is truncated"),
            Fault::CloseCode(code) => write!(formatter, "close code {code} is not allowed"),
            Fault::CloseReason => formatter.write_str("the close reason is not UTF-8"),
            Fault::Text => formatter.write_str("a text message is not UTF-8"),
            Fault::Deflate => formatter.write_str("a compressed message is damaged"),
            Fault::Ratio => formatter.write_str("too much decompressed data before login"),
            Fault::Chatter => formatter.write_str("too many empty or tiny frames"),
        }
    }
}

impl std::error::Error for Fault {}
