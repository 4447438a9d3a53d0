//! Connects the agent registry to subjects. Every shard takes requests, and one shard runs the engine.

mod announcing;
pub mod calls;
mod following;
mod held_interest;
mod host;
mod intake;
pub mod state;
