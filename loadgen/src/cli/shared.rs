//! The options that every kind of run has, and the trial that they describe.
//!
//! A run of messages, `streams` and `tasks` all declare these groups and all make their trial here, so a new
//! way to connect or to judge reaches each of them. A command then adds what only its own flags say.

use super::given::first_of;
use super::remote::RemoteArgs;
use super::transport::{Protocol, SecurityArgs};
use crate::cores;
use crate::dialect::Dialect;
use crate::host::SyncTime;
use crate::launcher::{Program, ServerPlan, Storage};
use crate::output::Destination;
use crate::parse::{parse_cores, parse_pace, parse_prefix, parse_ramp, parse_time};
use crate::targets::Target;
use crate::trial::{Job, Trial};
use crate::words::say;
use crate::workload::{Node, PREFIX, Pacing, Ramp, Workload};
use clap::{Args, ValueEnum};
use ringbolt_ring::Address;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::time::Duration;

/// A generator on a 2 GHz core is idle most of the time at this rate. A rate that followed the host's speed
/// would change with its tuning, and two runs could not be compared.
const DEFAULT_RATE: (f64, &str) = (10_000.0, "10k");

/// As `streams` and `tasks` declare them: without defaults, because a given option changes what these do.
#[derive(Args, Clone, Debug)]
#[command(mut_arg("prefix", |flag| flag.default_value(None)))]
#[command(mut_arg("arrival", |flag| flag.default_value(None).hide_possible_values(true)))]
#[command(mut_arg("rate", |flag| flag.default_value(None).help(
    "Operations per second, sent on schedule however fast the server responds (open loop)"
)))]
pub struct SharedArgs {
    #[command(flatten)]
    pub security: SecurityArgs,
    #[command(flatten)]
    pub remote: RemoteArgs,
    #[command(flatten)]
    pub name: NameArg,
    #[command(flatten)]
    pub prefix: PrefixArg,
    #[command(flatten)]
    pub schedule: ScheduleArgs,
    #[command(flatten)]
    pub targets: TargetArgs,
    #[command(flatten)]
    pub output: OutputArgs,
}

#[derive(Args, Clone, Debug)]
pub struct NameArg {
    /// Name of the run in reports
    #[arg(long, value_name = "TEXT", help_heading = "Workload")]
    name: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct PrefixArg {
    /// First tokens of all subjects, such as team.bench; each run adds a random token below them
    #[arg(long, value_name = "SUBJECT", value_parser = parse_prefix, default_value = PREFIX)]
    #[arg(help_heading = "Workload")]
    prefix: Option<String>,
}

#[derive(Args, Clone, Debug)]
pub struct ScheduleArgs {
    /// Messages per second, sent on schedule however fast the server responds (open loop)
    #[arg(short, long, value_name = "RATE", value_parser = parse_pace, default_value = DEFAULT_RATE.1)]
    #[arg(help_heading = "Pacing")]
    rate: Option<f64>,
    /// Change the rate over time instead of using --rate: FROM..TO:TIME, such as 0..100k:30s
    #[arg(long, value_name = "RAMP", value_parser = parse_ramp, help_heading = "Pacing")]
    pub ramp: Option<Ramp>,
    /// Distribution of send times
    #[arg(long, value_enum, default_value = "constant", help_heading = "Pacing")]
    pub arrival: Option<Arrival>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Arrival {
    /// Evenly spaced.
    Constant,
    /// Independent arrivals.
    Poisson,
}

#[derive(Args, Clone, Debug)]
pub struct TargetArgs {
    /// Find the highest rate whose p99 response time stays under --slo
    #[arg(long, conflicts_with = "ramp", help_heading = "Targets")]
    pub find_max: bool,
    /// Limit for the p99 response time; without --find-max the run fails above it
    #[arg(long, value_name = "TIME", value_parser = parse_time, help_heading = "Targets")]
    slo: Option<Duration>,
    /// Targets the run must meet, such as p99<250us, max<5ms, rate>1M, cpu<2us, cores<0.6, growth<10MiB
    /// (server memory per 100,000 messages), moved<0.01 (fraction of messages whose key moved to another
    /// group member)
    #[arg(long, value_name = "LIST", value_delimiter = ',', help_heading = "Targets")]
    target: Vec<Target>,
}

#[derive(Args, Clone, Debug)]
pub struct OutputArgs {
    /// Write run.json, run.hlog, run.hgrm and report.html to this directory
    #[arg(short, long, value_name = "DIR", help_heading = "Output")]
    out: Option<PathBuf>,
    /// Print only the final table
    #[arg(short, long, help_heading = "Output")]
    quiet: bool,
}

/// The server that the commands of streams and tasks start, and their cores.
#[derive(Args, Debug)]
pub struct StoreArgs {
    /// Cores for the generator, each with streams or a queue of its own [default: the last free core]
    #[arg(long, value_name = "LIST", visible_alias = "driver-core")]
    driver_cores: Option<String>,
    /// Directory for stream storage and the disk measurement [default: the temporary directory]
    #[arg(long, value_name = "DIR", help_heading = "Server")]
    pub directory: Option<PathBuf>,
    /// Flags for ringbolt-server, as one string
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true, help_heading = "Server")]
    server_flags: Option<String>,
    /// Start this nats-server instead
    #[arg(long, value_name = "PATH", conflicts_with = "server_flags", help_heading = "Server")]
    pub nats_server: Option<PathBuf>,
    /// Run nats-server with `sync_interval: always`
    #[arg(long, requires = "nats_server", help_heading = "Server")]
    nats_sync_always: bool,
}

