//! The `--io` option.

use crate::words::tell;
use clap::Args;
use ringbolt_ring::{Backend, uring_unavailable};

#[derive(Args, Debug)]
pub(super) struct IoArgs {
    /// I/O backend of the load generator and of the ringbolt servers it starts. `auto` uses io_uring if it is
    /// available, and epoll otherwise
    #[arg(long, global = true, hide_short_help = true, env = "RINGBOLT_IO", value_name = "BACKEND")]
    #[arg(hide_env_values = true)]
    #[arg(default_value = "auto", value_parser = Backend::CHOICES.map(|(name, _)| name))]
    io: String,
}

impl IoArgs {
    /// Selects the backend for this process, and reports a fallback.
    pub fn apply(&self) -> Result<(), String> {
        let choice = Backend::CHOICES.into_iter().find(|(name, _)| *name == self.io).and_then(|(_, io)| io);
        let problem = if choice == Some(Backend::Epoll) { None } else { uring_unavailable() };
        match (choice, problem) {
            (Some(_), Some(problem)) => return Err(format!("{problem}; or use --io auto")),
            (Some(backend), None) => backend.force(),
            (None, Some(problem)) => tell(format_args!("ringbolt-loadgen: using epoll because {problem}")),
            (None, None) => {}
        }
        Ok(())
    }
}
