//! The streams of one shard: the ways in, whose turn it is, and their volumes.

mod cache;
mod entrance;
mod flushes;
mod notes;
mod state;
mod upkeep;
mod usage;

pub use entrance::Streams;