/// What a command's own flags say about the servers, and about the cores.
pub struct Servers<'a> {
    /// As they were written. Without any, `program` is started.
    pub addresses: Vec<&'a str>,
    /// Measured together, however many addresses the run has.
    pub pids: &'a [u32],
    pub protocol: Protocol,
    pub program: Program,
    pub is_unix: bool,
    pub storage: Storage,
    pub cores: Option<&'a str>,
    pub driver_cores: Option<Vec<usize>>,
}

impl SharedArgs {
    /// An open loop of one pair, which has `name` unless `--name` gives another.
    pub fn trial(&self, job: Job, name: &str, servers: Servers<'_>) -> Result<Trial, String> {
        let Servers { addresses, pids, protocol, program, is_unix, storage, cores, driver_cores } = servers;
        let (dialect, first) = (protocol.dialect(), addresses.first().copied());
        if addresses.len() > 1 && !matches!(dialect, Dialect::Native | Dialect::Nats) {
            return Err("several addresses require --dialect native or nats".to_owned());
        }
        let has_default_cores = driver_cores.is_none();
        let (cores, driver_cores) = cores::divide(cores, driver_cores);
        let server = ServerPlan {
            address: first.map(|text| resolve(text, dialect)).transpose()?,
            pid: pids.first().copied(),
            unix: is_unix,
            storage,
            ..ServerPlan::new(program, cores)
        };
        let node = |place: usize| -> Result<Node, String> {
            // A process without an address of its own belongs to the first.
            let text = addresses.get(place).unwrap_or(&addresses[0]);
            let transport = self.security.transport(protocol, Some(text))?;
            Ok(Node { address: resolve(text, dialect)?, transport, pid: pids.get(place).copied() })
        };
        let nodes = if addresses.is_empty() { 1 } else { addresses.len().max(pids.len()) };
        let name = self.name.name.as_deref().unwrap_or(name).to_owned();
        let pair = Workload::new(name, dialect, self.security.transport(protocol, first)?);
        let workload = Workload {
            prefix: self.prefix.prefix.as_deref().unwrap_or(PREFIX).to_owned(),
            other_nodes: (1..nodes).map(node).collect::<Result<_, _>>()?,
            pacing: self.schedule.open_loop_at(self.schedule.rate.unwrap_or(DEFAULT_RATE.0)),
            driver_cores,
            ..pair
        };
        self.remote.apply(Trial {
            targets: self.targets.target.clone(),
            slo: self.targets.slo,
            find_max: self.targets.find_max,
            has_default_cores,
            ..Trial::new(job, server, workload)
        })
    }

