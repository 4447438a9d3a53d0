//! The deterministic core of a shard. It makes all decisions and has no sockets, threads or clock.
//!
//! [`Shard::handle`] is the only input. The I/O layer applies the resulting [`Effects`] and collects output
//! with [`Shard::take_segments`] and [`Shard::take_batch`]. The same code runs in production, in simulations
//! and in benchmarks. `docs/internals/architecture.md` describes the layers.

mod accounts;
mod ack_groups;
pub mod auth;
mod base;
mod budget;
mod bus;
mod clients;
pub mod cluster;
mod collections;
pub mod control;
pub mod delivery;
pub mod event;
#[doc(hidden)]
pub mod internal;
pub mod limits;
pub mod mesh;
mod message;
pub mod metrics;
pub mod monitoring;
mod queue_groups;
mod registry;
mod router;
pub mod shard;
mod streams;

pub use ack_groups::dead_letters::DeadLetterReport;
pub use auth::tls::{Tls, TlsAuth, TlsInfo};
pub use base::close_reason::CloseReason;
pub use base::ids::{AccountId, ConnectionId, HashSeed, Nanos, PublisherId, ShardId, TICK_NANOS};
pub use budget::steps::TurnLength;
pub use bus::ServerIdentity;
pub use delivery::Segment;
pub use event::{
    Capacity, Close, DeadLettersDone, Departure, Dialect, Effects, Event, Opening, Receive, StreamsEvent,
    Transport,
};
pub use mesh::MeshBatch;
pub use shard::Shard;
#[doc(hidden)]
pub use streams::PROBLEM_GAUGES;
pub use streams::dead_letters::{DEAD_LETTERS_STREAM, REPLAY_DEAD_LETTER};
