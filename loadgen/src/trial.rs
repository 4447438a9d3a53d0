//! One run: which server is driven, with what workload, and what it must hold.

use crate::check::check;
use crate::judge::{check_targets, judge};
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::targets::Target;
use crate::workload::Workload;
use crate::{cores, engine, find_max};
use ringbolt_ring::Address;
use std::time::Duration;

pub use crate::server_plan::{Reached, ServerPlan};

/// Reads a trial from the flags of a run, as one string.
pub type Read = fn(&str) -> Result<Trial, String>;

#[derive(Clone, Debug)]
pub struct Trial {
    pub server: ServerPlan,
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
    /// Against the server that is named, or started.
    pub fn measure(&self, reporter: &mut Reporter) -> Result<RunResult, String> {
        check(&self.workload)?;
        let mut trial = self.clone();
        let (_server, address, pid) = trial.reach()?;
        if !self.find_max {
            return trial.measure_at(&address, pid, reporter);
        }
        self.slo.ok_or("--find-max requires a latency limit, such as --slo 1ms")?;
        // A target such as rate>1M would fail the low steps, so targets apply only to the result.
        trial.targets.clear();
        let mut best = find_max::search(&self.workload, reporter, |pacing, reporter| {
            trial.workload.pacing = pacing;
            trial.measure_at(&address, pid, reporter)
        })?;
        check_targets(&mut best, &self.targets);
        Ok(best)
    }

    /// Against a server that runs.
    pub fn measure_at(
        &self,
        address: &Address,
        pid: Option<u32>,
        reporter: &mut Reporter,
    ) -> Result<RunResult, String> {
        check(&self.workload)?;
        let workload = &Workload { prefix: engine::own_prefix(&self.workload), ..self.workload.clone() };
        let is_shared = self.server.address.is_some();
        let strangers = if is_shared { engine::find_strangers(workload, address)? } else { None };
        let sharing = cores::sharing(&self.pids(pid), &self.workload.driver_cores);
        let outcome = engine::run(workload, address, pid, reporter)?;
        let mut run = judge(workload, address, &outcome, &[]);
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
