//! What a run over streams is to do.

use crate::client::Shard;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Plan {
    /// The workload's name on the command line.
    pub name: String,
    pub kind: Kind,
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
    /// Messages that are published, or asked for, together.
    pub batch: u64,
}

impl Plan {
    /// Publishes to one stream.
    pub fn publish(subjects: u64, replicas: u8) -> Plan {
        Plan {
            name: "stream-publish".to_owned(),
            kind: Kind::Publish,
            shard: None,
            replicas,
            leader: None,
            streams: 1,
            keys: None,
            subjects,
            has_ids: false,
            messages: 0,
            batch: 1,
        }
    }

    /// What tells two runs of one workload apart, besides their schedule and payload.
    pub(super) fn options(&self) -> String {
        let Plan { streams, replicas, subjects, batch, .. } = self;
        let mut options = format!("{streams} streams, {replicas} replicas, batch {batch}");
        options += &self.keys.map_or(format!(", {subjects} subjects"), |keys| format!(", {keys} keys"));
        options += &match self.kind {
            Kind::Consume(consumer) => format!(", {} messages, consumer {consumer:?}", self.messages),
            Kind::Get(get) => format!(", get {get:?}"),
            _ if self.has_ids => ", message ids".to_owned(),
            _ => String::new(),
        };
        options
    }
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
