//! The files of streams: their directory, what is done to them through a ring, and how a start reads them.

mod blocking;
mod descriptors;
mod directory;
mod disk;
mod power_cut;
mod probe;
mod start;
#[cfg(test)]
mod tests;

pub use directory::Directory;
pub use disk::Disk;
pub use probe::measure;
pub use start::{Share, Store, recover_all};
