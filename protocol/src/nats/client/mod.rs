//! The client side of the NATS protocol, without I/O: a zero-copy parser for what a server sends, and
//! encoders for what a client sends.
//!
//! ```
//! use ringbolt_protocol::nats::client::{Limits, Parsed, ServerOp, encode, parse};
//!
//! let mut out = Vec::new();
//! encode::subscribe(&mut out, b"orders.*", None, b"1")?;
//! encode::publish(&mut out, b"orders.eu", None, b"", b"hello")?;
//! assert_eq!(out, b"SUB orders.* 1\r\nPUB orders.eu 5\r\nhello\r\n");
//!
//! let mut input = &b"MSG orders.eu 1 5\r\nhello\r\nPING\r\nMSG ord"[..];
//! while let Parsed::Op { op, consumed } = parse(input, &Limits::DEFAULT)? {
//!     match op {
//!         ServerOp::Message(message) => assert_eq!(message.payload, b"hello"),
//!         ServerOp::Ping => out.extend_from_slice(encode::PONG),
//!         _ => {}
//!     }
//!     input = &input[consumed..];
//! }
//! // Keep the rest and parse it again when more bytes have arrived.
//! assert_eq!(input, b"MSG ord");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

pub mod encode;
mod parse;

pub use parse::{Limits, Message, ParseError, Parsed, ServerOp, parse};
