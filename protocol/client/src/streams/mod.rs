//! Streams and pull consumers, through the JetStream API. Start at [`crate::Client::streams`].

mod checkpoint;
mod consumer;
mod consumer_admin;
mod manage;
mod pipeline;
mod reader;
mod stored;
mod types;

pub use consumer::Consumer;
pub use manage::Streams;
pub use pipeline::{PendingAck, Pipeline};
pub use reader::Reader;
pub use stored::StoredMessage;
pub use types::{
    AckPolicy, ConsumerConfig, ConsumerInfo, DeliverPolicy, Discard, Position, PublishAck, Retention,
    Storage, StreamConfig, StreamInfo, StreamState,
};
