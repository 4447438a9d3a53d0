//! The flags of `streams`, `streams-scale` and `streams-capacity`.

use super::run::{resolve, words};
use crate::cores;
use crate::dialect::Dialect;
use crate::parse::{parse_count, parse_time};
use crate::shards::Shard;
use crate::streams::{Batching, Consumer, Crashes, Get, Kind, Plan, Program, Site, capacity, scale};
use clap::{Args, Parser, ValueEnum, value_parser};
use ringbolt_ring::Address;
use std::path::PathBuf;
use std::time::Duration;

/// Servers refuse a multi_last of more.
const MULTI_LAST_KEYS_MAX: u64 = 1024;
const READ_BATCH: u64 = 500;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Workload {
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

#[derive(Clone, Copy, Debug, ValueEnum)]
enum ConsumerName {
    Pull,
    PullNoAck,
    Push,
    Ordered,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum GetName {
    Key,
    Batch,
    MultiLast,
}

#[derive(Parser, Debug)]
pub struct StreamsArgs {
    /// Operation to measure
    workload: Workload,
    /// Publishes or gets in flight per stream; 1 is synchronous
    #[arg(long, value_name = "N", default_value_t = 1)]
    #[arg(value_parser = value_parser!(u64).range(1..=1_000_000))]
    window: u64,
    /// Messages per publish batch [default: 1], or per pull or direct get [default: 500]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=1_000_000))]
    batch: Option<u64>,
    /// Number of streams or buckets to write to
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = value_parser!(u16).range(1..))]
    streams: u16,
    /// Messages to store before reading the stream
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    messages: u64,
    /// Keys per bucket
    #[arg(long, value_name = "N", default_value = "1000", value_parser = parse_count)]
    keys: u64,
    /// Subjects per stream that stream-publish writes to in turn
    #[arg(long, value_name = "N", default_value = "1", value_parser = parse_count)]
    subjects: u64,
    /// Give each message of stream-publish a Nats-Msg-Id header
    #[arg(long)]
    message_ids: bool,
    /// Consumer type for stream-consume [default: pull]
    #[arg(long)]
    consumer: Option<ConsumerName>,
    /// Request type for kv-get: one key, a --batch of sequences, or all latest values [default: key]
    #[arg(long)]
    get: Option<GetName>,
    /// Warm-up time before the measurement
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "500ms")]
    warm_up: Duration,
    /// Report latency during ringbolt's checkpoints separately; runs until it has enough samples
    #[arg(long, conflicts_with_all = ["window", "streams", "address", "nats_server", "crash_after"])]
    checkpoints: bool,
    /// Kill the server after about this long under load, restart it and verify all messages and acks
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "address")]
    crash_after: Option<Duration>,
    /// Number of crashes with --crash-after
    #[arg(long, value_name = "N", default_value_t = 10, requires = "crash_after")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Server to test [default: start one]
    #[arg(long, value_name = "HOST:PORT", help_heading = "Server")]
    #[arg(conflicts_with_all = ["nats_server", "server_flags"])]
    address: Option<String>,
    /// Report CPU time and memory of these processes together
    #[arg(long, value_name = "PID", requires = "address", help_heading = "Server")]
    #[arg(value_delimiter = ',')]
    server_pid: Vec<u32>,
    /// Connect to this shard of a ringbolt with COUNT shards. A new server's first stream is on shard 0
    #[arg(long, value_name = "INDEX/COUNT", help_heading = "Server")]
    #[arg(conflicts_with_all = ["nats_server", "crash_after"])]
    shard: Option<Shard>,
    /// Replicas of each stream in a cluster
    #[arg(long, value_name = "N", default_value_t = 1, requires = "address", help_heading = "Server")]
    #[arg(value_parser = value_parser!(u8).range(1..=5))]
    replicas: u8,
    /// Move the leader of each stream to this node first
    #[arg(long, value_name = "NAME", requires = "replicas", help_heading = "Server")]
    leader: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
