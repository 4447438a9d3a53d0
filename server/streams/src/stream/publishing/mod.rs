//! The leader's handling of publishes: plain messages, atomic batches, fast batches, counters, message
//! schedules and the dead-letter stream.

mod atomic;
mod eviction;
mod fast;
pub mod features;
pub mod messages;
pub mod replay;
mod schedules;
pub mod state;
mod totals;
