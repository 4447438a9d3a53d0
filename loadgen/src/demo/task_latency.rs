//! The demo's tasks: the time from a submission to its stored result.

use super::chart::{Chart, Series};
use super::report::Report;
use crate::host::SyncTime;
use crate::tasks::{self, Plan};
use crate::words::say;

/// The workload, as arguments of `ringbolt-loadgen`. The server waits in its default mode.
pub const ARGUMENTS: [&str; 5] =
    ["tasks", "calls", "--window=1", "--workers=0s", "--server-flags=--wait=balanced"];

/// Prints the histogram and adds it to the report. Returns whether each task had exactly one result.
pub(super) fn show(plan: &Plan, report: &mut Report<'_>) -> Result<bool, String> {
    let sync_time = SyncTime::measure(&plan.site.directory)?;
    let run = tasks::run_quietly(plan)?;
    let chart = Chart {
        title: "Tasks: submission to synced result, one at a time",
        unit: "µs",
        samples: "tasks",
        series: vec![Series::of_latencies("ringbolt", run.figures.result.clone())],
    };
    let fault = run.fault.as_ref().map_or(String::new(), |fault| format!("  FAIL ringbolt: {fault}\n"));
    say(format_args!("{}\n{sync_time}\n{fault}", chart.text()));
    report
        .add_tasks(chart, &run, &format!("{sync_time}\n{run}{fault}"))
        .map_err(|error| format!("cannot write to {}: {error}", plan.site.directory.display()))?;
    Ok(run.fault.is_none())
}
