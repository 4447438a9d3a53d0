//! The controller runs on shard 0 of the metadata leader, and is the only writer of the metadata stream.
//!
//! It records the nodes, assigns each stream to some of them, and creates, updates and deletes streams. Each
//! decision is one record. The nodes act on a record when they read it from their copy of the metadata.

mod changes;
mod ended;
mod membership;
mod placement;
mod quota;
mod removals;
mod state;
mod work;

pub use state::{Controller, ControllerState};
