//! One stream at work: what is ordered and not applied yet, who waits for what, and whose turn it is.

mod api_calls;
mod backup;
mod consumers;
mod details;
mod export_session;
mod housekeeping;
mod ingest;
pub mod log;
mod mirrors;
pub mod persistence;
mod reads;
mod release;
pub mod state;
mod work;
