//! The flags of one run, and the trial they describe.

use super::delivery::DeliveryArgs;
use super::given::first_of;
use super::remote::RemoteArgs;
use super::shared::{
    NameArg, OutputArgs, PrefixArg, ScheduleArgs, Servers, SharedArgs, TargetArgs, addresses,
};
use super::transport::TransportArgs;
use crate::dialect::Dialect;
use crate::launcher::{Program, Storage};
use crate::parse::{parse_cores, parse_share, parse_time};
use crate::trial::{Job, Trial};
use crate::workload::{Kind, Pacing, Sizes, Workload};
use crate::{production, streams, tasks};
use clap::builder::PossibleValue;
use clap::{Args, CommandFactory, Parser, ValueEnum};
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum KindName {
    /// Publishers and subscribers on --subjects subjects
    Pubsub,
    /// Request and reply
    Request,
    /// One publisher whose messages go to every subscriber
    Fanout,
    /// Subscribers in one queue group
    Queue,
    /// Repeatedly connect, subscribe, receive one message and disconnect
    Churn,
    /// Publish without subscribers
    Sink,
    /// Publish to a stream, and wait for each acknowledgement; `streams` has more options
    StreamPublish,
    /// Submit tasks, and wait for each result; `tasks` has more options
    TaskCalls,
}

/// The default number of publishers, and of subscribers.
const CLIENTS: u32 = 8;
/// Connections, messages per second and payload bytes of each preset.
const PRESETS: [(u32, f64, usize); 3] =
    [(1_000, 10_000.0, 1024), (5_000, 50_000.0, 512), (10_000, 100_000.0, 256)];

fn preset_value((connections, rate, payload): (u32, f64, usize)) -> PossibleValue {
    PossibleValue::new(format!("connections-{connections}"))
        .help(format!("{connections} connections, {rate} msg/s, {payload}-byte payloads"))
}

#[derive(Args, Clone, Debug)]
pub struct RunArgs {
    /// Server to test, or several nodes of a cluster separated by commas [default: start ringbolt-server]
    #[arg(long, value_name = "HOST:PORT|unix:PATH", help_heading = "Server")]
    pub address: Option<String>,
    #[command(flatten)]
    pub transport: TransportArgs,
    /// Report CPU time and memory of this process, or of one process per --address [default: the server,
    /// if it runs on this host]
    #[arg(long, value_name = "PID", value_delimiter = ',', help_heading = "Server")]
    pub server_pid: Vec<u32>,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Connect to the started server over a Unix socket
    #[arg(long, conflicts_with = "address", help_heading = "Server")]
    pub unix: bool,
    /// Use shared memory with the started server or with --address unix:PATH; fails if the server declines
    #[arg(long, conflicts_with = "unix", help_heading = "Server")]
    pub shm: bool,
    /// Use two accounts with permissions, an export and a mapping, and give each message a trace header. A
    /// server at --address needs loadgen/workloads/production.conf
    #[arg(long, conflicts_with_all = ["user", "token", "creds", "lanes"], help_heading = "Server")]
    pub production: bool,
    /// Flags for the started server, as one string
    #[arg(
        long,
        value_name = "FLAGS",
        default_value = "",
        allow_hyphen_values = true,
        help_heading = "Server"
    )]
    pub server_flags: String,
    /// Cores for the started server [default: the first free core]
    #[arg(long, value_name = "LIST", help_heading = "Server")]
    pub server_cores: Option<String>,

    /// Traffic pattern
    #[arg(long, value_enum, default_value = "pubsub", help_heading = "Workload")]
    pub workload: KindName,
    /// Replicas of the stream of stream-publish, in a cluster
    #[arg(long, value_name = "N", requires = "address", help_heading = "Workload")]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=5))]
    pub replicas: Option<u8>,
    #[command(flatten)]
    pub name: NameArg,
    /// Number of publishers, requesters or reconnecting clients
    #[arg(short, long, value_name = "N", default_value_t = CLIENTS, help_heading = "Workload")]
    pub publishers: u32,
    /// Number of subscribers, responders or queue group members
    #[arg(short, long, value_name = "N", default_value_t = CLIENTS, help_heading = "Workload")]
    pub subscribers: u32,
    /// Number of subscribers that never read (pubsub and fanout only)
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Workload")]
    pub stalled: u32,
    /// Number of subjects, assigned round-robin [default: one per publisher]
    #[arg(short = 'k', long, value_name = "N", help_heading = "Workload")]
    pub subjects: Option<u32>,
    #[command(flatten)]
    prefix: PrefixArg,
    /// Fraction of subscribers that use a wildcard, from 0 to 1
    #[arg(
        long,
        value_name = "SHARE",
        value_parser = parse_share,
        default_value = "0",
        help_heading = "Workload"
    )]
    pub wildcard_share: f64,
    /// Payload bytes: 128, 64..4096 (uniform) or 16:90,4096:10 (weighted)
    #[arg(long, value_name = "SIZES", default_value = "128", help_heading = "Workload")]
    pub payload: Sizes,
    #[command(flatten)]
    pub delivery: DeliveryArgs,
    /// Predefined load; overrides --publishers, --subscribers, --subjects, --rate and --payload
    #[arg(long, value_parser = PRESETS.map(preset_value), help_heading = "Workload")]
    pub preset: Option<String>,

    #[command(flatten)]
    pub schedule: ScheduleArgs,
    /// Send a new message whenever an earlier one completes (closed loop)
    #[arg(long, conflicts_with_all = ["rate", "ramp", "arrival", "find_max"], help_heading = "Pacing")]
    pub closed: bool,
    /// Messages in flight per publisher with --closed
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser = clap::value_parser!(u32).range(1..),
        requires = "closed",
        help_heading = "Pacing"
    )]
    pub window: u32,

    /// Maximum messages per frame, from 1 to 1024 (native protocol only)
    #[arg(long, value_name = "N", default_value_t = 1, requires = "closed", help_heading = "Pacing")]
    pub batch: u32,

    /// Warm-up time before the measurement
    #[arg(
        long,
        value_name = "TIME",
        value_parser = parse_time,
        default_value = "2s",
        help_heading = "Run"
    )]
    pub warm_up: Duration,
    /// Measurement time, such as 500ms, 10s, 2m or 1h
    #[arg(
        short,
        long,
        value_name = "TIME",
        value_parser = parse_time,
        default_value = "10s",
        help_heading = "Run"
    )]
    pub duration: Duration,
    /// Stop after this many messages
    #[arg(short, long, value_name = "N", help_heading = "Run")]
    pub count: Option<u64>,
    /// Cores for the generator, one thread each [default: the last free core]
    #[arg(long, value_name = "LIST", help_heading = "Run")]
    pub driver_cores: Option<String>,

    #[command(flatten)]
    pub targets: TargetArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Flags of a run and nothing else.
