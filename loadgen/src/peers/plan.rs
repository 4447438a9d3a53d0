//! What is to be compared, and in which order.

use super::systems::Programs;
use crate::host::ProcessUsage;
use crate::output::Destination;
use crate::progress::Reporter;
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::trial::Trial;
use std::path::PathBuf;
use std::time::Duration;

pub struct Plan {
    pub programs: Programs,
    /// The rows of streams instead, and where their stores are made.
    pub streams: bool,
    pub directory: Option<PathBuf>,
    /// Names; empty: all.
    pub rows: Vec<String>,
    /// The beginnings of the labels of the systems to run; empty: all.
    pub systems: Vec<String>,
    /// Only name the rows.
    pub list: bool,
    pub rounds: u32,
    /// Of each run: not measured, and measured.
    pub warm_up: Duration,
    pub duration: Duration,
    pub server_cores: String,
    pub driver_cores: Vec<usize>,
    /// An earlier comparison to print anew, instead.
    pub again: Option<PathBuf>,
    pub(crate) destination: Destination,
}

pub(super) struct Run {
    pub result: RunResult,
    pub resident_bytes_at_start: Option<u64>,
}

impl Plan {
    /// Those of a row's systems that `--system` names.
    pub(super) fn select<S>(&self, mut all: Vec<S>, label: fn(&S) -> String) -> Result<Vec<S>, String> {
        let is_named = |system: &S, name: &String| label(system).starts_with(name);
        if let Some(name) = self.systems.iter().find(|name| !all.iter().any(|system| is_named(system, name)))
        {
            let labels: Vec<String> = all.iter().map(label).collect();
            return Err(format!("--system {name:?} is not in this row: choose from {labels:?}"));
        }
        if !self.systems.is_empty() {
            all.retain(|system| self.systems.iter().any(|name| is_named(system, name)));
        }
        Ok(all)
    }

    /// Runs each trial once a round, on a new server. `judge` decides whether a run counts. A system that
    /// cannot do the row gets that as a failure, and does not end the runs of the others.
    pub(super) fn interleave(
        &self,
        row: &str,
        rounds: u32,
        trials: Vec<(String, Trial)>,
        judge: fn(Run) -> Turn<Run>,
    ) -> Series<Run> {
        let (labels, trials): (Vec<String>, Vec<Trial>) = trials.into_iter().unzip();
        let mut series = Series::new(labels).in_rounds(rounds).titled(row);
        let take = |place: usize, _: &mut Reporter| Ok(once(&trials[place]).map_or_else(Turn::Failed, judge));
        // Only a signal ends it early, and the row says so.
        let _ = series.run(&mut self.destination.reporter(), take);
        series
    }
}

fn once(trial: &Trial) -> Result<Run, String> {
    let mut trial = trial.clone();
    let server = trial.reach()?;
    crate::cores::warn_of_sharing(server.pid().as_slice(), &trial.workload.driver_cores);
    let at_start = server.pid().and_then(|pid| ProcessUsage::read(pid).ok());
    let result = trial.measure_at(&server, &mut Reporter::new(true))?;
    Ok(Run { result, resident_bytes_at_start: at_start.map(|usage| usage.resident_bytes) })
}
