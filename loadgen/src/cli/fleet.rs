//! `ringbolt-loadgen fleet`: one workload from several processes.

use super::run::parse;
use crate::check::check;
use crate::fleet::{self, Member};
use crate::output::{self, Report};
use crate::trial::Trial;
use crate::words::verdict;
use std::process::ExitCode;

#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("generators").required(true).multiple(true))]
pub struct FleetArgs {
    /// Generator processes on this host; they divide --driver-cores among them
    #[arg(long, value_name = "N", group = "generators")]
    #[arg(value_parser = clap::value_parser!(u16).range(1..=1024))]
    processes: Option<u16>,
    /// Shell command that starts a generator, such as "ssh load-1 ringbolt-loadgen"; may be repeated
    #[arg(long, value_name = "COMMAND", group = "generators")]
    via: Vec<String>,
    /// Take a job from standard input; `fleet` passes this to the processes that it starts
    #[arg(long, group = "generators", conflicts_with_all = ["processes", "via", "run"])]
    worker: bool,
    /// Start, tune and measure servers for the generator on standard input; --server-via passes this
    #[arg(long, hide = true, group = "generators")]
    #[arg(conflicts_with_all = ["processes", "via", "worker"])]
    server_host: bool,
    /// Options of a run. Each process applies the whole load
    #[arg(last = true, value_name = "RUN OPTIONS")]
    run: Vec<String>,
}

/// Refuses what separate processes cannot do.
pub fn check_member(trial: &Trial) -> Result<(), String> {
    if trial.find_max {
        return Err("--find-max needs a single generator process".to_owned());
    }
    if trial.server.address.is_none() && trial.workload.transport.tls.is_some() {
        return Err("several generator processes need --address and --ca for TLS".to_owned());
    }
    check(&trial.workload)
}

impl FleetArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        if self.server_host {
            return crate::host::serve(&self.run);
        }
        if self.worker {
            return fleet::serve(|arguments| parse(arguments)?.trial());
        }
        let args = parse(&self.run)?;
        let mut trial = args.trial()?;
        check_member(&trial)?;
        if !self.via.is_empty() && (trial.server.address.is_none() || trial.server.pid.is_some()) {
            return Err("--via needs --address, and cannot measure a --server-pid".to_owned());
        }
        args.shared.output.create()?;
        let server = trial.reach()?;
        let (members, destination) = (self.members(&trial), args.shared.output.clone());
        let mut runs = fleet::measure(&members, &server, &destination.reporter())?;
        let mut all = fleet::merge(&runs).map_err(|error| error.to_string())?;
        trial.check_targets(&mut all);
        (1..).zip(&mut runs).for_each(|(number, run)| run.name = format!("generator {number}"));
        let mut sum = Report::default();
        sum.print(&output::table(&all));
        destination.publish("Generators", &sum, &runs)?;
        destination.write(|directory| output::write_all(directory, &all))?;
        Ok(verdict(all.verdict.pass))
    }

    fn members(&self, trial: &Trial) -> Vec<Member> {
        let count = usize::from(self.processes.unwrap_or(0));
        let cores = if trial.has_default_cores {
            trial.spare_cores(count)
        } else {
            trial.workload.driver_cores.clone()
        };
        let member = |launcher| Member { arguments: self.run.clone(), trial: trial.clone(), launcher };
        let local = (0..count).map(|place| {
            let mut local = member(None);
            local.trial.workload.driver_cores =
                cores.iter().copied().skip(place % cores.len()).step_by(count).collect();
            local
        });
        local.chain(self.via.iter().cloned().map(Some).map(member)).collect()
    }
}
