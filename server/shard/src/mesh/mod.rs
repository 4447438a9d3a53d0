//! Bounded links between shards, and the confirmation of subscription interest.
//!
//! Each lane of a link is FIFO. Interest is sent before all messages, so a client's publishes arrive after
//! its earlier subscriptions. PONG and SUBSCRIBED wait until all shards have applied that interest.

mod interest;
mod link;
mod publisher_quota;
mod stream_windows;

pub use crate::message::mesh_batch::MeshBatch;
pub(crate) use link::{Forwarded, Mesh};
pub(crate) use stream_windows::{WINDOW_MESSAGE_BYTES, WindowKey};
