//! Deterministic tests of the core and the event loop, without sockets or real time.

mod border;
mod shard;
mod simulation;
