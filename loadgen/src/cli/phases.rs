//! `ringbolt-loadgen phases`: runs a workload file against one server.

use super::workload_file;
use crate::files::read_file;
use crate::fleet::{self, Member};
use crate::launcher::Reached;
use crate::output::{Destination, Report};
use crate::parse::name_of;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::trial::{Job, Trial};
use crate::words::{say, verdict};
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
    pub fn run(&self) -> Result<ExitCode, String> {
        let phases = read_file(&self.file, |bytes| {
            let text = text_file::decode(bytes, Invalid::Refuse)?;
            workload_file::read(&text, self.address.as_deref(), self.server_via.as_deref())
        })?;
        if self.check {
            for workload in phases.iter().flatten().map(|load| &load.trial.workload) {
                let (kind, connections) = (name_of(workload.kind), workload.connections());
                say(format_args!(
                    "{}: {kind}, {connections} connections, {:?}\n",
                    workload.name, workload.duration
                ));
            }
            return Ok(ExitCode::SUCCESS);
        }
        let destination = Destination { out: self.out.clone(), quiet: self.quiet };
        destination.create()?;
        let (first, server) = reach(&phases)?;
        let label = |loads: &Vec<Member>| {
            Vec::from_iter(loads.iter().map(|load| load.trial.workload.name.as_str())).join("\n")
        };
        let mut series = Series::new(phases.iter().map(label)).keeping_cut_runs();
        let ended = series.run(&mut destination.reporter(), |place, reporter| {
            let runs = measure(phases[place].clone(), &first, &server, reporter);
            runs.map(Turn::Ran).map_err(|error| format!("{}: {error}", phases[place][0].trial.workload.name))
        });
        drop(server);
        let runs = series.into_runs().concat();
        if !runs.is_empty() {
            destination.publish(&self.file.display().to_string(), &Report::default(), &runs)?;
        }
        ended.map(|()| verdict(runs.iter().all(|run| run.verdict.pass)))
    }
}

/// The server of all phases, and the first load, which has reached it.
fn reach(phases: &[Vec<Member>]) -> Result<(Trial, Reached), String> {
    let mut first = phases[0][0].trial.clone();
    let mut trials = phases.iter().flatten().map(|load| &load.trial);
    if let Some(stored) = trials.find(|trial| !matches!(trial.job, Job::Messages)) {
        if first.workload.dialect != stored.workload.dialect {
            return Err(format!("{} requires dialect = \"nats\" for all phases", stored.workload.name));
        }
        first.server.storage.clone_from(&stored.server.storage);
    }
    let server = first.reach()?;
    Ok((first, server))
}

/// Runs the loads of one phase at the same time.
fn measure(
    mut loads: Vec<Member>,
    first: &Trial,
    server: &Reached,
    reporter: &mut Reporter,
) -> Result<Vec<RunResult>, String> {
    for (core, load) in first.spare_cores(loads.len()).into_iter().zip(&mut loads) {
        load.trial.workload.other_nodes.clone_from(&first.workload.other_nodes);
        load.trial.server.token.clone_from(&first.server.token);
        if load.trial.has_default_cores {
            load.trial.workload.driver_cores = vec![core];
        }
    }
    if let [Member { trial, .. }] = &mut loads[..] {
        // A started server has the certificates that were generated for the first phase.
        trial.workload.transport = first.workload.transport.clone();
        (trial.remote, trial.workload.admin) = (first.remote.clone(), first.workload.admin);
        return Ok(vec![trial.measure_at(server, reporter)?]);
    }
    let mut runs = fleet::measure(&loads, server, reporter)?;
    loads.iter().zip(&mut runs).for_each(|(load, run)| load.trial.check_targets(run));
    Ok(runs)
}
