//! The streams of one shard: the ways in, whose turn it is, and their volumes.

mod admission;
mod backup;
mod cache;
mod cluster_entry_points;
mod disk_reads;
mod entry_points;
mod group_commit;
mod maintenance;
mod peers;
mod read_queue;
mod replication;
mod state;
mod usage;

pub use entry_points::Streams;
