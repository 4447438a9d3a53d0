//! The highest rate and the latency of ringbolt-server by its number of cores.

use crate::balance::Balance;
use crate::builds::Builds;
use crate::check::check;
use crate::judge;
use crate::output::plot::{self, Line};
use crate::output::series::{self, response};
use crate::output::{Destination, grouped, html, micros};
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::trial::Trial;
use crate::words::{say, verdict};
use crate::workload::Pacing;
use serde::Serialize;
use std::path::Path;
use std::process::ExitCode;

const HEADINGS: [&str; 8] =
    ["shards", "cores", "msg/s", "gain", "CPU ns/msg", "shards used", "p50 µs", "p99 µs"];

#[derive(Debug)]
pub struct Plan {
    /// Its pacing is that of the runs that measure latency.
    pub trial: Trial,
    /// In the order in which they are added.
    pub server_cores: Vec<usize>,
    /// In ascending order. Those above the number of cores share them.
    pub shard_counts: Vec<usize>,
    pub in_flight: u32,
    pub rounds: u32,
    pub destination: Destination,
}

/// The median rounds of one number of shards.
#[derive(Debug, Serialize)]
struct Step {
    shards: usize,
    cores: usize,
    per_second: f64,
    cpu_nanos_per_message: Option<f64>,
    shards_used: Option<f64>,
    p50_nanos: Option<u64>,
    p99_nanos: Option<u64>,
}

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    check(&plan.trial.workload)?;
    plan.destination.create()?;
    let trials: Vec<Trial> = plan.shard_counts.iter().flat_map(|&shards| trials(plan, shards)).collect();
    let mut series =
        Series::new(trials.iter().map(|trial| trial.workload.name.clone())).in_rounds(plan.rounds);
    let reporter = &mut plan.destination.reporter();
    let ended = series.run(reporter, |place, reporter| trials[place].measure(reporter).map(Turn::Ran));
    let (mut steps, mut shown) = (Vec::new(), Vec::new());
    for (&shards, pair) in plan.shard_counts.iter().zip(series.variants().chunks(2)) {
        let full = median(&pair[0].runs, |run| run.rates.delivered_per_second);
        let fixed = median(&pair[1].runs, |run| response(run, 0.5).unwrap_or(0) as f64);
        if let Some((full, fixed)) = full.zip(fixed) {
            steps.push(Step::of(shards, plan, full, fixed));
            shown.extend([full.clone(), fixed.clone()]);
        }
    }
    if steps.is_empty() {
        return ended.map(|()| ExitCode::FAILURE);
    }
    let runs = || series.variants().iter().flat_map(|variant| &variant.runs);
    let rounds = series.variants().chunks(2).map(|pair| pair[1].runs.len()).max().unwrap_or(0);
    let mut notes = notes(plan, &shown, rounds);
    notes.extend(ended.as_ref().err().map(|error| format!("Not all rounds were run: {error}.")));
    let failures = runs().flat_map(|run| run.verdict.reasons.iter().map(move |why| (&run.name, why)));
    notes.extend(failures.map(|(name, why)| format!("A round of {name} failed: {why}.")));
    let builds = Builds::of_all(shown.iter().map(|run| &run.builds));
    say(format_args!("\n{}\n{}\n{}", table(&steps), notes.join("\n"), builds.line("")));
    plan.destination.write(|directory| write(directory, &steps, &notes, &shown))?;
    plan.destination.announce_page();
    ended.map(|()| verdict(runs().all(|run| run.verdict.pass)))
}

/// The run at the highest rate, and that for the latency.
fn trials(plan: &Plan, shards: usize) -> [Trial; 2] {
    let mut trial = plan.trial.clone();
    let cores: Vec<String> = plan.server_cores.iter().take(shards).map(usize::to_string).collect();
    trial.server.cores = cores.join(",");
    if shards > cores.len() {
        trial.server.program.prefer("--shards", &shards.to_string());
        trial.server.program.prefer("--oversubscribe", "yes");
    }
    // A shard that spins would keep the others on its core from running.
    if plan.is_oversubscribed() {
        trial.server.program.prefer("--wait", "efficient");
    }
    let closed = Pacing::Closed { window: plan.in_flight };
    [("highest rate", closed), ("latency", plan.trial.workload.pacing)].map(|(name, pacing)| {
        let (mut trial, plural) = (trial.clone(), if shards == 1 { "" } else { "s" });
        (trial.workload.name, trial.workload.pacing) = (format!("{shards} shard{plural}, {name}"), pacing);
        trial
    })
}

fn median(runs: &[RunResult], figure: impl Fn(&RunResult) -> f64) -> Option<&RunResult> {
    let mut sorted: Vec<(f64, &RunResult)> = runs.iter().map(|run| (figure(run), run)).collect();
    sorted.sort_by(|a, b| a.0.total_cmp(&b.0));
    Some(sorted.get(sorted.len() / 2)?.1)
}

