//! The options that every kind of run has, and the trial that they describe.
//!
//! A run of messages, `streams` and `tasks` all declare these groups and all make their trial here, so a new
//! way to connect or to judge reaches each of them. A command then adds what only its own flags say.

use super::remote::RemoteArgs;
use super::transport::{Protocol, SecurityArgs};
use crate::cores;
use crate::dialect::Dialect;
use crate::launcher::{Program, ServerPlan, Storage};
use crate::output::Destination;
use crate::parse::{parse_cores, parse_pace, parse_prefix, parse_time};
use crate::targets::Target;
use crate::trial::{Job, Trial};
use crate::workload::{Node, PREFIX, Pacing, Ramp, Workload, parse_ramp};
use clap::{Arg, Args, ValueEnum};
use ringbolt_ring::Address;
use std::net::ToSocketAddrs;
use std::path::PathBuf;
use std::time::Duration;

/// A generator on a 2 GHz core is idle most of the time at this rate. A rate that followed the host's speed
/// would change with its tuning, and two runs could not be compared.
const DEFAULT_RATE: (f64, &str) = (10_000.0, "10k");

#[derive(Args, Clone, Debug)]
pub struct SharedArgs {
    /// Server to test, or several nodes of a cluster separated by commas [default: start ringbolt-server]
    #[arg(long, value_name = "HOST:PORT|unix:PATH", help_heading = "Server")]
    pub address: Option<String>,
    /// Report CPU time and memory of this process, or of one process per --address [default: the server,
    /// if it runs on this host]
    #[arg(long, value_name = "PID", value_delimiter = ',', help_heading = "Server")]
    pub server_pid: Vec<u32>,
    #[command(flatten)]
    pub security: SecurityArgs,
    #[command(flatten)]
    pub remote: RemoteArgs,
    /// Name of the run in reports
    #[arg(long, value_name = "TEXT", help_heading = "Workload")]
    pub name: Option<String>,
    /// First tokens of all subjects, such as team.bench; each run adds a random token below them
    #[arg(long, value_name = "SUBJECT", value_parser = parse_prefix, default_value = PREFIX)]
    #[arg(help_heading = "Workload")]
    prefix: String,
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
    #[command(flatten)]
    pub output: Destination,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub enum Arrival {
    /// Evenly spaced.
    Constant,
    /// Independent arrivals.
    Poisson,
}

/// The server that a command starts, and the cores of both sides.
#[derive(Args, Clone, Debug)]
pub struct ProcessArgs {
    /// Flags for the started server, as one string
    #[arg(long, value_name = "FLAGS", allow_hyphen_values = true, help_heading = "Server")]
    pub server_flags: Option<String>,
    /// Cores for the started server [default: the first free core]
    #[arg(long, value_name = "LIST", help_heading = "Server")]
    pub server_cores: Option<String>,
    /// Cores for the generator, one thread each [default: the last free core]
    #[arg(long, value_name = "LIST", help_heading = "Run")]
    pub driver_cores: Option<String>,
}

/// The same for the commands of streams and tasks, whose server has a store.
#[derive(Args, Debug)]
#[command(mut_arg("driver_cores", |flag| flag.visible_alias("driver-core").help_heading(None).help(
    "Cores for the generator, each with streams or a queue of its own [default: the last free core]"
)))]
pub struct StoreArgs {
    #[command(flatten)]
    pub process: ProcessArgs,
    /// Directory for stream storage and the disk measurement [default: the temporary directory]
    #[arg(long, value_name = "DIR", help_heading = "Server")]
    pub directory: Option<PathBuf>,
    /// Start this nats-server instead
    #[arg(long, value_name = "PATH", conflicts_with = "server_flags", help_heading = "Server")]
    pub nats_server: Option<PathBuf>,
    /// Run nats-server with `sync_interval: always`
    #[arg(long, requires = "nats_server", help_heading = "Server")]
    nats_sync_always: bool,
}

/// Adapts a shared option to `streams` and `tasks`, which have a schedule only if an option asks for one.
pub fn for_stores(flag: Arg) -> Arg {
    match flag.get_id().as_str() {
        "address" => flag.conflicts_with_all(["nats_server", "server_flags"]),
        "server_pid" => flag.help("Report CPU time and memory of these processes together"),
        "arrival" => flag.default_value(None).hide_possible_values(true),
        "rate" => flag
            .default_value(None)
            .help("Operations per second, sent on schedule however fast the server responds (open loop)"),
        _ => flag,
    }
}

