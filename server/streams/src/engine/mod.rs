//! The streams of one shard: the ways in, whose turn it is, and their volumes.

mod admission;
mod backpressure;
mod backup;
mod cache;
mod clock;
mod cluster;
mod cluster_entry_points;
mod cluster_state;
mod disk_reads;
mod entry_points;
mod group_commit;
mod inboxes;
mod intake;
mod maintenance;
mod peers;
mod read_queue;
mod replication;
mod state;
mod transfers;
mod usage;
mod wildcards;

pub use backpressure::RequestQueue;
pub use cluster_state::METADATA_ID;
pub use entry_points::Streams;