#[derive(Parser, Debug)]
struct Alone {
    #[command(flatten)]
    run: RunArgs,
}

/// The trial that flags describe, as one string.
pub fn read(flags: &str) -> Result<Trial, String> {
    let words = ["ringbolt-loadgen"].into_iter().chain(flags.split_whitespace());
    Alone::try_parse_from(words).map_err(|error| error.to_string())?.run.trial()
}

/// The definitions of the options of a run.
pub fn options() -> clap::Command {
    Alone::command()
}

/// Reads the options of a run. An error leaves out clap's usage text.
pub fn parse(arguments: &[String]) -> Result<RunArgs, String> {
    let words = ["ringbolt-loadgen"].into_iter().chain(arguments.iter().map(String::as_str));
    Alone::try_parse_from(words).map(|alone| alone.run).map_err(|error| {
        error.to_string().trim_start_matches("error: ").split("\n\n").next().unwrap_or_default().to_owned()
    })
}

impl RunArgs {
    pub fn trial(&self) -> Result<Trial, String> {
        let addresses = addresses(self.address.as_deref());
        if ![0, addresses.len().max(1)].contains(&self.server_pid.len()) {
            return Err("--server-pid must list one process per --address".to_owned());
        }
        let job = match self.workload {
            KindName::StreamPublish => {
                let subjects = self.subjects.unwrap_or(1).into();
                Job::Streams(streams::Plan::publish(subjects, self.replicas.unwrap_or(1)))
            }
            _ if self.replicas.is_some() => {
                return Err("--replicas requires --workload stream-publish".to_owned());
            }
            KindName::TaskCalls => Job::Tasks(tasks::Plan::calls(addresses.len().max(1))),
            _ => Job::Messages,
        };
        let is_stored = !matches!(job, Job::Messages);
        let kind = self.workload.to_possible_value().expect("no workload is hidden");
        if let Some(flag) = self.option_of_messages(addresses.len()).filter(|_| is_stored) {
            return Err(format!("{flag} does not apply to --workload {}", kind.get_name()));
        }
        let protocol = self.transport.dialect;
        let servers = Servers {
            addresses,
            pids: &self.server_pid,
            protocol: if is_stored { protocol.with_nats() } else { protocol },
            program: Program::ringbolt(&self.server_flags),
            is_unix: self.unix || self.shm,
            storage: if is_stored { Storage::Temporary } else { Storage::None },
            cores: self.server_cores.as_deref(),
            driver_cores: self.driver_cores.as_deref().map(parse_cores).transpose()?,
        };
        let name = self.preset.as_deref().unwrap_or(kind.get_name());
        let mut trial = self.shared().trial(job, name, servers)?;
        let workload = &mut trial.workload;
        (workload.warm_up, workload.duration, workload.count) = (self.warm_up, self.duration, self.count);
        workload.payload = self.payload.clone();
        if self.closed {
            workload.pacing = Pacing::Closed { window: self.window };
        }
        if !is_stored {
            self.describe_messages(workload);
        }
        Ok(trial)
    }

