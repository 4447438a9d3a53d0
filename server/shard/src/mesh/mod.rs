//! Shard to shard: batches of records over one bounded link a direction, and the interest they keep
//! in step.
//!
//! A link is first in, first out in each lane, and interest is in the normal one: what a client publishes
//! there after it subscribed arrives after its interest. Another lane may overtake it: a client that waits
//! for the answer to its PING, or for SUBSCRIBED, is answered when the interest is in force.

mod interest;
mod link;
mod publisher_quota;

pub use crate::message::mesh_batch::MeshBatch;
pub(crate) use link::{Forwarded, Mesh};
