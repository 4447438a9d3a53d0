//! One stream at work: what is ordered and not applied yet, who waits for what, and whose turn it is.

mod api_calls;
mod backup;
pub mod clock_steps;
mod cluster_advisories;
mod cluster_calls;
pub mod clustered;
mod consumer_control;
mod consumers;
mod details;
mod export_session;
mod housekeeping;
pub mod ingest;
pub mod log;
mod mirrors;
pub mod persistence;
mod publishing;
mod reads;
mod release;
mod remote;
mod replay;
pub mod replica;
mod restore_session;
mod role;
mod snapshot_session;
pub mod state;
mod transfers;
mod work;
