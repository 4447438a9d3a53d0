//! Connects the streams engine to a shard (`docs/decisions/0027`).
//!
//! The router lists streams beside subscriptions and queue groups, and the fan-out queues their messages on
//! the shard's link to itself. Once per turn `bridge` drains that link into the local engine, or into an
//! `envelope` for the shard that owns the stream. The engine acts through `host`, which passes its `output`
//! back to the fan-out.

pub mod bridge;
mod envelope;
mod groups;
mod host;
mod internal_client;
pub mod letters;
mod output;
