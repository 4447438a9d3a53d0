//! The admin API: health, metrics, monitoring pages and dead letters over HTTP, on its own thread.
//!
//! It reads the counters that shards publish and queries them for the rest. It never touches their state.

mod account_purge;
mod admission;
mod authorization;
mod backup;
mod cluster;
mod connection;
mod cpu_usage;
mod dead_letters;
mod diagnostics;
mod exposition;
mod history;
mod http;
mod live_link;
mod liveness;
mod nats;
mod operations;
mod overview;
mod pages;
mod peer_watch;
mod query;
mod queues;
mod replica_wait;
mod security_metrics;
mod server;
mod server_info;
mod settings;
mod shard_queries;
mod state;
mod stored_dead_letters;
mod system;
#[cfg(test)]
mod tests;

pub(crate) use backup::{BACKUP_PATH, RESTORE_PATH};
pub use cluster::report_load;
pub use live_link::live_link;
pub use nats::{mqtt, websocket};
pub use peer_watch::report_peers;
pub use queues::{Census, QueueMonitor};
pub use ringbolt_commands::local_admin::socket_name as local_socket;
pub use security_metrics::SecurityMetrics;
pub(crate) use server::CONNECTIONS_MAX;
pub use server::{AdminHandle, spawn, spawn_on};
pub use server_info::ServerInfo;
pub use state::{AdminState, QueryShards};
pub use system::serve_requests;