    /// The help lists these options among the others, so they are not declared as one group.
    fn shared(&self) -> SharedArgs {
        SharedArgs {
            security: self.transport.security.clone(),
            remote: self.remote.clone(),
            name: self.name.clone(),
            prefix: self.prefix.clone(),
            schedule: self.schedule.clone(),
            targets: self.targets.clone(),
            output: self.output.clone(),
        }
    }

    /// The first given option that only messages have. Streams and tasks use one thread, and NATS.
    fn option_of_messages(&self, addresses: usize) -> Option<&'static str> {
        let is_stream = self.workload == KindName::StreamPublish;
        first_of([
            ("--publishers", self.publishers != CLIENTS),
            ("--subscribers", self.subscribers != CLIENTS),
            ("--stalled", self.stalled > 0),
            ("--subjects", self.subjects.is_some() && !is_stream || self.subjects == Some(0)),
            ("--wildcard-share", self.wildcard_share > 0.0),
            ("--payload with several sizes", !matches!(self.payload, Sizes::Fixed(_))),
            ("--preset", self.preset.is_some()),
            ("--batch", self.batch > 1),
            ("--count", self.count.is_some() && is_stream),
            ("--address with several nodes", addresses > 1 && is_stream),
            ("--unix or --shm", self.unix || self.shm),
            ("--production", self.production),
            ("--dialect", !matches!(self.transport.dialect(), Dialect::Native | Dialect::Nats)),
            ("an option of lanes or groups", self.delivery.is_given()),
        ])
    }

    /// Adds what only a workload of messages has.
    fn describe_messages(&self, workload: &mut Workload) {
        workload.kind = match self.workload {
            KindName::Pubsub | KindName::StreamPublish | KindName::TaskCalls => Kind::PubSub,
            KindName::Request => Kind::Request,
            KindName::Fanout => Kind::FanOut,
            KindName::Queue => Kind::Queue,
            KindName::Churn => Kind::Churn,
            KindName::Sink => Kind::Sink,
        };
        (workload.publishers, workload.subscribers) = (self.publishers, self.subscribers);
        workload.subjects = self.subjects.unwrap_or(self.publishers);
        if let Some(name) = &self.preset {
            let preset = PRESETS.into_iter().find(|&preset| preset_value(preset).matches(name, false));
            let (connections, rate, payload) = preset.expect("clap has checked the name");
            [workload.publishers, workload.subscribers, workload.subjects] = [connections / 2; 3];
            workload.payload = Sizes::Fixed(payload);
            if !self.closed {
                workload.pacing = self.schedule.open_loop_at(rate);
            }
        }
        if workload.kind == Kind::FanOut {
            (workload.publishers, workload.subjects) = (1, 1);
        }
        (workload.stalled, workload.wildcard_share) = (self.stalled, self.wildcard_share);
        (workload.lanes, workload.may_shed) = (self.delivery.lanes.clone(), self.delivery.may_shed);
        (workload.members, workload.batch) = (self.delivery.members.clone(), self.batch);
        (workload.transport.shm, workload.transport.production) = (self.shm, self.production);
        if self.production {
            workload.transport.credentials = Some(production::Path::Direct.credentials());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::Ramp;

    #[test]
    fn a_preset_sets_the_load() {
        let workload = read("--preset connections-5000").expect("valid").workload;
        assert_eq!(workload.name, "connections-5000");
        assert_eq!(workload.connections(), 5_000);
        assert_eq!(workload.payload, Sizes::Fixed(512));
        assert_eq!(workload.pacing, Pacing::Open { rate: Ramp::constant(50_000.0), poisson: false });
    }
}
