//! The wire protocol of ringbolt, sans-IO: bytes in, commands out; deliveries in, bytes out.
//!
//! - [`subject`]: validated subjects and patterns.
//! - [`transform`]: subject transforms.
//! - [`command`]: the dialect-neutral forms of a publish and a delivery.
//! - [`headers`]: the block of headers in front of a payload, the same in both dialects.
//! - [`native`]: the native dialect; `docs/reference/protocol.md` describes it byte by byte.
//! - [`nats`]: the NATS protocol of clients and, in [`nats::link`], of servers.
//! - [`ack`], [`duration`]: JetStream acknowledgements and Go-style durations.
//! - [`websocket`]: what carries both dialects to browsers.
//! - [`proxy`]: what a proxy says of its client before all else.
//! - [`swar`]: short texts looked at a word at a time.

pub mod ack;
pub mod command;
pub mod decimal;
pub mod duration;
pub mod error;
pub mod headers;
pub mod limits;
pub mod native;
pub mod nats;
pub mod proxy;
pub mod subject;
pub mod swar;
#[doc(hidden)]
pub mod text;
pub mod transform;
pub mod varint;
pub mod websocket;

#[cfg(doctest)]
#[doc = include_str!("../../docs/reference/libraries.md")]
mod manual_examples {}
