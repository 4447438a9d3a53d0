//! `ringbolt-loadgen fleet`: one workload from several processes.

use super::run::parse;
use crate::check::check;
use crate::fleet::{self, Member};
use crate::output;
use crate::parse::parse_cores;
use crate::progress::Reporter;
use crate::trial::Trial;
use crate::words::say;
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

/// One core for each of `count` processes, from the last, sparing those of a started server if possible.
pub fn spare_cores(trial: &Trial, count: usize) -> Result<Vec<usize>, String> {
    let taken = if trial.server.address.is_none() { parse_cores(&trial.server.cores)? } else { Vec::new() };
    let allowed = core_affinity::get_core_ids().unwrap_or_default();
    let spare: Vec<usize> =
        allowed.iter().rev().map(|core| core.id).filter(|id| !taken.contains(id)).collect();
    let pool = if spare.is_empty() { &trial.workload.driver_cores } else { &spare };
    Ok(pool.iter().copied().cycle().take(count).collect())
}

impl FleetArgs {
    pub fn run(&self, io: &str) -> Result<ExitCode, String> {
        if self.worker {
            return fleet::serve(|arguments| parse(arguments)?.trial());
        }
        let args = parse(&self.run)?;
        let trial = args.trial()?;
        let members = self.members(&trial, args.driver_cores.is_some())?;
        let server = trial.server.reach(trial.workload.dialect, &trial.workload.transport)?;
        let mut runs = fleet::measure(&members, &server, io, &Reporter::new(args.quiet))?;
        let mut all = fleet::merge(&runs).map_err(|error| error.to_string())?;
        trial.check_targets(&mut all);
        (1..).zip(&mut runs).for_each(|(number, run)| run.name = format!("generator {number}"));
        say(format_args!("{}{}", output::series::table(&runs), output::table(&all)));
        if let Some(directory) = &args.out {
            output::write_all(directory, &all)
                .and_then(|()| output::series::write(directory, "Generators", "", &runs))
                .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
            say(format_args!("written to {}\n", directory.display()));
        }
        Ok(if all.verdict.pass { ExitCode::SUCCESS } else { ExitCode::FAILURE })
    }

    fn members(&self, trial: &Trial, has_cores: bool) -> Result<Vec<Member>, String> {
        check_member(trial)?;
        if !self.via.is_empty() && (trial.server.address.is_none() || trial.server.pid.is_some()) {
            return Err("--via needs --address, and cannot measure a --server-pid".to_owned());
        }
        let count = usize::from(self.processes.unwrap_or(0));
        let cores = if has_cores { trial.workload.driver_cores.clone() } else { spare_cores(trial, count)? };
        let member = |launcher| Member { arguments: self.run.clone(), trial: trial.clone(), launcher };
        let local = (0..count).map(|place| {
            let mut local = member(None);
            local.trial.workload.driver_cores =
                cores.iter().copied().skip(place % cores.len()).step_by(count).collect();
            local
        });
        Ok(local.chain(self.via.iter().cloned().map(Some).map(member)).collect())
    }
}
