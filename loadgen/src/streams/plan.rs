//! What a run over streams is to do.

use super::server::Site;
use crate::shards::Shard;
use std::net::SocketAddr;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Plan {
    pub kind: Kind,
    pub site: Site,
    /// Of a server that runs, and the processes to measure; otherwise one is started.
    pub address: Option<SocketAddr>,
    pub pids: Vec<u32>,
    /// The shard of ringbolt that must serve the connection.
    pub shard: Option<Shard>,
    pub replicas: u8,
    /// The node that must lead the streams.
    pub leader: Option<String>,
    pub streams: u16,
    /// Of a bucket; none in a plain stream.
    pub keys: Option<u64>,
    /// The number of subjects of a plain stream.
    pub subjects: u64,
    /// Whether each message has a `Nats-Msg-Id`.
    pub has_ids: bool,
    /// Stored before a plain stream is read.
    pub messages: u64,
    pub payload_bytes: usize,
    /// Unanswered at a time, for each stream.
    pub window: u64,
    /// Messages that are published, or asked for, together.
    pub batch: u64,
    pub warm_up: Duration,
    pub duration: Duration,
    pub crashes: Option<Crashes>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    Publish,
    /// One publish at a time; those during checkpoints are kept apart.
    Checkpoints,
    Consume(Consumer),
    Get(Get),
    Watch,
    Batches(Batching),
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Batching {
    Atomic,
    Fast,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Consumer {
    Pull,
    PullWithoutAck,
    Push,
    Ordered,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Get {
    Key,
    Batch,
    MultiLast,
}

#[derive(Clone, Copy, Debug)]
pub struct Crashes {
    /// Of load before each, on average.
    pub after: Duration,
    pub rounds: u32,
}
