//! WebSocket (RFC 6455) without I/O. It carries both dialects to browsers and through HTTP proxies.
//!
//! - [`upgrade`]: the HTTP request that opens a connection, and the responses to it.
//! - [`origin`]: which web pages may connect.
//! - [`frame`]: the decoder, which accepts input split anywhere and unmasks it in place.
//! - [`encode`]: frame headers for existing payloads, and control frames.
//! - [`close`]: close codes.
//! - [`text`]: incremental UTF-8 validation of text messages.
//! - [`deflate`]: compression, and inflation in bounded steps.
//! - [`channel`]: the server side of a connection, which combines these parts.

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
