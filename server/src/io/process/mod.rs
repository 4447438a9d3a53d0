//! The life of the process: host checks, starting the threads, signals and shutdown.

mod announce;
pub mod host_check;
mod notify;
mod open_files;
pub mod runtime;
mod shard_thread;
pub mod signals;
