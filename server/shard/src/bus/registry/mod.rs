//! Connects the agent registry to subjects. Every shard takes requests, and one shard runs the engine.

mod host;
mod intake;
pub mod state;
