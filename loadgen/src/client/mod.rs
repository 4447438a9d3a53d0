//! The client of streams, tasks and crowds.
//!
//! A workload of streams or tasks is a [`Load`]. A [`Client`] drives it: that has the one loop, which sends
//! what is due, passes on what comes, gives up a silent server and moves lost connections. Below it,
//! `Connections` speaks NATS over [`Links`], which owns the ring and knows no protocol. Each connection
//! logs in as a [`Probe`] before it joins the ring.

mod api;
mod connections;
mod endpoint;
mod links;
mod load;
mod probe;
mod session;
mod turns;

pub use api::{ACKED, GOT, STORED, number, token, unexpected};
pub use endpoint::{DRILL_PATIENCE, Endpoint, PATIENCE, Shard, await_cluster, shard_of};
pub use links::{Event, Links};
pub use load::Load;
pub use probe::{Probe, REFUSED};
pub use session::Session;
pub use turns::{Client, OVERTIME_NANOS, SILENT};
