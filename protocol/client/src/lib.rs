//! The client of ringbolt's native protocol, over TCP, TLS, a Unix socket or shared memory.
//!
//! | type | use it for |
//! |---|---|
//! | [`Client`] | async or blocking: messaging, [`tasks`], [`streams`], [`kv`], [`objects`], [`registry`] |
//! | [`Connection`] | the lowest latency: one thread, borrowed messages, no locks |
//! | [`session::Session`] | your own I/O: the protocol's state machine, without sockets or clocks |
//!
//! ```no_run
//! use ringbolt_client::{ConnectOptions, Wait};
//!
//! let client = ConnectOptions::new().connect_blocking("127.0.0.1:7700")?;
//! let orders = client.subscribe("orders.*").wait()?;
//! client.publish("orders.eu", "two anchors").wait()?;
//! let order = orders.next().wait().transpose()?;
//! # Ok::<(), ringbolt_client::Error>(())
//! ```
//!
//! Every publish is accepted by a server, or reported as [refused](Event::Refused) or
//! [uncertain](Event::Uncertain). [`Client::flush`] fails in the last two cases.

mod address;
mod api;
mod client;
mod connection;
mod credentials;
mod error;
mod event;
mod headers;
mod io;
pub mod kv;
mod message;
pub mod objects;
mod options;
pub mod registry;
pub mod session;
pub mod streams;
pub mod tasks;

pub use address::{Address, Endpoint, Transport};
pub use bytes::Bytes;
#[cfg(feature = "tokio")]
pub use client::connect;
pub use client::{Client, Driver, Subscriber, Wait};
pub use connection::{Connection, Loan};
pub use credentials::Credentials;
pub use error::{Error, Result};
pub use event::{Event, ServerInfo, Statistics};
pub use headers::Headers;
pub use message::{Ack, Message, MessageRef, Publish, Subscribe};
pub use options::ConnectOptions;
pub use ringbolt_protocol::command::{Compression, Priority};
pub use ringbolt_protocol::native::control::{RefusalCode, SlowConsumer};
pub use session::Outbox;
