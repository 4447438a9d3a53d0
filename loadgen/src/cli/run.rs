//! The flags of one run, and the trial they describe.

use super::delivery::DeliveryArgs;
use super::remote::RemoteArgs;
use super::transport::TransportArgs;
use crate::dialect::Dialect;
use crate::launcher::{Program, ServerPlan, Storage};
use crate::parse::{parse_cores, parse_pace, parse_prefix, parse_ramp, parse_share, parse_time};
use crate::targets::Target;
use crate::transport::Transport;
use crate::trial::{Job, Trial};
use crate::workload::{Kind, Node, Pacing, Ramp, Sizes, Workload};
use crate::{cores, production, streams, tasks};
use clap::builder::PossibleValue;
use clap::{Args, CommandFactory, Parser, ValueEnum};
use ringbolt_ring::Address;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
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

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Arrival {
    /// Evenly spaced.
    Constant,
    /// Independent arrivals.
    Poisson,
}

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
    /// Name of the run in reports
    #[arg(long, value_name = "TEXT", help_heading = "Workload")]
    pub name: Option<String>,
    /// Number of publishers, requesters or reconnecting clients
    #[arg(short, long, value_name = "N", default_value_t = 8, help_heading = "Workload")]
    pub publishers: u32,
    /// Number of subscribers, responders or queue group members
    #[arg(short, long, value_name = "N", default_value_t = 8, help_heading = "Workload")]
    pub subscribers: u32,
    /// Number of subscribers that never read (pubsub and fanout only)
    #[arg(long, value_name = "N", default_value_t = 0, help_heading = "Workload")]
    pub stalled: u32,
    /// Number of subjects, assigned round-robin [default: one per publisher]
    #[arg(short = 'k', long, value_name = "N", help_heading = "Workload")]
    pub subjects: Option<u32>,
    /// First tokens of all subjects, such as team.bench; each run adds a random token below them
    #[arg(
        long,
        value_name = "SUBJECT",
        value_parser = parse_prefix,
        default_value = "rb",
        help_heading = "Workload"
    )]
    pub prefix: String,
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

    /// Messages per second, sent on schedule however fast the server responds (open loop)
    #[arg(
        short,
        long,
        value_name = "RATE",
        value_parser = parse_pace,
        // A generator on a 2 GHz core is idle most of the time at this rate. A rate that followed the host's
        // speed would change with its tuning, and two runs could not be compared.
        default_value = "10k",
        conflicts_with = "closed",
        help_heading = "Pacing"
    )]
    pub rate: f64,
    /// Change the rate over time instead of using --rate: FROM..TO:TIME, such as 0..100k:30s
    #[arg(
        long,
        value_name = "RAMP",
        value_parser = parse_ramp,
        conflicts_with = "closed",
        help_heading = "Pacing"
    )]
    pub ramp: Option<Ramp>,
    /// Distribution of send times
    #[arg(long, value_enum, default_value = "constant", conflicts_with = "closed", help_heading = "Pacing")]
    pub arrival: Arrival,
    /// Send a new message whenever an earlier one completes (closed loop)
    #[arg(long, help_heading = "Pacing")]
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

    /// Find the highest rate whose p99 response time stays under --slo
    #[arg(long, conflicts_with_all = ["closed", "ramp"], help_heading = "Targets")]
    pub find_max: bool,
    /// Limit for the p99 response time; without --find-max the run fails above it
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Targets")]
    pub slo: Option<Duration>,
    /// Targets the run must meet, such as p99<250us, max<5ms, rate>1M, cpu<2us, cores<0.6, growth<10MiB
    /// (server memory per 100,000 messages), moved<0.01 (fraction of messages whose key moved to another
    /// group member)
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = "Targets")]
    pub target: Vec<Target>,

    /// Write run.json, run.hlog, run.hgrm and report.html to this directory
    #[arg(short, long, value_name = "DIR", help_heading = "Output")]
    pub out: Option<PathBuf>,
    /// Print only the final table
    #[arg(short, long, help_heading = "Output")]
    pub quiet: bool,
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
        let job = match self.workload {
            KindName::StreamPublish => {
                let subjects = self.subjects.unwrap_or(1).into();
                Job::Streams(streams::Plan::publish(subjects, self.replicas.unwrap_or(1)))
            }
            _ if self.replicas.is_some() => {
                return Err("--replicas requires --workload stream-publish".to_owned());
            }
            KindName::TaskCalls => Job::Tasks(tasks::Plan::calls(self.addresses().count().max(1))),
            _ => return self.trial_of(Job::Messages),
        };
        let name = self.workload.to_possible_value().expect("no workload is hidden").get_name().to_owned();
        if let Some(flag) = self.option_of_messages()? {
            return Err(format!("{flag} does not apply to --workload {name}"));
        }
        let mut args = RunArgs { publishers: 1, subscribers: 1, subjects: None, ..self.clone() };
        args.name.get_or_insert(name);
        args.transport.speak_nats();
        let mut trial = args.trial_of(job)?;
        trial.server.storage = Storage::Temporary;
        Ok(trial)
    }

    /// The first given option that only messages have. Streams and tasks use one thread, and NATS.
    fn option_of_messages(&self) -> Result<Option<&'static str>, String> {
        let (default, is_stream) = (parse(&[])?, self.workload == KindName::StreamPublish);
        let options = [
            ("--publishers", self.publishers != default.publishers),
            ("--subscribers", self.subscribers != default.subscribers),
            ("--stalled", self.stalled > 0),
            ("--subjects", self.subjects.is_some() && !is_stream || self.subjects == Some(0)),
            ("--wildcard-share", self.wildcard_share > 0.0),
            ("--payload with several sizes", !matches!(self.payload, Sizes::Fixed(_))),
            ("--preset", self.preset.is_some()),
            ("--batch", self.batch > 1),
            ("--count", self.count.is_some() && is_stream),
            ("--address with several nodes", self.addresses().count() > 1 && is_stream),
            ("--unix or --shm", self.unix || self.shm),
            ("--production", self.production),
            ("--dialect", !matches!(self.transport.dialect(), Dialect::Native | Dialect::Nats)),
            (
                "--driver-cores with several cores",
                self.driver_cores.as_ref().is_some_and(|list| list.contains([',', '-'])),
            ),
            (
                "an option of lanes or groups",
                format!("{:?}", self.delivery) != format!("{:?}", default.delivery),
            ),
        ];
        Ok(options.into_iter().find_map(|(flag, is_given)| is_given.then_some(flag)))
    }

    fn trial_of(&self, job: Job) -> Result<Trial, String> {
        let drivers = self.driver_cores.as_deref().map(parse_cores).transpose()?;
        let (server_cores, driver_cores) = cores::divide(self.server_cores.as_deref(), drivers);
        self.remote.apply(Trial {
            job,
            server: ServerPlan {
                address: self
                    .addresses()
                    .next()
                    .map(|text| resolve(text, self.transport.dialect()))
                    .transpose()?,
                pid: self.server_pid.first().copied(),
                unix: self.unix || self.shm,
                ..ServerPlan::new(Program::ringbolt(&self.server_flags), server_cores)
            },
            workload: self.workload(driver_cores)?,
            targets: self.target.clone(),
            slo: self.slo,
            find_max: self.find_max,
            has_default_cores: self.driver_cores.is_none(),
        })
    }

    fn workload(&self, driver_cores: Vec<usize>) -> Result<Workload, String> {
        let mut args = self.clone();
        if let Some(preset) = &self.preset {
            args.apply(preset);
        }
        let kind = match args.workload {
            KindName::Pubsub | KindName::StreamPublish | KindName::TaskCalls => Kind::PubSub,
            KindName::Request => Kind::Request,
            KindName::Fanout => Kind::FanOut,
            KindName::Queue => Kind::Queue,
            KindName::Churn => Kind::Churn,
            KindName::Sink => Kind::Sink,
        };
        if kind == Kind::FanOut {
            (args.publishers, args.subjects) = (1, Some(1));
        }
        Ok(Workload {
            name: args.name.clone().unwrap_or_else(|| kind.name().to_owned()),
            prefix: args.prefix.clone(),
            kind,
            dialect: args.transport.dialect(),
            transport: args.first_transport()?,
            other_nodes: args.other_nodes()?,
            admin: None,
            remote: Default::default(),
            publishers: args.publishers,
            subscribers: args.subscribers,
            stalled: args.stalled,
            subjects: args.subjects.unwrap_or(args.publishers),
            wildcard_share: args.wildcard_share,
            payload: args.payload.clone(),
            pacing: args.pacing(),
            batch: args.batch,
            lanes: args.delivery.lanes.clone(),
            members: args.delivery.members(),
            may_shed: args.delivery.may_shed,
            warm_up: args.warm_up,
            duration: args.duration,
            count: args.count,
            driver_cores,
        })
    }

    fn first_transport(&self) -> Result<Transport, String> {
        let mut transport = self.transport.transport(self.addresses().next())?;
        transport.shm = self.shm;
        transport.production = self.production;
        if self.production {
            transport.credentials = Some(production::Path::Direct.credentials());
        }
        Ok(transport)
    }

    fn addresses(&self) -> impl Iterator<Item = &str> {
        // A socket path may contain a comma.
        let parts_max = |list: &str| if list.starts_with("unix:") { 1 } else { usize::MAX };
        self.address.iter().flat_map(move |list| list.splitn(parts_max(list), ',')).map(str::trim)
    }

    fn other_nodes(&self) -> Result<Vec<Node>, String> {
        if ![0, self.addresses().count().max(1)].contains(&self.server_pid.len()) {
            return Err("--server-pid must list one process per --address".to_owned());
        }
        let node = |(index, text)| {
            Ok(Node {
                address: resolve(text, self.transport.dialect())?,
                transport: self.transport.transport(Some(text))?,
                pid: self.server_pid.get::<usize>(index).copied(),
            })
        };
        let nodes: Vec<Node> =
            self.addresses().enumerate().skip(1).map(node).collect::<Result<_, String>>()?;
        if !nodes.is_empty() && !matches!(self.transport.dialect(), Dialect::Native | Dialect::Nats) {
            return Err("several addresses require --dialect native or nats".to_owned());
        }
        Ok(nodes)
    }

    fn pacing(&self) -> Pacing {
        if self.closed {
            return Pacing::Closed { window: self.window };
        }
        let rate = self.ramp.unwrap_or(Ramp::constant(self.rate));
        Pacing::Open { rate, poisson: self.arrival == Arrival::Poisson }
    }

    fn apply(&mut self, name: &str) {
        let preset = PRESETS.into_iter().find(|&preset| preset_value(preset).matches(name, false));
        let (connections, rate, payload) = preset.expect("clap has checked the name");
        (self.publishers, self.subscribers) = (connections / 2, connections / 2);
        self.subjects = Some(connections / 2);
        self.rate = rate;
        self.payload = Sizes::Fixed(payload);
        self.name.get_or_insert(name.to_owned());
    }
}

/// The address of a server to drive.
pub fn resolve(text: &str, dialect: Dialect) -> Result<Address, String> {
    if let Some(path) = text.strip_prefix("unix:") {
        return Ok(Address::Unix(path.into()));
    }
    let full =
        if text.contains(':') { text.to_owned() } else { format!("{text}:{}", dialect.default_port()) };
    let found = full.to_socket_addrs().ok().and_then(|mut addresses| addresses.next());
    found
        .map(Address::from)
        .ok_or_else(|| format!("'{text}' is not an address: write HOST:PORT or unix:PATH"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_preset_sets_the_load() {
        let workload = read("--preset connections-5000").expect("valid").workload;
        assert_eq!(workload.name, "connections-5000");
        assert_eq!(workload.connections(), 5_000);
        assert_eq!(workload.payload, Sizes::Fixed(512));
        assert_eq!(workload.pacing, Pacing::Open { rate: Ramp::constant(50_000.0), poisson: false });
    }
}
