//! What a run over streams is to do.

use crate::client::Shard;
use crate::parse::parse_count;
use crate::workload::Workload;
use clap::{Args, ValueEnum, value_parser};
use ringbolt_driver::streams::{Consumer, Get, Keys, Store};

/// The default of `--batch` in the workloads that read.
const READ_BATCHES: [(&str, &str, &str); 3] =
    [("workload", "stream-consume", "500"), ("workload", "replay", "500"), ("workload", "kv-get", "500")];

#[derive(Args, Clone, Debug)]
pub struct Plan {
    /// Operation to measure
    pub workload: Operation,
    /// Messages per publish batch [default: 1], or per pull or direct get [default: 500]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=1_000_000))]
    #[arg(default_value = "1", hide_default_value = true, default_value_ifs = READ_BATCHES)]
    pub batch: u64,
    /// Number of streams or buckets to write to; each of --driver-cores has at least one
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    pub streams: u16,
    /// Messages to store before reading the stream
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    pub messages: u64,
    /// Keys per bucket
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
    pub keys: u64,
    /// Subjects per stream that stream-publish writes to in turn
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    pub subjects: u64,
    /// Give each message of stream-publish a Nats-Msg-Id header
    #[arg(long)]
    pub message_ids: bool,
    /// Consumer type for stream-consume
    #[arg(long, default_value = "pull", default_value_if("workload", "replay", "ordered"))]
    pub consumer: Consumer,
    /// Request type for kv-get: one key, a --batch of sequences, or all latest values
    #[arg(long, default_value = "key")]
    pub get: Get,
    /// Report latency during ringbolt's checkpoints separately; runs until it has enough samples
    #[arg(long, conflicts_with_all = ["window", "streams", "address", "nats_server", "crash_after"])]
    pub checkpoints: bool,
    /// Connect to this shard of a ringbolt with COUNT shards. A new server's first stream is on shard 0
    #[arg(long, value_name = "INDEX/COUNT", help_heading = "Server")]
    #[arg(conflicts_with_all = ["nats_server", "crash_after"])]
    pub shard: Option<Shard>,
    /// Replicas of each stream in a cluster
    #[arg(long, value_name = "N", default_value_t = 1, requires = "address", help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    pub replicas: u8,
    /// Move the leader of each stream to this node first
    #[arg(long, value_name = "NAME", requires = "replicas", help_heading = "Server")]
    pub leader: Option<String>,
}

impl Plan {
    /// Of a bucket; none in a plain stream.
    pub(crate) fn bucket_keys(&self) -> Option<u64> {
        matches!(self.workload, Operation::KvPut | Operation::KvGet | Operation::KvWatch).then_some(self.keys)
    }

    pub(super) fn consumes(&self) -> bool {
        matches!(self.workload, Operation::StreamConsume | Operation::Replay)
    }

    /// The streams or buckets of a run.
    pub(super) fn stores(&self, workload: &Workload) -> Vec<Store> {
        let permission = match self.workload {
            Operation::BatchAtomic => Some("allow_atomic"),
            Operation::BatchFast => Some("allow_batched"),
            _ => None,
        };
        let (keys, payload_bytes) =
            (self.bucket_keys().map_or(Keys::None, Keys::Cycle), workload.payload.largest());
        let store = |place| {
            let mut store = Store::below(&workload.prefix, place, keys, payload_bytes);
            (store.replicas, store.permission) = (self.replicas, permission);
            (store.subjects, store.has_ids) = (self.subjects, self.message_ids);
            store
        };
        (0..self.streams).map(store).collect()
    }

    /// What tells two runs of one workload apart, besides their schedule and payload.
    pub(super) fn options(&self) -> String {
        let Plan { streams, replicas, subjects, batch, messages, consumer, get, .. } = self;
        let mut options = format!("{streams} streams, {replicas} replicas, batch {batch}");
        options +=
            &self.bucket_keys().map_or(format!(", {subjects} subjects"), |keys| format!(", {keys} keys"));
        options += &match self.workload {
            _ if self.consumes() => format!(", {messages} messages, consumer {consumer:?}"),
            Operation::KvGet => format!(", get {get:?}"),
            _ if self.message_ids => ", message ids".to_owned(),
            _ => String::new(),
        };
        options
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Operation {
    /// Publish and wait for acknowledgements
    StreamPublish,
    /// Publish atomic batches of --batch messages
    BatchAtomic,
    /// Publish one fast batch, with an acknowledgement per --batch messages
    BatchFast,
    /// Store --messages, then read them with a --consumer
    StreamConsume,
    /// Store --messages, then read them with an ordered consumer
    Replay,
    /// Put values to --keys round-robin
    KvPut,
    /// Store --keys, then read them with direct gets
    KvGet,
    /// Put values and wait for a watcher to receive them
    KvWatch,
}
