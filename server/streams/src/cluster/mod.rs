//! The parts of replication that need neither a stream nor the engine. See `docs/internals/replication.md`.

pub mod clocks;
pub mod consensus;
pub mod detector;
pub mod forward_queue;
pub mod forwarder;
pub mod node_health;
pub mod placement;
pub mod reach;
pub mod readiness;
pub mod shard_watch;
pub mod tail;
pub mod wire;
