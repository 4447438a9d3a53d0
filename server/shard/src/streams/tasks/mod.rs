//! The shard's side of tasks. The engine keeps their records and queues; the shard decides which cluster
//! answers a request, and creates the streams that the request needs.

mod configure;
pub mod intake;
pub mod replay;
pub mod request;
pub mod routes;
pub mod setup;