pub struct ScaleArgs {
    /// Keys in the large bucket; 0 skips this measurement
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    keys: u64,
    /// Idle streams, with ten consumers each; 0 skips this measurement
    #[arg(long, value_name = "N", default_value_t = 1000)]
    streams: u16,
    /// Messages to delete from the middle of a stream; 0 skips this measurement
    #[arg(long, value_name = "N", default_value = "10M", value_parser = parse_count)]
    deletes: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
pub struct CapacityArgs {
    /// Memory limit of the server's cgroup
    #[arg(long, value_name = "MIB", default_value_t = 256, value_parser = value_parser!(u32).range(16..))]
    memory: u32,
    /// Messages in the stream
    #[arg(long, value_name = "N", default_value = "50M", value_parser = parse_count)]
    messages: u64,
    /// Keys in a bucket beside the stream; 0 omits the bucket
    #[arg(long, value_name = "N", default_value = "1M", value_parser = parse_count)]
    keys: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args, Debug)]
struct CommonArgs {
    /// Payload size
    #[arg(long, value_name = "BYTES", default_value_t = 128)]
    #[arg(value_parser = value_parser!(u32).range(16..=1 << 20))]
    payload: u32,
    /// Measurement time
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "3s")]
    duration: Duration,
    /// Core for the generator [default: the last free core]
    #[arg(long, value_name = "N")]
    driver_core: Option<usize>,
    /// Directory for stream storage and the disk measurement [default: the temporary directory]
    #[arg(long, value_name = "DIR", help_heading = "Server")]
    directory: Option<PathBuf>,
    /// Cores for the started server [default: the first free core]
    #[arg(long, value_name = "LIST", help_heading = "Server")]
    server_cores: Option<String>,
    /// Flags for ringbolt-server, as one string
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true, help_heading = "Server")]
    server_flags: Option<String>,
    /// Start this nats-server instead
    #[arg(long, value_name = "PATH", conflicts_with = "server_flags", help_heading = "Server")]
    nats_server: Option<PathBuf>,
    /// Run nats-server with `sync_interval: always`
    #[arg(long, requires = "nats_server", help_heading = "Server")]
    nats_sync_always: bool,
}

/// From `streams` and its flags, as one string.
pub fn read_streams(flags: &str) -> Result<Plan, String> {
    StreamsArgs::try_parse_from(flags.split_whitespace()).map_err(|error| error.to_string())?.plan()
}

impl StreamsArgs {
    /// The plan, adapted to the server at --address.
    pub fn attached_plan(&self) -> Result<Plan, String> {
        let mut plan = self.plan()?;
        plan.pids = plan.site.attach(plan.address.as_slice(), &plan.pids, self.common.driver_core)?;
        Ok(plan)
    }

    pub fn plan(&self) -> Result<Plan, String> {
        let kind = self.kind();
        let reads = matches!(kind, Kind::Consume(_) | Kind::Get(_));
        let batch = self.batch.unwrap_or(if reads { READ_BATCH } else { 1 });
        let is = |workload| self.workload == workload;
        let mistakes = [
            (self.keys == 0 || self.messages == 0, "--keys and --messages must be at least 1"),
            (self.subjects == 0, "--subjects must be at least 1"),
            (self.subjects > 1 && !is(Workload::StreamPublish), "--subjects requires stream-publish"),
            (self.message_ids && !is(Workload::StreamPublish), "--message-ids requires stream-publish"),
            (self.consumer.is_some() && !is(Workload::StreamConsume), "--consumer requires stream-consume"),
            (self.get.is_some() && !is(Workload::KvGet), "--get requires kv-get"),
            (
                self.crash_after.is_some() && !is(Workload::StreamPublish),
                "--crash-after requires stream-publish",
            ),
            (
                self.checkpoints && kind != Kind::Checkpoints,
                "--checkpoints requires stream-publish or kv-put",
            ),
            (self.streams > 1 && kind != Kind::Publish, "--streams requires stream-publish or kv-put"),
            (!reads && batch > self.window, "--batch must not exceed --window"),
            (is(Workload::BatchFast) && batch > 500, "servers acknowledge a fast --batch of at most 500"),
            (kind == Kind::Watch && self.window > self.keys, "--window must not exceed --keys"),
            (
                kind == Kind::Get(Get::MultiLast) && self.keys > MULTI_LAST_KEYS_MAX,
                "--get multi-last supports at most 1024 --keys",
            ),
        ];
        if let Some((_, mistake)) = mistakes.into_iter().find(|(made, _)| *made) {
            return Err(mistake.to_owned());
        }
        let tcp = |text| match resolve(text, Dialect::Nats)? {
            Address::Inet(address) => Ok(address),
            _ => Err("--address: stream workloads require a TCP address".to_owned()),
        };
        Ok(Plan {
            kind,
            site: self.common.site(),
            address: self.address.as_deref().map(tcp).transpose()?,
            pids: self.server_pid.clone(),
            shard: self.shard,
            replicas: self.replicas,
            leader: self.leader.clone(),
            streams: self.streams,
            keys: (is(Workload::KvPut) || is(Workload::KvGet) || is(Workload::KvWatch)).then_some(self.keys),
            subjects: self.subjects,
            has_ids: self.message_ids,
            messages: self.messages,
            payload_bytes: self.common.payload as usize,
            window: self.window,
            batch,
            warm_up: self.warm_up,
            duration: self.common.duration,
            crashes: self.crash_after.map(|after| Crashes { after, rounds: self.rounds }),
        })
    }

