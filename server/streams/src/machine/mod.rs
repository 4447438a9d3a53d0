//! The state of a stream, and the commands that change it.
//!
//! The result of a command depends only on that state and the command: not on a clock, a setting, another
//! stream, what is cached or how many steps a turn has. A replay of the log therefore reaches the same state.

pub mod ages;
mod apply;
mod batch;
pub mod command;
pub mod cron;
mod derived;
pub mod export;
mod import;
mod publish;
mod replication;
mod retention;
pub mod schedule_headers;
pub mod snapshot;
pub mod state;
pub mod supported;

pub use derived::SCHEDULES;
pub use publish::{Asked, Screened, flags_and_ttl};
