//! WebSocket (RFC 6455), sans-IO: what carries the dialects to browsers and through proxies.
//!
//! - [`upgrade`]: the HTTP request that begins a connection, and its answers; [`origin`]: whose pages may.
//! - [`frame`]: received frames, cut anywhere, unmasked where they lie.
//! - [`encode`]: heads in front of bytes that exist already, pongs and closes.
//! - [`close`]: codes that a connection ends with.
//! - [`text`]: messages of text, checked piece by piece.
//! - [`deflate`]: compressed messages, inflated in steps.
//! - [`channel`]: all of these together, as a server needs them.

pub mod channel;
pub mod close;
pub mod deflate;
pub mod encode;
pub mod fault;
pub mod frame;
pub mod mask;
pub mod opcode;
pub mod origin;
pub mod text;
pub mod upgrade;

pub use channel::{Channel, End};
pub use deflate::Deflate;
pub use fault::Fault;
pub use frame::{Control, Data, Decoder, Masking, Step};
pub use mask::Mask;
pub use opcode::{CONTROL_BYTES_MAX, HEAD_BYTES_MAX, Opcode};
