//! The stream state machine: a stream's state, and the logged commands that change it.
//!
//! The result of a command depends only on that state and the command. It does not depend on a clock, a
//! setting, another stream, the cache or the budget of a turn. A replay of the log therefore reaches the same
//! state.

pub mod ages;
mod apply;
mod batch;
pub mod bookmarks;
pub mod command;
pub mod cron;
mod derived;
pub mod export;
mod import;
mod publish;
mod publishes;
pub mod removed_records;
mod replication;
mod retention;
pub mod schedule_headers;
pub mod snapshot;
pub mod state;
pub mod supported;
pub mod tenant_limits;

pub use publish::{HeaderOptions, Validation, flags_and_ttl};
mod jumps;
pub mod task_eras;
pub mod task_records;
