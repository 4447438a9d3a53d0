//! One run: which server is driven, with what workload, and what it must hold.

use crate::check::{DURATION_MAX, check};
use crate::client::Endpoint;
use crate::dialect::{Dialect, greetings};
use crate::judge::{check_targets, judge};
use crate::launcher::{Program, Reached, ServerPlan, Tenure};
use crate::observer::Bench;
use crate::progress::Reporter;
use crate::remote::Remote;
use crate::result::RunResult;
use crate::targets::Target;
use crate::workload::{Pacing, Ramp, Workload};
use crate::{cores, engine, find_max, streams, tasks};
use ringbolt_driver::messages::own_prefix;
use std::time::Duration;

/// What a run sends. The workload has what all kinds share: the connections, the schedule and the times.
#[derive(Clone, Debug)]
pub enum Job {
    Messages,
    Streams(streams::Plan),
    Tasks(tasks::Plan),
}

#[derive(Clone, Debug)]
pub struct Trial {
    pub job: Job,
    pub server: ServerPlan,
    pub remote: Remote,
    pub workload: Workload,
    pub targets: Vec<Target>,
    /// The response P99 to hold.
    pub slo: Option<Duration>,
    /// Look for the highest rate that holds it.
    pub find_max: bool,
    /// The user chose no cores for the drivers, so they may move away from a running server.
    pub has_default_cores: bool,
}

impl Trial {
    /// A single run without targets, whose drivers stay on their cores.
    pub(crate) fn new(job: Job, server: ServerPlan, workload: Workload) -> Trial {
        let (remote, targets, slo) = (Remote::default(), Vec::new(), None);
        Trial { job, server, remote, workload, targets, slo, find_max: false, has_default_cores: false }
    }

    /// The same load under another name, on this program if the trial starts its server.
    pub(crate) fn on(&self, name: &str, program: Program, dialect: Dialect) -> Trial {
        let mut trial = self.clone();
        if trial.server.address.is_none() {
            // A program that has no Unix socket uses TCP.
            trial.server.unix &= dialect == Dialect::Native && matches!(program, Program::Ringbolt { .. });
            trial.workload.transport.shm &= trial.server.unix;
            (trial.server.program, trial.server.pid, trial.workload.dialect) = (program, None, dialect);
        }
        name.clone_into(&mut trial.workload.name);
        trial
    }

    fn check(&self) -> Result<(), String> {
        match self.job {
            Job::Messages => check(&self.workload),
            // Only messages have a longest duration.
            _ => check(&Workload {
                duration: self.workload.duration.min(DURATION_MAX),
                ..self.workload.clone()
            }),
        }
    }

    /// Against the server that is named, or started.
    pub fn measure(&self, reporter: &mut Reporter) -> Result<RunResult, String> {
        self.check()?;
        let mut trial = self.clone();
        let mut servers = trial.reach()?;
        if servers.tenure == Tenure::Series && !self.find_max {
            servers.tenure = Tenure::OneRun;
        }
        trial.search_or_measure(&servers, reporter)
    }

    pub(crate) fn search_or_measure(
        &self,
        servers: &Reached,
        reporter: &mut Reporter,
    ) -> Result<RunResult, String> {
        if !self.find_max {
            return self.measure_at(servers, reporter);
        }
        let mut trial = self.clone();
        self.slo.ok_or("--find-max requires a latency limit, such as --slo 1ms")?;
        // A target such as rate>1M would fail the low steps, so targets apply only to the result.
        trial.targets.clear();
        let Pacing::Open { rate, poisson } = self.workload.pacing else {
            return Err("--find-max cannot be combined with --closed".to_owned());
        };
        let mut best =
            find_max::search_with(rate.end.max(1000.0), self.workload.duration.as_secs_f64(), |rate| {
                trial.workload.pacing = Pacing::Open { rate: Ramp::constant(rate), poisson };
                let run = trial.measure_at(servers, reporter);
                reporter.say(&find_max::step_line(rate, &run));
                run
            })?;
        check_targets(&mut best, &self.targets);
        Ok(best)
    }

    /// Whether the generator starts the server on its own host, and so knows its disk.
    pub(crate) fn starts_server_here(&self) -> bool {
        self.server.address.is_none() && self.remote.via.is_none()
    }

    /// Against a server that runs, and may serve further runs.
    pub fn measure_at(&self, servers: &Reached, reporter: &mut Reporter) -> Result<RunResult, String> {
        self.check()?;
        *greetings::first_greeting() = None;
        let Reached { ref address, pid, tenure, .. } = *servers;
        let workload = &Workload { prefix: own_prefix(&self.workload), ..self.workload.clone() };
        let (is_shared, nodes) = (tenure == Tenure::Shared, &Endpoint::all(workload, address));
        let strangers = if is_shared { engine::find_strangers(workload, &nodes[0])? } else { None };
        let sharing = cores::sharing(&workload.pids(pid), &workload.driver_cores);
        let bench = Bench { workload, nodes, remote: &self.remote, pid, tenure };
        let mut run = match &self.job {
            Job::Messages => judge(workload, address, &engine::run_messages(bench, reporter)?),
            Job::Streams(plan) => streams::measure(plan, bench, reporter)?,
            Job::Tasks(plan) => tasks::measure(plan, bench, reporter)?,
        };
        run.verdict.warnings.splice(..0, strangers.into_iter().chain(sharing));
        self.check_targets(&mut run);
        Ok(run)
    }

    pub(crate) fn check_targets(&self, run: &mut RunResult) {
        let slo = self.slo.map(|slo| Target::response_p99(slo.as_nanos() as u64));
        let targets: Vec<Target> = slo.into_iter().chain(self.targets.iter().copied()).collect();
        check_targets(run, &targets);
    }
}
