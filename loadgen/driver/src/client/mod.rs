//! The one driver of all workloads: messages, streams, tasks, crowds, and the requests around a run.
//!
//! A workload is a [`Load`]. A [`Client`] drives it: that has the one loop, which sends what is due and
//! passes on what comes. Below it, `Connections` logs in, parses and fails over, and `Links` owns the ring
//! and knows no protocol. A load sees neither of them, but only a [`Session`].

mod answers;
mod api;
mod connections;
mod endpoint;
mod layout;
mod links;
mod load;
mod parser;
mod queue;
mod session;
mod silence;
mod turns;

pub use answers::{NO_RESPONDERS, REFUSED, number, token, unexpected};
pub use api::{ACKED, GOT, STORED, await_cluster};
pub use endpoint::{DRILL_PATIENCE, Endpoint, PATIENCE, Shard, shard_of};
pub use layout::{Layout, Life, Place};
pub use load::{Change, Listener, Load};
pub use session::{Session, Waiting};
pub use turns::{Client, SILENT};
