//! The flags of the other commands, and the plans they describe.

use super::run::{RunArgs, resolve, words};
use super::tasks::TasksArgs;
use crate::ab::Variant;
use crate::compare::input::Unit;
use crate::dialect::Dialect;
use crate::parse::{parse_cores, parse_time};
use crate::peers::Programs;
use crate::words::tell;
use crate::{ab, compare, demo, limit, peers, validate};
use clap::Parser;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub struct CompareArgs {
    /// A run.json, .hlog or .hgrm file, a directory with a run.json, or LABEL=FILE,FILE,...
    #[arg(required = true, num_args = 2.., value_name = "RUN")]
    runs: Vec<String>,
    /// Unit of histogram files that state none: ns, us, ms, s or auto. One for all runs, or one for each
    #[arg(long, value_name = "UNITS", value_delimiter = ',', value_parser = unless_auto::<Unit>)]
    unit: Vec<Option<Unit>>,
    /// Histogram to compare: response, service, lateness, another tag of a log, or auto. One for all runs, or
    /// one for each
    #[arg(long, value_name = "TAGS", value_delimiter = ',', value_parser = unless_auto::<String>)]
    tag: Vec<Option<String>>,
    /// Exit with 1 if this metric is significantly worse: p50, p90, p99, p99.9, mean, rate, cpu, and with
    /// histogram files p99.99 or max. Needs at least two rounds per side
    #[arg(long, value_name = "METRIC")]
    gate: Option<String>,
    /// Regression in percent that --gate tolerates
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, requires = "gate")]
    fail_over: f64,
    /// Write an HTML report with the comparison and overlaid plots
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the comparison as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(clap::Args, Debug)]
// Runs differ more from each other than the seconds of one run do, so many short runs show the most.
#[command(mut_arg("duration", |flag| flag.default_value("2s")))]
#[command(mut_arg("warm_up", |flag| flag.default_value("500ms")))]
pub struct AbArgs {
    /// First variant: ringbolt-server flags, or DIALECT@ADDRESS and a server command
    #[arg(long, value_name = "VARIANT", default_value = "", allow_hyphen_values = true)]
    a: String,
    /// Second variant, in the same form as --a
    #[arg(long, value_name = "VARIANT", default_value = "", allow_hyphen_values = true)]
    b: String,
    /// Apply this ringbolt-tune profile for the second variant
    #[arg(long, value_name = "PROFILE")]
    profile: Option<String>,
    /// Pairs of runs, which measure for 2s each unless --duration is given
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Exit with 1 if this metric of the second variant is significantly worse
    #[arg(long, value_name = "METRIC")]
    gate: Option<String>,
    /// Regression in percent that --gate tolerates
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, requires = "gate")]
    fail_over: f64,
    #[command(flatten)]
    run: RunArgs,
}

#[derive(clap::Args, Debug)]
pub struct DemoArgs {
    /// Pairs of runs in the tuning comparison
    #[arg(long, value_name = "N", default_value_t = 10)]
    rounds: u32,
    /// Measured time per run (at most 5s for the histograms)
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "2s")]
    duration: Duration,
    /// Directory for the report
    #[arg(short, long, value_name = "DIR", default_value = "report")]
    out: PathBuf,
}

