//! The stream engine of one shard: its entry points, the scheduling of its streams, admission, and disk I/O.

mod account_info;
mod admission;
mod backpressure;
mod backup;
mod blocks;
mod cache;
mod catalogue;
mod client_input;
mod clock;
mod cluster;
mod directory;
mod disk_reads;
mod entry_points;
mod group_commit;
mod group_reports;
mod inboxes;
mod maintenance;
mod other_clusters;
mod read_queue;
mod replica_details;
mod replica_reports;
mod shard_messages;
mod state;
mod task_reports;
mod tasks;
mod transfers;
mod usage;
mod wildcards;

pub use backpressure::RequestQueue;
pub use cluster::state::METADATA_ID;
pub use entry_points::Streams;
pub use group_reports::GroupReport;
pub use other_clusters::{Refusal, Unresolved, WantedNodes};
pub use replica_details::ReplicaQuery;
pub use replica_reports::{ConsumerReport, ReplicaCursor, ReplicaPage, ReplicaReport};
pub use task_reports::TaskReport;
