//! Consumers. Each has committed progress, which only applied commands change, and a working copy that runs
//! ahead of the log so that no delivery waits for the disk. Checkpoints save the committed progress.

pub mod ack;
pub mod backlog;
mod dead_letters;
pub mod delivery;
mod events;
pub mod lanes;
mod parking;
mod priority;
pub mod progress;
mod pull;
mod push;
mod rate_limit;
pub mod set;
pub mod state;
mod terms;
