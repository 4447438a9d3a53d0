//! The demo's tasks: the time from a submission to its stored result.

use super::chart::{Chart, Series};
use super::report::Report;
use crate::builds::Builds;
use crate::host::SyncTime;
use crate::progress::Reporter;
use crate::result::decode;
use crate::trial::Trial;
use crate::words::say;

/// The workload, as arguments of `ringbolt-loadgen`. The server waits in its default mode.
pub const ARGUMENTS: [&str; 5] =
    ["tasks", "calls", "--window=1", "--workers=0s", "--server-flags=--wait=balanced"];
const TITLE: &str = "Tasks: submission to synced result, one at a time";
const PASSED: &str = "PASS: every task ran once, and its result was stored.";
const NO_FIGURES: &str =
    "Tasks are several times slower in the demo build. For their figures, run `cargo demo --release`.";

/// Prints the outcome and adds it to the report. Returns whether each task had exactly one result.
pub(super) fn show(trial: &Trial, report: &mut Report<'_>) -> Result<bool, String> {
    let run = trial.measure(&mut Reporter::new(true))?;
    crate::interrupts::check()?;
    let directory = trial.server.storage.parent().unwrap_or_default();
    let outcome = run.verdict.reasons.first().map_or(PASSED.to_owned(), |fault| format!("FAIL: {fault}"));
    let written = if Builds::of_command().note().is_some() {
        say(format_args!("\n{TITLE}\n  {outcome}\n  {NO_FIGURES}\n"));
        report.add_text(TITLE, &[&outcome, NO_FIGURES])
    } else {
        let disk = format!("On this host {}.", SyncTime::measure(&directory)?);
        let series = vec![Series::of_latencies(
            "ringbolt",
            decode(&run.latency.response).map_err(|error| error.to_string())?,
        )];
        let chart = Chart { title: TITLE, samples: "tasks", series };
        say(format_args!("{}\n  {outcome}\n  {disk}\n", chart.text()));
        report.add_tasks(chart, &run, &[&outcome, &disk])
    };
    written.map_err(|error| format!("cannot write to {}: {error}", directory.display()))?;
    Ok(run.verdict.pass)
}
