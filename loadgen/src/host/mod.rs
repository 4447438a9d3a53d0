//! The host a run was made on, and what its processes use. Most from /proc and /sys (proc(5), sysfs(5)).

mod disk;
mod fingerprint;
mod listeners;
mod processes;
mod usage;

pub use disk::SyncTime;
pub use fingerprint::Fingerprint;
pub(crate) use listeners::listeners;
pub(crate) use processes::{Process, serving_threads, shard_cpu_seconds};
pub use usage::{Activity, ProcessUsage};
