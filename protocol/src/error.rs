//! Errors in decoding the native protocol.

use std::fmt;

/// Invalid input. Frame boundaries are lost after any of these errors, so the caller must close the
/// connection and ignore the remaining bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum DecodeError {
    /// The first byte of a frame is not the magic number: the peer uses another protocol.
    Magic(u8),
    Version(u8),
    FrameType(u8),
    /// The flags of this frame type have undefined bits or values.
    Flags {
        frame_type: u8,
        flags: u8,
    },
    /// The body exceeds the receiver's limit. The decoder detects this from the header alone.
    BodyTooLong {
        body_bytes: u32,
        body_bytes_max: u32,
    },
    /// A varint is longer than five bytes, exceeds 32 bits, or is not in its shortest form.
    Varint,
    /// A field extends past the end of the body.
    Truncated {
        field: &'static str,
    },
    /// A publish uses subject number 0. Interned subjects are numbered from 1.
    InternedZero,
    /// The headers flag is set, but the header length is 0.
    NoHeaders,
    /// A batch is empty or has more than 1024 messages.
    BatchCount,
    /// The body of a control frame is not a valid table of the frame's type.
    Control {
        frame_type: u8,
    },
}

impl fmt::Display for DecodeError {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            DecodeError::Magic(byte) => write!(formatter, "frame begins with 0x{byte:02x}, not 0xcf"),
            DecodeError::Version(version) => write!(formatter, "frame version {version} is not 1"),
            DecodeError::FrameType(number) => write!(formatter, "frame type {number} is not defined"),
            DecodeError::Flags { frame_type, flags } => {
                write!(formatter, "flags 0x{flags:02x} are not defined for frame type {frame_type}")
            }
            DecodeError::BodyTooLong { body_bytes, body_bytes_max } => {
                write!(formatter, "a body of {body_bytes} bytes exceeds the limit of {body_bytes_max}")
            }
            DecodeError::Varint => formatter.write_str("a varint is too long, too large or not minimal"),
            DecodeError::Truncated { field } => {
                write!(formatter, "the {field} runs past the end of the frame")
            }
            DecodeError::InternedZero => formatter.write_str("interned subjects are numbered from 1"),
            DecodeError::NoHeaders => {
                formatter.write_str("the headers flag is set, but the header length is 0")
            }
            DecodeError::BatchCount => formatter.write_str("a batch must have 1 to 1024 messages"),
            DecodeError::Control { frame_type } => {
                write!(formatter, "the body of frame type {frame_type} is not a valid FlatBuffers table")
            }
        }
    }
}

impl std::error::Error for DecodeError {}
