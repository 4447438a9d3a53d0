//! The wire protocols of ringbolt, without I/O. Decoders borrow from the input, and encoders append to a
//! buffer.
//!
//! - [`subject`]: validated subjects and patterns.
//! - [`transform`]: subject transforms.
//! - [`command`]: publishes and deliveries in a form that both dialects share.
//! - [`headers`]: the header block at the start of a payload, which is the same in both dialects.
//! - [`native`]: the native dialect, which `docs/reference/protocol.md` specifies.
//! - [`nats`]: the NATS client protocol and, in [`nats::link`], the protocol between servers.
//! - [`ack`], [`duration`]: JetStream acknowledgements and Go-style durations.
//! - [`websocket`]: the WebSocket handshake and framing, for both dialects.
//! - [`proxy`]: the PROXY protocol header, which gives a client's address.
//! - [`error`], [`limits`]: native decoding errors, and the limits of the wire formats.
//! - [`decimal`], [`varint`], [`swar`]: number encodings and fast operations on short byte strings.

pub mod ack;
pub mod command;
pub mod decimal;
pub mod duration;
pub mod error;
pub mod headers;
pub mod limits;
#[doc(hidden)]
pub mod mqtt;
pub mod native;
pub mod nats;
pub mod proxy;
pub mod subject;
pub mod swar;
#[doc(hidden)]
pub mod tasks;
#[doc(hidden)]
pub mod text;
#[doc(hidden)]
pub mod text_file;
pub mod transform;
pub mod varint;
pub mod websocket;

#[cfg(doctest)]
#[doc = include_str!("../../docs/reference/clients.md")]
mod manual_examples {}
