//! The data behind monitoring pages and log lines about clients.

pub mod closed_connections;
pub mod connections;
pub mod incidents;
pub mod latency;
#[doc(hidden)]
pub mod queues;
pub(crate) mod sampling;
pub mod traces;