    fn kind(&self) -> Kind {
        match self.workload {
            Workload::StreamPublish | Workload::KvPut if self.checkpoints => Kind::Checkpoints,
            Workload::StreamPublish | Workload::KvPut => Kind::Publish,
            Workload::BatchAtomic => Kind::Batches(Batching::Atomic),
            Workload::BatchFast => Kind::Batches(Batching::Fast),
            Workload::Replay => Kind::Consume(Consumer::Ordered),
            Workload::KvWatch => Kind::Watch,
            Workload::StreamConsume => Kind::Consume(match self.consumer {
                None | Some(ConsumerName::Pull) => Consumer::Pull,
                Some(ConsumerName::PullNoAck) => Consumer::PullWithoutAck,
                Some(ConsumerName::Push) => Consumer::Push,
                Some(ConsumerName::Ordered) => Consumer::Ordered,
            }),
            Workload::KvGet => Kind::Get(match self.get {
                None | Some(GetName::Key) => Get::Key,
                Some(GetName::Batch) => Get::Batch,
                Some(GetName::MultiLast) => Get::MultiLast,
            }),
        }
    }
}

impl ScaleArgs {
    pub fn plan(&self) -> Result<scale::Plan, String> {
        let ScaleArgs { keys, streams, deletes, ref common } = *self;
        let (payload_bytes, duration) = (common.payload as usize, common.duration);
        Ok(scale::Plan { site: common.site(), keys, streams, deletes, payload_bytes, duration })
    }
}

impl CapacityArgs {
    pub fn plan(&self) -> Result<capacity::Plan, String> {
        let CapacityArgs { memory: memory_mebibytes, messages, keys, ref common } = *self;
        if !(1..=u32::MAX.into()).contains(&messages) {
            return Err(format!("--messages must be 1 to {}", u32::MAX));
        }
        let (payload_bytes, duration) = (common.payload as usize, common.duration);
        Ok(capacity::Plan { site: common.site(), memory_mebibytes, messages, keys, payload_bytes, duration })
    }
}

impl CommonArgs {
    fn site(&self) -> Site {
        let (server_cores, drivers) =
            cores::divide(self.server_cores.as_deref(), self.driver_core.map(|core| vec![core]));
        Site {
            program: match self.nats_server.clone() {
                Some(path) => Program::Nats { path, sync_always: self.nats_sync_always },
                None => {
                    Program::Ringbolt { flags: self.server_flags.as_deref().map(words).unwrap_or_default() }
                }
            },
            directory: self.directory.clone().unwrap_or_else(std::env::temp_dir),
            server_cores,
            driver_core: drivers[0],
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_row_of_streams_is_a_workload() {
        for row in crate::peers::STREAM_ROWS {
            read_streams(row.flags).expect(row.name);
        }
    }

    #[test]
    fn a_flag_that_does_not_fit_the_workload_is_named() {
        for flags in [
            "kv-put --batch 2",
            "replay --crash-after 1s",
            "kv-get --keys 0",
            "kv-watch --streams 2",
            "kv-put --subjects 2",
            "replay --message-ids",
        ] {
            let error = read_streams(&format!("streams {flags}")).expect_err(flags);
            assert!(error.starts_with(&words(flags)[1]), "{error}");
        }
    }
}
