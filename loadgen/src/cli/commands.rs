//! The flags of `demo`, `peers` and `limit`.

use super::tasks::TasksArgs;
use crate::output::Destination;
use crate::parse::{parse_cores, parse_time};
use crate::peers::Programs;
use crate::{demo, limit, peers};
use clap::Parser;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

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

impl DemoArgs {
    pub fn plan(&self) -> Result<demo::Plan, String> {
        let tasks = TasksArgs::parse_from(demo::TASK_ARGUMENTS).trial()?;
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
            destination: Destination::new(self.out.clone(), self.quiet),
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
