//! Internals for the server, its tests and its benchmarks. They may change in any release.

pub use crate::base::{lanes, random, reserved, timestamp};
pub use crate::budget::step_check;
pub use crate::collections::hash_ring;
pub use crate::queue_groups::balance;
pub use crate::registry::api::reads_payload as registry_reads_payload;
pub use crate::shard::report::QueueCursor;
pub use crate::shard::stream_report::StreamAccountReport;

pub mod delivery {
    pub use crate::delivery::buffer_pool::BufferPool;
    pub use crate::delivery::outbox::Outbox;
    pub use crate::delivery::slow_consumer::hard_limit_bytes;
}

pub mod mesh {
    pub use crate::cluster::notes::OfferAnswer;
    pub use crate::message::mesh_batch::{Forward, MeshPublish, Read, Recipient, Record, Routing};
    pub use crate::message::mesh_run::{MeshRun, RunFormat};
}

pub mod message {
    pub use crate::message::{Message, Payload, Publication};
}

pub mod router {
    pub use crate::router::shared_index::{IndexedPattern, SharedIndex};
    pub use crate::router::subjects::{Quota, Subjects};
    pub use crate::router::{MatchSet, Router, Target};
}