#[derive(clap::Args, Debug)]
pub struct PeersArgs {
    #[command(flatten)]
    programs: ProgramArgs,
    /// Run the stream workloads instead; changes the default to 3 rounds
    #[arg(long, conflicts_with_all = ["redis_server", "mosquitto"])]
    streams: bool,
    /// Directory for stream storage [default: the temporary directory]
    #[arg(long, value_name = "DIR", requires = "streams")]
    directory: Option<PathBuf>,
    /// Workloads to run [default: all]
    #[arg(long, value_name = "NAMES", value_delimiter = ',')]
    rows: Vec<String>,
    /// Run only the systems whose name starts with this, such as 'ringbolt, NATS'; may be repeated
    #[arg(long, value_name = "NAME", conflicts_with_all = ["again", "list"])]
    system: Vec<String>,
    /// List the workloads and exit
    #[arg(long)]
    list: bool,
    /// Runs per workload and system
    #[arg(long, value_name = "N", default_value_t = 5, default_value_if("streams", "true", "3"))]
    rounds: u32,
    /// Warm-up time of each run
    #[arg(long, value_name = "TIME", value_parser = parse_time, default_value = "500ms")]
    warm_up: Duration,
    /// Measurement time of each run
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "3s")]
    duration: Duration,
    /// Cores for the servers [default: the first free core]
    #[arg(long, value_name = "LIST")]
    server_cores: Option<String>,
    /// Cores for the generator [default: the last free core]
    #[arg(long, value_name = "LIST")]
    driver_cores: Option<String>,
    /// Print the results saved in DIR and regenerate their HTML report
    #[arg(long, value_name = "DIR", conflicts_with_all = ["rows", "out"])]
    again: Option<PathBuf>,
    /// Write peers.json and index.html to this directory
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Do not print progress
    #[arg(short, long)]
    quiet: bool,
}

#[derive(clap::Args, Debug)]
pub struct ProgramArgs {
    /// Path of the nats-server executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    nats_server: Option<PathBuf>,
    /// Path of the redis-server executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    redis_server: Option<PathBuf>,
    /// Path of the mosquitto executable
    #[arg(long, value_name = "PATH", help_heading = "Peers")]
    mosquitto: Option<PathBuf>,
}

#[derive(clap::Args, Debug)]
pub struct ValidateArgs {
    /// Workloads to run: messages, latency, ordinary, request, lanes, retries, keys, connections-1000,
    /// connections-5000, connections-10000 [default: all]
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    rows: Vec<String>,
    /// Measurement time of each workload except `messages`, which sends one million messages
    #[arg(short, long, value_name = "TIME", value_parser = parse_time, default_value = "10s")]
    duration: Duration,
    /// Server to test [default: start a new ringbolt-server for each workload]
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    address: Option<String>,
    /// Protocol to use
    #[arg(long, value_enum, default_value = "native")]
    dialect: Dialect,
    /// Flags for the started server, as one string
    #[arg(long, value_name = "FLAGS", default_value = "", allow_hyphen_values = true)]
    server_flags: String,
    /// Process ID of the server at --address, for CPU and memory targets
    #[arg(long, value_name = "PID")]
    server_pid: Option<u32>,
    /// Write each workload's results and report to a subdirectory of DIR
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print only which targets passed and failed
    #[arg(short, long)]
    quiet: bool,
}

#[derive(clap::Args, Debug)]
pub struct LimitArgs {
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7799")]
    listen: SocketAddr,
    /// Relay over shared memory instead, negotiated on a Unix socket at this path
    #[arg(long, value_name = "PATH", conflicts_with = "listen")]
    shm: Option<PathBuf>,
    /// Serve `streams stream-publish` instead: only log each message in this directory, sync and acknowledge
    #[arg(long, value_name = "DIR", conflicts_with_all = ["shm", "spin", "connections"])]
    streams: Option<PathBuf>,
    /// Core to pin the relay to [default: not pinned]
    #[arg(long, value_name = "N")]
    core: Option<String>,
    /// Busy-poll instead of sleeping
    #[arg(long)]
    spin: bool,
    /// Maximum number of connections
    #[arg(long, value_name = "N", default_value_t = 4096)]
    connections: u32,
}

fn unless_auto<T: FromStr>(text: &str) -> Result<Option<T>, T::Err> {
    if text == "auto" { Ok(None) } else { text.parse().map(Some) }
}

impl CompareArgs {
    pub fn plan(&self) -> compare::Plan {
        compare::Plan {
            runs: self.runs.clone(),
            units: self.unit.clone(),
            tags: self.tag.clone(),
            gate: self.gate.clone().map(|metric| compare::Gate { metric, percent: self.fail_over }),
            html: self.html.clone(),
            json: self.json.clone(),
        }
    }
}