impl Plan {
    fn is_oversubscribed(&self) -> bool {
        self.shard_counts.iter().any(|&shards| shards > self.server_cores.len())
    }
}

impl Step {
    fn of(shards: usize, plan: &Plan, full: &RunResult, fixed: &RunResult) -> Step {
        Step {
            shards,
            cores: shards.min(plan.server_cores.len()),
            per_second: full.rates.delivered_per_second,
            cpu_nanos_per_message: full.usage.server.map(|server| server.cpu_nanos_per_message),
            shards_used: if shards == 1 { Some(1.0) } else { full.shards.as_ref().map(Balance::shards_used) },
            p50_nanos: response(fixed, 0.5),
            p99_nanos: response(fixed, 0.99),
        }
    }

    fn cells(&self, first: &Step) -> [String; 8] {
        let known = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
        [
            self.shards.to_string(),
            self.cores.to_string(),
            grouped(self.per_second),
            format!("{:.2}", self.per_second / first.per_second.max(1.0)),
            known(self.cpu_nanos_per_message.map(grouped)),
            known(self.shards_used.map(|used| format!("{used:.1}"))),
            known(self.p50_nanos.map(micros)),
            known(self.p99_nanos.map(micros)),
        ]
    }
}

fn table(steps: &[Step]) -> String {
    let line = |cells: [String; 8]| cells.map(|cell| format!("{cell:>12}")).concat() + "\n";
    let rows = steps.iter().map(|step| step.cells(&steps[0]));
    [HEADINGS.map(str::to_owned)].into_iter().chain(rows).map(line).collect()
}

/// The method, and what limits the figures. `shown` has the two median runs of each step.
fn notes(plan: &Plan, shown: &[RunResult], rounds: usize) -> Vec<String> {
    let mut notes = Vec::new();
    if plan.is_oversubscribed() {
        notes.push(format!(
            "These figures do not show scaling: shards were oversubscribed, and the server had {} of the \
             host's cores.",
            plan.server_cores.len()
        ));
    }
    if plan.server_cores.iter().any(|core| plan.trial.workload.driver_cores.contains(core)) {
        notes.push("The server and the generator share a core, so they delay each other.".to_owned());
    }
    for run in shown.iter().step_by(2) {
        if run.usage.generator_busy_share > judge::BUSY_SHARE_MAX {
            notes.push(format!("{}: the generator limits the result; the server may be faster.", run.name));
        }
        let limit = run.shards.as_ref().and_then(Balance::limit);
        notes.extend(limit.map(|limit| format!("{}: {limit}.", run.name)));
    }
    let workload = &shown[1].workload;
    notes.push(format!(
        "Medians of {rounds} × {} s of {} with {} connections. Rate: {} in flight per publisher. \
         Latency: at {} msg/s.",
        workload.seconds,
        workload.kind,
        workload.connections,
        plan.in_flight,
        grouped(workload.rate_asked.unwrap_or(0.0)),
    ));
    notes
}

fn write(
    directory: &Path,
    steps: &[Step],
    notes: &[String],
    runs: &[RunResult],
) -> Result<(), Box<dyn std::error::Error>> {
    let line = |name: &str, value: &dyn Fn(&Step) -> Option<f64>| Line {
        name: name.to_owned(),
        points: steps.iter().filter_map(|step| Some((step.shards as f64, value(step)?))).collect(),
    };
    let per_core = steps[0].per_second / steps[0].cores as f64;
    let rates = [
        line("measured", &|step| Some(step.per_second)),
        line("in proportion to the cores", &|step| Some(per_core * step.cores as f64)),
    ];
    let latencies = [
        line("p50", &|step| Some(step.p50_nanos? as f64 / 1e3)),
        line("p99", &|step| Some(step.p99_nanos? as f64 / 1e3)),
    ];
    let is_oversubscribed = steps.iter().any(|step| step.shards > step.cores);
    let axis = if is_oversubscribed { "shards (oversubscribed)" } else { "cores" };
    let mut lead = format!("<section>{}</section>", html::remarks("note", notes));
    for (title, lines, unit) in [("Highest rate", rates, "msg/s"), ("Latency", latencies, "latency, µs")] {
        if lines.iter().any(|line| !line.points.is_empty()) {
            let names = lines.each_ref().map(|line| line.name.clone());
            html::section(&mut lead, title, &names, &plot::over_cores(&lines, axis, unit)?);
        }
    }
    series::write(directory, &format!("Rate and latency by {axis}"), &lead, runs)?;
    let summary = serde_json::json!({ "steps": steps, "notes": notes, "builds": Builds::of_command() });
    Ok(std::fs::write(directory.join("scaling.json"), format!("{summary:#}\n"))?)
}
