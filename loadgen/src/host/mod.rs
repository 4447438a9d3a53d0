//! The host a run was made on, and what its processes use. Most from /proc and /sys (proc(5), sysfs(5)).

mod disk;
mod fingerprint;
mod usage;

pub use disk::SyncTime;
pub use fingerprint::Fingerprint;
pub use usage::{Activity, ProcessUsage};
