//! One stream at work: what is ordered and not applied yet, who waits for what, and whose turn it is.

mod api_calls;
mod consumers;
mod details;
mod ingest;
pub mod log;
mod mirrors;
mod reads;
pub mod state;
mod work;
