//! The parts of replication that need neither a stream nor the engine. See `docs/internals/replication.md`.

pub mod clocks;
pub mod consensus;
pub mod detector;
pub mod members;
pub mod network;
pub mod peers;
pub mod placement;
pub mod readiness;
pub mod records;
pub mod release;
pub mod route;
pub mod tail;
pub mod wire;