    /// Gives a trial the pacing that its command has without a schedule, unless an option asks for one.
    pub fn default_pacing(&self, trial: &mut Trial, pacing: Pacing) -> Result<(), String> {
        if self.is_open_loop() {
            return Ok(());
        }
        if self.schedule.arrival.is_some() {
            return Err("--arrival requires --rate".to_owned());
        }
        trial.workload.pacing = pacing;
        Ok(())
    }

    pub fn is_open_loop(&self) -> bool {
        self.schedule.rate.is_some() || self.schedule.ramp.is_some() || self.targets.find_max
    }

    /// The first given option that concerns the connection or another host.
    pub fn first_of_connection(&self) -> Option<&'static str> {
        self.security.first_given().or(self.remote.first_given())
    }

    pub fn first_of_schedule(&self) -> Option<&'static str> {
        first_of([
            ("rate", self.schedule.rate.is_some()),
            ("ramp", self.schedule.ramp.is_some()),
            ("arrival", self.schedule.arrival.is_some()),
            ("find-max", self.targets.find_max),
        ])
    }

    /// The first given option that concerns only the result.
    pub fn first_of_result(&self) -> Option<&'static str> {
        first_of([
            ("name", self.name.is_given()),
            ("prefix", self.prefix.prefix.is_some()),
            ("slo", self.targets.slo.is_some()),
            ("target", !self.targets.target.is_empty()),
            ("out", self.output.out.is_some()),
            ("quiet", self.output.quiet),
        ])
    }
}

impl StoreArgs {
    pub fn driver_cores(&self) -> Result<Option<Vec<usize>>, String> {
        self.driver_cores.as_deref().map(parse_cores).transpose()
    }

    pub fn program(&self) -> Program {
        match self.nats_server.clone() {
            Some(path) => Program::Nats { path, syncs_always: self.nats_sync_always },
            None => Program::ringbolt(self.server_flags.as_deref().unwrap_or_default()),
        }
    }

    pub fn servers<'a>(&self, addresses: Vec<&'a str>, pids: &'a [u32]) -> Result<Servers<'a>, String> {
        Ok(Servers {
            addresses,
            pids,
            protocol: Protocol::NATS,
            program: self.program(),
            is_unix: false,
            storage: Storage::at(self.directory.clone()),
            cores: None,
            driver_cores: self.driver_cores()?,
        })
    }

    /// Prints how long the server's disk needs for a sync, if that is on this host.
    pub fn say_sync_time(&self, trial: &Trial) -> Result<(), String> {
        let is_here = trial.starts_server_here() || self.directory.is_some();
        if let Some(directory) = trial.server.storage.parent().filter(|_| is_here) {
            say(format_args!("{}\n", SyncTime::measure(&directory)?));
        }
        Ok(())
    }
}

impl OutputArgs {
    pub fn destination(&self) -> Destination {
        Destination::new(self.out.clone(), self.quiet)
    }
}

impl NameArg {
    pub fn is_given(&self) -> bool {
        self.name.is_some()
    }
}

impl ScheduleArgs {
    /// `--ramp` replaces the rate.
    pub fn open_loop_at(&self, rate: f64) -> Pacing {
        let rate = self.ramp.unwrap_or(Ramp::constant(rate));
        Pacing::Open { rate, poisson: self.arrival == Some(Arrival::Poisson) }
    }
}

/// The parts of a list in `--address`.
pub fn addresses(list: Option<&str>) -> Vec<&str> {
    // A socket path may contain a comma.
    let parts_max = |list: &str| if list.starts_with("unix:") { 1 } else { usize::MAX };
    list.into_iter().flat_map(|list| list.splitn(parts_max(list), ',')).map(str::trim).collect()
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
    fn the_default_rate_is_that_of_the_help() {
        assert_eq!(parse_pace(DEFAULT_RATE.1), Ok(DEFAULT_RATE.0));
    }
}
