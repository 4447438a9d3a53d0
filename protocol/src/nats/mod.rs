//! The NATS client protocol: text control lines, each optionally followed by a payload of the stated size.
//!
//! The parser follows nats-server, even for input that the protocol documentation does not allow.
//! `docs/reference/nats-compatibility.md` lists the few differences.

pub mod client;
pub mod connect;
pub mod encode;
pub mod error;
pub mod info;
pub mod link;
pub mod parse;
mod run;

pub use connect::Connect;
pub use error::ParseError;
pub use info::Info;
#[doc(hidden)]
pub use parse::fast_header_publish;
pub use parse::{Command, ParseLimits, Parsed, fast_publish, parse};
pub use run::{SPAN_END_BYTES, Span, scan_run};

/// The version of nats-server that ringbolt is compatible with. Clients use it to detect features.
pub const COMPATIBLE_VERSION: &str = "2.15.1";
/// The JetStream API level that this version of nats-server announces.
pub const COMPATIBLE_API_LEVEL: u32 = 5;

/// Returns whether the operation at the start of `frames` is a message, and its total length, or `None` if
/// its control line is incomplete. Use it only to walk operations that this program encoded.
pub fn peek_frame(frames: &[u8]) -> Option<(bool, usize)> {
    let line_bytes = 1 + frames.iter().position(|&byte| byte == b'\n')?;
    let line = frames[..line_bytes].trim_ascii_end();
    let is_message = line.starts_with(b"MSG ") || line.get(1..5) == Some(b"MSG ");
    if !is_message {
        return Some((false, line_bytes));
    }
    let size = line.rsplit(|&byte| byte == b' ').next()?;
    let payload_bytes = crate::decimal::parse(size, 10)? as usize;
    Some((true, line_bytes + payload_bytes + 2))
}
