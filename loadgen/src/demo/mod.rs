//! `cargo demo`: histograms of messages and tasks, then a comparison before and after tuning the host.

mod build;
mod chart;
mod overview;
mod report;
mod task_latency;

pub use task_latency::ARGUMENTS as TASK_ARGUMENTS;

use crate::ab::{self, Variant};
use crate::compare::{Group, compare};
use crate::progress::Reporter;
use crate::trial::Read;
use crate::words::say;
use crate::{interrupts, tasks, tuning};
use report::Report;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

pub struct Plan {
    /// Pairs of runs in the tuning comparison. The histograms use at most two rounds.
    pub rounds: u32,
    /// The measured part of each run. Runs for the histograms have a shorter maximum.
    pub duration: Duration,
    /// The directory of the report.
    pub out: PathBuf,
    /// The plan of [`TASK_ARGUMENTS`].
    pub tasks: tasks::Plan,
}

pub fn run(plan: &Plan, read: Read) -> Result<ExitCode, String> {
    if plan.rounds == 0 {
        return Err("--rounds must be at least 1".to_owned());
    }
    let unwritable = |error: io::Error| format!("cannot write to {}: {error}", plan.out.display());
    let mut report = Report::create(&plan.out).map_err(unwritable)?;
    build::other_programs()?;
    let mut reporter = Reporter::new(!io::stderr().is_terminal());
    let (mut servers, mut passed) = (overview::servers()?, true);
    for topic in [overview::LATENCY, overview::THROUGHPUT] {
        let groups = topic.measure(read, &mut servers, plan.rounds, plan.duration, &mut reporter)?;
        let chart = topic.chart(&groups).map_err(|error| error.to_string())?;
        say(format_args!("{}{}", chart.text(), report::problems(&groups)));
        // The first group is ringbolt's. A failure of nats-server is shown but does not fail the demo.
        passed &= groups.iter().take(1).all(has_passed);
        report.add_chart(topic.name, chart, &groups).map_err(unwritable)?;
        interrupts::check()?;
    }
    passed &= task_latency::show(&task_plan(plan), &mut report)?;
    let mut trial = read("")?;
    trial.workload.duration = plan.duration;
    trial.workload.warm_up = trial.workload.warm_up.min(plan.duration);
    let (method, variants) = tuning_variants()?;
    say(format_args!("\nTuning: {method}\n"));
    let groups = ab::rounds(&trial, &variants, plan.rounds, &mut reporter)?;
    let comparisons = compare(&groups);
    comparisons.iter().for_each(|comparison| say(comparison.table()));
    say(report::problems(&groups));
    report.add_tuning(&method, &groups, &comparisons).map_err(unwritable)?;
    say(format_args!("\nOpen {} in a browser.\n", plan.out.join("index.html").display()));
    Ok(if passed && groups.iter().all(has_passed) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn task_plan(plan: &Plan) -> tasks::Plan {
    let mut tasks = plan.tasks.clone();
    tasks.duration = plan.duration.min(overview::LATENCY.duration_max);
    tasks.warm_up = plan.duration.min(overview::WARM_UP_MAX);
    // The temporary directory may be in memory, where a sync takes no time.
    tasks.site.directory.clone_from(&plan.out);
    tasks
}

fn has_passed(group: &Group) -> bool {
    group.runs.iter().all(|run| run.verdict.pass)
}

/// The two sides of the tuning comparison, after a text that explains them.
fn tuning_variants() -> Result<(String, [Variant; 2]), String> {
    let tuner = if tuning::is_root() { tuning::find() } else { Err("that needs root".to_owned()) };
    if let Err(reason) = tuner {
        let method = format!("Two wait modes are compared. The host is not tuned: {reason}.");
        return Ok((method, [Variant::parse("--wait balanced")?, Variant::parse("--wait latency")?]));
    }
    let method = "This host runs with and without the latency profile, which is reverted after each run.";
    let untuned = Variant { label: "untuned".to_owned(), ..Variant::parse("")? };
    let profile = Some("latency".to_owned());
    let tuned = Variant { label: "profile latency".to_owned(), profile, ..untuned.clone() };
    Ok((method.to_owned(), [untuned, tuned]))
}
