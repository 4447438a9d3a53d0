//! Queues between shards and other threads, and the protocol for waking a shard.

mod atomic;
pub mod commands;
pub mod control;
pub mod interactivity;
pub mod mesh;
pub mod wakeup;
