//! `cargo demo`: histograms of messages and tasks, then a comparison before and after tuning the host.

mod bars;
mod chart;
mod overview;
mod report;
mod task_latency;

pub use task_latency::ARGUMENTS as TASK_ARGUMENTS;

use crate::ab::{self, Variant};
use crate::builds::Builds;
use crate::compare::Group;
use crate::interrupts;
use crate::launcher::Storage;
use crate::progress::Reporter;
use crate::trial::{Read, Trial};
use crate::words::say;
use overview::{LATENCY, THROUGHPUT};
use report::Report;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

const PROFILE: &str = "latency";

pub struct Plan {
    /// Pairs of runs in the tuning comparison. The histograms use at most two rounds.
    pub rounds: u32,
    /// The measured part of each run. Runs for the histograms have a shorter maximum.
    pub duration: Duration,
    /// The directory of the report.
    pub out: PathBuf,
    /// The plan of [`TASK_ARGUMENTS`].
    pub tasks: Trial,
}

pub fn run(plan: &Plan, read: Read) -> Result<ExitCode, String> {
    if plan.rounds == 0 {
        return Err("--rounds must be at least 1".to_owned());
    }
    let unwritable = |error: io::Error| format!("cannot write to {}: {error}", plan.out.display());
    let mut report = Report::create(&plan.out).map_err(unwritable)?;
    let mut reporter = Reporter::new(!io::stderr().is_terminal());
    let mut servers = overview::servers()?;

    let latency = LATENCY.measure(read, &mut servers, plan.rounds, plan.duration, &mut reporter)?;
    let chart = overview::latency_chart(&latency).map_err(|error| error.to_string())?;
    say(chart.text() + &remarks(&latency));
    report.add_latency(chart, &latency).map_err(unwritable)?;
    interrupts::check()?;

    let throughput = THROUGHPUT.measure(read, &mut servers, plan.rounds, plan.duration, &mut reporter)?;
    say(bars::text(THROUGHPUT.title, &throughput) + &remarks(&throughput));
    report.add_throughput(&throughput).map_err(unwritable)?;
    interrupts::check()?;

    // The first group is ringbolt's. A failure of nats-server is shown but does not fail the demo.
    let mut passed = latency.first().into_iter().chain(throughput.first()).all(has_passed);
    passed &= task_latency::show(&task_plan(plan), &mut report)?;

    let mut trial = read("")?;
    trial.workload.duration = plan.duration;
    trial.workload.warm_up = plan.duration.min(overview::WARM_UP_MAX);
    let Tuning { method, variants, skipped } = Tuning::choose(&trial)?;
    say(format_args!("\nTuning: {method}\n"));
    let groups = ab::rounds(&trial, &variants, plan.rounds, &mut reporter)?;
    let comparisons = ab::conclude(&groups, &skipped);
    report.add_tuning(&method, &groups, &comparisons).map_err(unwritable)?;
    say(format_args!("\nOpen {} in a browser.\n", plan.out.join("index.html").display()));
    Ok(if passed && groups.iter().all(has_passed) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn task_plan(plan: &Plan) -> Trial {
    let mut tasks = plan.tasks.clone();
    tasks.workload.duration = plan.duration.min(overview::DURATION_MAX);
    tasks.workload.warm_up = plan.duration.min(overview::WARM_UP_MAX);
    // The temporary directory may be in memory, where a sync takes no time.
    tasks.server.storage = Storage::Below(plan.out.clone());
    tasks
}

fn has_passed(group: &Group) -> bool {
    group.runs.iter().all(|run| run.verdict.pass)
}

fn remarks(groups: &[Group]) -> String {
    let warnings = groups.iter().flat_map(Group::problems).map(|problem| format!("  warning: {problem}\n"));
    warnings.chain([Builds::of_command().line("  ")]).collect()
}

/// What the last part compares.
struct Tuning {
    method: String,
    variants: [Variant; 2],
    /// The rows of the profile that this host cannot apply.
    skipped: Vec<String>,
}

impl Tuning {
    fn choose(trial: &Trial) -> Result<Tuning, String> {
        let reason = match ab::preview(trial, PROFILE) {
            Ok(preview) if preview.changes > 0 => {
                let method = format!(
                    "The host runs in turns with its current settings and with the profile `{PROFILE}`, \
                     which changes {} of them. They are put back after each run.",
                    preview.changes
                );
                let variants = ab::with_profile([Variant::parse("")?, Variant::parse("")?], PROFILE);
                return Ok(Tuning { method, variants, skipped: preview.skipped });
            }
            Ok(preview) => ab::changes_nothing(PROFILE, &preview),
            Err(reason) => reason,
        };
        let method = format!(
            "The host was not tuned: {reason}. Instead, the demo compares the server's default wait mode \
             with `--wait latency`, which spends CPU time to respond sooner."
        );
        let variants = [Variant::parse("--wait balanced")?, Variant::parse("--wait latency")?];
        Ok(Tuning { method, variants, skipped: Vec::new() })
    }
}
