//! The connections of streams, tasks and crowds.
//!
//! [`Links`] is their one loop on a ring, and knows no protocol. [`Connections`] speaks NATS over it, and
//! finds and replaces lost connections. An [`Endpoint`] says where and how they log in.

mod connections;
mod endpoint;
mod links;

pub use connections::{Connections, Listener};
pub use endpoint::{DRILL_PATIENCE, Endpoint, PATIENCE, REFUSED, Shard, await_cluster, fail_over, shard_of};
pub use links::{Event, Links};