impl AbArgs {
    pub fn plan(&self) -> Result<ab::Plan, String> {
        let mut variants = [Variant::parse(&self.a)?, Variant::parse(&self.b)?];
        if let Some(profile) = &self.profile {
            variants = ab::with_profile(variants, profile);
        }
        if variants[0] == variants[1] {
            return Err("both variants are the same: set --a, --b or --profile".to_owned());
        }
        if !self.run.trial()?.workload.other_nodes.is_empty() {
            return Err("`ab` starts its own servers: remove the list in --address".to_owned());
        }
        let overridden = [
            ("--address", self.run.address.is_some()),
            ("--server-pid", !self.run.server_pid.is_empty()),
            ("--server-flags", !self.run.server_flags.is_empty()),
            ("--dialect", self.run.transport.is_other_plain_dialect()),
            ("--name", self.run.name.is_some()),
        ];
        for (flag, _) in overridden.into_iter().filter(|(_, is_given)| *is_given) {
            tell(format_args!("ringbolt-loadgen: warning: {flag} has no effect on `ab`: use --a and --b"));
        }
        Ok(ab::Plan {
            variants,
            trial: self.run.trial()?,
            rounds: self.rounds,
            gate: self.gate.clone().map(|metric| compare::Gate { metric, percent: self.fail_over }),
            out: self.run.out.clone(),
            quiet: self.run.quiet,
        })
    }
}

impl DemoArgs {
    pub fn plan(&self) -> Result<demo::Plan, String> {
        let tasks = TasksArgs::parse_from(demo::TASK_ARGUMENTS).plan()?;
        Ok(demo::Plan { rounds: self.rounds, duration: self.duration, out: self.out.clone(), tasks })
    }
}

impl PeersArgs {
    pub fn plan(&self) -> Result<peers::Plan, String> {
        let drivers = self.driver_cores.as_deref().map(parse_cores).transpose()?;
        let (server_cores, driver_cores) = crate::cores::divide(self.server_cores.as_deref(), drivers);
        Ok(peers::Plan {
            programs: Programs {
                nats_server: self.programs.nats_server.clone(),
                redis_server: self.programs.redis_server.clone(),
                mosquitto: self.programs.mosquitto.clone(),
            },
            rows: self.rows.clone(),
            systems: self.system.clone(),
            streams: self.streams,
            directory: self.directory.clone(),
            list: self.list,
            rounds: self.rounds,
            warm_up: self.warm_up,
            duration: self.duration,
            server_cores,
            driver_cores,
            again: self.again.clone(),
            out: self.out.clone(),
            quiet: self.quiet,
        })
    }
}

impl ValidateArgs {
    pub fn plan(&self) -> Result<validate::Plan, String> {
        Ok(validate::Plan {
            rows: self.rows.clone(),
            duration: self.duration,
            dialect: self.dialect,
            address: self.address.as_deref().map(|text| resolve(text, self.dialect)).transpose()?,
            server_flags: words(&self.server_flags),
            server_pid: self.server_pid,
            out: self.out.clone(),
            quiet: self.quiet,
        })
    }
}

impl LimitArgs {
    pub fn plan(&self) -> Result<limit::Plan, String> {
        let one = |text: &String| match parse_cores(text)?[..] {
            [core] => Ok(core),
            _ => Err("--core takes exactly one core".to_owned()),
        };
        let core = self.core.as_ref().map(one).transpose()?;
        Ok(limit::Plan {
            listen: self.listen,
            shm: self.shm.clone(),
            streams: self.streams.clone(),
            core,
            spin: self.spin,
            connections: self.connections,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::check::check;
    use crate::cli::run::read;
    use crate::{peers, validate};

    #[test]
    fn every_row_of_peers_is_a_workload() {
        for row in peers::ROWS {
            let trial = read(row.flags).expect(row.name);
            check(&trial.workload).expect(row.name);
        }
    }

    #[test]
    fn every_row_of_validate_is_a_workload_and_its_targets_are_read() {
        for row in validate::ROWS {
            check(&read(row.flags).expect("its flags are read").workload).expect("it can be run");
            assert_eq!(row.targets().expect("its targets are read").len(), row.targets.len());
        }
    }
}
