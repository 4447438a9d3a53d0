//! `ringbolt-loadgen phases`: runs a workload file against one server.

use super::workload_file;
use crate::files::read_file;
use crate::fleet::{self, Member};
use crate::interrupts;
use crate::output::series;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::trial::Job;
use crate::words::say;
use ringbolt_protocol::text_file::{self, Invalid};
use std::path::PathBuf;
use std::process::ExitCode;

#[derive(clap::Args, Debug)]
pub struct PhasesArgs {
    /// The workload file (TOML)
    file: PathBuf,
    /// Server to test; overrides `address` in the file
    #[arg(long, value_name = "HOST:PORT|unix:PATH")]
    address: Option<String>,
    /// Command prefix that reaches the server's host, such as 'ssh HOST'
    #[arg(long, value_name = "PREFIX")]
    server_via: Option<String>,
    /// Check the file and list its phases without running them
    #[arg(long, conflicts_with = "out")]
    check: bool,
    /// Write index.html and the results of each phase to this directory
    #[arg(short, long, value_name = "DIR")]
    out: Option<PathBuf>,
    /// Print only the final table
    #[arg(short, long)]
    quiet: bool,
}

impl PhasesArgs {
    pub fn run(&self, io: &str) -> Result<ExitCode, String> {
        let phases = read_file(&self.file, |bytes| {
            let text = text_file::decode(bytes, Invalid::Refuse)?;
            workload_file::read(&text, self.address.as_deref(), self.server_via.as_deref())
        })?;
        if self.check {
            for workload in phases.iter().flatten().map(|load| &load.trial.workload) {
                let (kind, connections) = (workload.kind.name(), workload.connections());
                say(format_args!(
                    "{}: {kind}, {connections} connections, {:?}\n",
                    workload.name, workload.duration
                ));
            }
            return Ok(ExitCode::SUCCESS);
        }
        let mut runs = Vec::new();
        let ended = self.measure(phases, io, &mut runs);
        if !runs.is_empty() {
            say(format_args!("{}\n{}", series::table(&runs), series::remarks(&runs)));
            if let Some(directory) = &self.out {
                series::write(directory, &self.file.display().to_string(), "", &runs)
                    .map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
                say(format_args!("written to {}\n", directory.join("index.html").display()));
            }
        }
        ended.map(
            |()| if runs.iter().all(|run| run.verdict.pass) { ExitCode::SUCCESS } else { ExitCode::FAILURE },
        )
    }

    fn measure(&self, phases: Vec<Vec<Member>>, io: &str, runs: &mut Vec<RunResult>) -> Result<(), String> {
        let (mut first, mut reporter) = (phases[0][0].trial.clone(), Reporter::new(self.quiet));
        let trials = || phases.iter().flatten().map(|load| &load.trial);
        if let Some(stored) = trials().find(|trial| !matches!(trial.job, Job::Messages)) {
            if first.workload.dialect != stored.workload.dialect {
                return Err(format!("{} requires dialect = \"nats\" for all phases", stored.workload.name));
            }
            first.server.storage.clone_from(&stored.server.storage);
        }
        let server = first.reach()?;
        for mut loads in phases {
            interrupts::check()?;
            for (core, load) in first.spare_cores(loads.len()).into_iter().zip(&mut loads) {
                load.trial.workload.other_nodes.clone_from(&first.workload.other_nodes);
                if load.trial.has_default_cores {
                    load.trial.workload.driver_cores = vec![core];
                }
            }
            loads.iter().for_each(|load| reporter.say(&load.trial.workload.name));
            let named = |error| format!("{}: {error}", loads[0].trial.workload.name);
            if let [load] = &loads[..] {
                let mut trial = load.trial.clone();
                // A started server has the certificates that were generated for the first phase.
                trial.workload.transport = first.workload.transport.clone();
                (trial.workload.remote, trial.workload.admin) =
                    (first.workload.remote.clone(), first.workload.admin);
                runs.push(trial.measure_at(&server, &mut reporter).map_err(named)?);
                continue;
            }
            for (load, mut run) in
                loads.iter().zip(fleet::measure(&loads, &server, io, &reporter).map_err(named)?)
            {
                load.trial.check_targets(&mut run);
                runs.push(run);
            }
        }
        Ok(())
    }
}
