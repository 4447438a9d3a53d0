//! File I/O for streams: the store directory, disk operations and recovery at startup.

mod blocking;
mod copy_on_write;
mod descriptors;
mod directory;
mod disk;
mod overwrite;
mod power_cut;
mod probe;
mod start;
#[cfg(test)]
mod tests;

pub(crate) use descriptors::FILES_MAX;
pub use directory::{Directory, check_permissions, locate};
pub use disk::Disk;
pub use probe::measure;
pub use start::{ShardStore, Store, recover_all};