impl SharedArgs {
    /// Completes what a command's own flags describe. Its pacing stays unless an option asks for a schedule.
    pub fn trial(
        &self,
        job: Job,
        own: Workload,
        protocol: Protocol,
        process: &ProcessArgs,
        server: ServerPlan,
    ) -> Result<Trial, String> {
        let (addresses, pids) = (self.addresses(), &self.server_pid);
        let (dialect, first) = (protocol.dialect, addresses.first().copied());
        if addresses.len() > 1 && !matches!(dialect, Dialect::Native | Dialect::Nats) {
            return Err("several addresses require --dialect native or nats".to_owned());
        }
        if self.arrival.is_some() && !self.is_open_loop() {
            return Err("--arrival requires --rate".to_owned());
        }
        let address = first.map(|text| resolve(text, dialect)).transpose()?;
        let node = |place: usize| -> Result<Node, String> {
            // A process without an address of its own belongs to the first.
            let text = addresses.get(place).unwrap_or(&addresses[0]);
            let transport = self.security.transport(protocol, Some(text))?;
            Ok(Node { address: resolve(text, dialect)?, transport, pid: pids.get(place).copied() })
        };
        let nodes = if addresses.is_empty() { 1 } else { addresses.len().max(pids.len()) };
        let schedule = self.open_loop_at(self.rate.unwrap_or(DEFAULT_RATE.0));
        let workload = Workload {
            name: self.name.clone().unwrap_or(own.name),
            prefix: self.prefix.clone(),
            dialect,
            transport: self.security.transport(protocol, first)?,
            other_nodes: (1..nodes).map(node).collect::<Result<_, _>>()?,
            pacing: if self.is_open_loop() { schedule } else { own.pacing },
            driver_cores: process.cores()?.1,
            ..own
        };
        self.remote.apply(Trial {
            targets: self.target.clone(),
            slo: self.slo,
            find_max: self.find_max,
            has_default_cores: process.driver_cores.is_none(),
            ..Trial::new(job, ServerPlan { address, pid: pids.first().copied(), ..server }, workload)
        })
    }

    pub fn is_open_loop(&self) -> bool {
        self.rate.is_some() || self.ramp.is_some() || self.find_max
    }

    /// `--ramp` replaces the rate.
    pub fn open_loop_at(&self, rate: f64) -> Pacing {
        let rate = self.ramp.unwrap_or(Ramp::constant(rate));
        Pacing::Open { rate, poisson: self.arrival == Some(Arrival::Poisson) }
    }

    /// The parts of `--address`, as they were written.
    pub fn addresses(&self) -> Vec<&str> {
        // A socket path may contain a comma.
        let parts_max = |list: &str| if list.starts_with("unix:") { 1 } else { usize::MAX };
        self.address.iter().flat_map(|list| list.splitn(parts_max(list), ',')).map(str::trim).collect()
    }
}

impl ProcessArgs {
    /// Those of the server, and those of the drivers.
    pub fn cores(&self) -> Result<(String, Vec<usize>), String> {
        let drivers = self.driver_cores.as_deref().map(parse_cores).transpose()?;
        Ok(cores::divide(self.server_cores.as_deref(), drivers))
    }

    pub fn server(&self) -> Result<ServerPlan, String> {
        let program = Program::ringbolt(self.server_flags.as_deref().unwrap_or_default());
        Ok(ServerPlan::new(program, self.cores()?.0))
    }
}

impl StoreArgs {
    pub fn server(&self) -> Result<ServerPlan, String> {
        let mut server =
            ServerPlan { storage: Storage::at(self.directory.clone()), ..self.process.server()? };
        if let Some(path) = self.nats_server.clone() {
            server.program = Program::Nats { path, syncs_always: self.nats_sync_always };
        }
        Ok(server)
    }

    /// Prints how long the server's disk needs for a sync, if that is on this host.
    pub fn say_sync_time(&self, trial: &Trial) -> Result<(), String> {
        let is_here = trial.starts_server_here() || self.directory.is_some();
        if is_here { trial.server.say_sync_time() } else { Ok(()) }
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
    fn the_default_rate_is_that_of_the_help() {
        assert_eq!(parse_pace(DEFAULT_RATE.1), Ok(DEFAULT_RATE.0));
    }
}
