//! Starts the servers that the generator measures and stops them whatever happens, or finds those that run.
//!
//! Every command starts its servers here, so they all get the same pinning, ports, directories and clean-up.
//! A [`ServerPlan`] says what a run needs. It gives one [`Launch`] for each node, which can be sent to
//! another host, and which becomes a [`ServerProcess`].

mod launch;
mod plan;
mod process;
mod program;
mod running;
mod watchdog;

pub use launch::{Launch, Storage};
pub use plan::{Reached, ServerPlan, Tenure};
pub use process::ServerProcess;
pub use program::Program;
pub(crate) use program::{installed, on_path};
pub(crate) use running::{attach, is_local, is_refused_at};
