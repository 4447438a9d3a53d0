//! Consumers. What they are is logged before it holds; how far they have come changes at once and is logged
//! afterwards, so that no delivery waits for the disk. Applying a command never looks at the latter.

pub mod ack;
pub mod dead_letters;
pub mod delivery;
pub mod progress;
mod pull;
mod push;
pub mod set;
pub mod state;
