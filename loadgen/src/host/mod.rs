//! The hosts of a run, and what their processes use. Most from /proc and /sys (proc(5), sysfs(5)).

mod channel;
mod disk;
mod fingerprint;
mod helper;
mod link;
mod listeners;
mod order;
mod processes;
mod usage;

pub use disk::SyncTime;
pub(crate) use disk::allocated_bytes;
pub use fingerprint::Fingerprint;
pub(crate) use helper::serve;
pub(crate) use link::Link;
pub(crate) use listeners::{listeners, route_source};
pub(crate) use order::Order;
pub(crate) use processes::{Process, serving_threads, shard_cpu_seconds};
pub use usage::{Activity, ProcessUsage};
