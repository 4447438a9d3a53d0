//! Streams in the bus (`docs/decisions/0027`).
//!
//! To the router a stream is a queue group with a name that no client can give, and with its only member
//! behind the shard's link to itself. So a message that no stream wants pays nothing for them. That link is
//! emptied once a turn: into the streams of this shard, or to the shard of another.

pub mod bridge;
mod clerk;
mod groups;
mod host;
pub mod letters;
mod listening;
mod parcel;
mod port;
mod sending;
