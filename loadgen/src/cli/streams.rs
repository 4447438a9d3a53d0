//! The flags of `streams`, `streams-scale` and `streams-capacity`.

use super::conclusion::measure_and_conclude;
use super::shared::{Servers, SharedArgs, StoreArgs, addresses};
use crate::client::Shard;
use crate::cores;
use crate::launcher::{ServerPlan, Storage};
use crate::parse::{parse_count, parse_time};
use crate::streams::{self, Batching, Consumer, Crashes, Get, Kind, Plan, Site, capacity, scale};
use crate::trial::{Job, Trial};
use crate::workload::{Pacing, Sizes};
use clap::{Args, Parser, ValueEnum, value_parser};
use std::process::ExitCode;
use std::time::Duration;

/// Servers refuse a multi_last of more.
const MULTI_LAST_KEYS_MAX: u64 = 1024;
const MESSAGES_DEFAULT: u64 = 1_000_000;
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
    /// Publishes or gets in flight per stream; 1 is synchronous [default: 1, without --rate]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000))]
    window: Option<u32>,
    /// Messages per publish batch [default: 1], or per pull or direct get [default: 500]
    #[arg(long, value_name = "N", value_parser = value_parser!(u64).range(1..=1_000_000))]
    batch: Option<u64>,
    /// Number of streams or buckets to write to; each of --driver-cores has at least one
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
    pub crash_after: Option<Duration>,
    /// Number of crashes with --crash-after
    #[arg(long, value_name = "N", default_value_t = 10, requires = "crash_after")]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// Server to test, or the nodes of a failover drill [default: start one]
    #[arg(long, value_name = "HOST:PORT,...", help_heading = "Server")]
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
    #[command(flatten)]
    shared: SharedArgs,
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
    /// Cores for the started server [default: the first free core]
    #[arg(long, value_name = "LIST", help_heading = "Server")]
    server_cores: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
}

/// From `streams` and its flags, as one string.
pub fn read_streams(flags: &str) -> Result<Trial, String> {
    let args = StreamsArgs::try_parse_from(flags.split_whitespace()).map_err(|error| error.to_string())?;
    args.trial()
}

impl StreamsArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let trial = self.trial()?;
        self.common.store.say_sync_time(&trial)?;
        if let Some(after) = self.crash_after {
            let crashes = Crashes { after, rounds: self.rounds };
            return streams::crash(&self.plan()?, &trial.workload, &self.common.site()?, crashes);
        }
        measure_and_conclude(&trial, &self.shared.output.destination())
    }

    fn trial(&self) -> Result<Trial, String> {
        let (plan, common) = (self.plan()?, &self.common);
        let servers = common.store.servers(addresses(self.address.as_deref()), &self.server_pid)?;
        let servers = Servers { cores: common.server_cores.as_deref(), ..servers };
        let name = plan.name.clone();
        let mut trial = self.shared.trial(Job::Streams(plan), &name, servers)?;
        self.shared.default_pacing(&mut trial, Pacing::Closed { window: self.window.unwrap_or(1) })?;
        trial.workload.payload = Sizes::Fixed(common.payload as usize);
        (trial.workload.warm_up, trial.workload.duration) = (self.warm_up, common.duration);
        if self.checkpoints {
            if trial.workload.driver_cores.len() > 1 {
                return Err("--driver-cores must be one core with --checkpoints".to_owned());
            }
            trial.server.program.prefer("--admin", "127.0.0.1:0");
        }
        Ok(trial)
    }

    /// The shared options that a workload with a method of its own cannot follow.
    fn refuse_shared(&self) -> Result<(), String> {
        let (connection, schedule) = (self.shared.first_of_connection(), self.shared.first_of_schedule());
        let (refused, with) = match self.kind() {
            _ if self.crash_after.is_some() => {
                (connection.or(schedule).or(self.shared.first_of_result()), "--crash-after")
            }
            Kind::Checkpoints => (connection.or(schedule), "--checkpoints"),
            _ if self.common.store.nats_server.is_some() => (connection, "--nats-server"),
            _ => return Ok(()),
        };
        refused.map_or(Ok(()), |flag| Err(format!("--{flag} cannot be combined with {with}")))
    }

    fn plan(&self) -> Result<Plan, String> {
        self.refuse_shared()?;
        let is_open = self.shared.is_open_loop();
        let window = u64::from(self.window.unwrap_or(1));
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
            (is_open && self.window.is_some(), "--rate and --window exclude each other"),
            (
                is_open && is(Workload::Replay),
                "--rate does not apply to replay, which reads history: use stream-consume --consumer ordered",
            ),
            (
                is_open && is(Workload::StreamConsume) && self.messages != MESSAGES_DEFAULT,
                "--rate and --messages exclude each other: at a fixed rate, the stream starts empty",
            ),
            (kind == Kind::Watch && batch > self.keys, "--batch must not exceed --keys"),
            (
                self.address.as_ref().is_some_and(|list| list.contains(',')) && self.shard.is_some(),
                "--shard requires a single --address",
            ),
            (!reads && !is_open && batch > window, "--batch must not exceed --window"),
            (is(Workload::BatchFast) && batch > 500, "servers acknowledge a fast --batch of at most 500"),
            (kind == Kind::Watch && window > self.keys, "--window must not exceed --keys"),
            (
                kind == Kind::Get(Get::MultiLast) && self.keys > MULTI_LAST_KEYS_MAX,
                "--get multi-last supports at most 1024 --keys",
            ),
        ];
        if let Some((_, mistake)) = mistakes.into_iter().find(|(made, _)| *made) {
            return Err(mistake.to_owned());
        }
        Ok(Plan {
            name: self.workload.to_possible_value().expect("no workload is hidden").get_name().to_owned(),
            kind,
            shard: self.shard,
            replicas: self.replicas,
            leader: self.leader.clone(),
            streams: self.streams,
            keys: (is(Workload::KvPut) || is(Workload::KvGet) || is(Workload::KvWatch)).then_some(self.keys),
            subjects: self.subjects,
            has_ids: self.message_ids,
            messages: self.messages,
            batch,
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
        Ok(scale::Plan { site: common.site()?, keys, streams, deletes, payload_bytes, duration })
    }
}

impl CapacityArgs {
    pub fn plan(&self) -> Result<capacity::Plan, String> {
        let CapacityArgs { memory: memory_mebibytes, messages, keys, ref common } = *self;
        if !(1..=u32::MAX.into()).contains(&messages) {
            return Err(format!("--messages must be 1 to {}", u32::MAX));
        }
        let (payload_bytes, duration) = (common.payload as usize, common.duration);
        Ok(capacity::Plan { site: common.site()?, memory_mebibytes, messages, keys, payload_bytes, duration })
    }
}

impl CommonArgs {
    fn site(&self) -> Result<Site, String> {
        let (server_cores, drivers) = cores::divide(self.server_cores.as_deref(), self.store.driver_cores()?);
        let [driver_core] = drivers[..] else {
            return Err("--driver-cores must be one core in a run that restarts its server".to_owned());
        };
        let storage = Storage::at(self.store.directory.clone());
        Ok(Site::new(
            ServerPlan { storage, ..ServerPlan::new(self.store.program(), server_cores) },
            driver_core,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            assert_eq!(error.split(' ').next(), flags.split(' ').nth(1), "{error}");
        }
    }
}
