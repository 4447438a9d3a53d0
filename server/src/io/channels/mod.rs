//! Queues between shards and other threads, and the protocol for waking a shard.

mod atomic;
pub mod commands;
pub mod control;
pub mod hand_overs;
pub mod interactivity;
pub mod loads;
pub mod mailbox;
pub mod mesh;
pub mod placer;
pub mod wakeup;
