//! The state of a stream, and the commands that change it.
//!
//! Applying a command looks at that state and at the command, and at nothing else: no clock, setting, disk or
//! other stream, and not how many steps a turn has. So a replay of the log arrives at the same state.

mod apply;
pub mod command;
mod publish;
mod retention;
pub mod state;

pub use publish::Screened;
