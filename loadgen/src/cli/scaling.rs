//! `ringbolt-loadgen scaling`: the highest rate and the latency of ringbolt-server by its number of cores.

use super::given::first_of;
use super::run::RunArgs;
use crate::balance::Balance;
use crate::builds::Builds;
use crate::check::check;
use crate::cores;
use crate::output::chart::{Chart, Scale};
use crate::output::{Report, grouped, time, write_json};
use crate::parse::parse_cores;
use crate::result::RunResult;
use crate::series::{Series, Turn};
use crate::trial::Trial;
use crate::words::verdict;
use crate::workload::Pacing;
use serde::Serialize;
use std::process::ExitCode;

const SHARDS_MAX: usize = 128;
/// The flags of the server that each step sets itself.
const OWN_FLAGS: [&str; 3] = ["--cores", "--shards", "--oversubscribe"];

#[derive(clap::Args, Debug)]
#[command(mut_arg("duration", |flag| flag.default_value("3s")))]
#[command(mut_arg("warm_up", |flag| flag.default_value("1s")))]
#[command(mut_arg("publishers", |flag| flag.default_value("32")))]
#[command(mut_arg("subscribers", |flag| flag.default_value("32")))]
#[command(mut_arg("rate", |flag| flag.help("Messages per second of the runs that measure latency")))]
#[command(mut_arg("server_cores", |flag| flag.help(
    "Cores for the server, in the order in which they are added [default: half of the physical cores]"
)))]
#[command(mut_arg("driver_cores", |flag| flag.help(
    "Cores for the generator, one thread each [default: those that the server leaves]"
)))]
pub struct ScalingArgs {
    /// Runs of each number of cores; the median is shown
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Messages in flight per publisher in the runs that measure the highest rate
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..))]
    in_flight: u32,
    /// Go on to this many shards, which share the server's cores. This tests the command and shows the cost
    /// of shards, but says nothing about more cores
    #[arg(long, value_name = "SHARDS", value_parser = clap::value_parser!(u8).range(2..=SHARDS_MAX as i64))]
    oversubscribe: Option<u8>,
    #[command(flatten)]
    run: RunArgs,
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

impl ScalingArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let ((trial, cores, most), destination) = (self.plan()?, self.run.shared.output.clone());
        check(&trial.workload)?;
        destination.create()?;
        let counts =
            Vec::from_iter((0..).map(|power| 1 << power).take_while(|&count| count < most).chain([most]));
        let trials = Vec::from_iter(counts.iter().flat_map(|&shards| self.trials(&trial, &cores, shards)));
        let mut series = Series::of(&trials).in_rounds(self.rounds);
        let reporter = &mut destination.reporter();
        let ended = series.run(reporter, |place, reporter| trials[place].measure(reporter).map(Turn::Ran));
        let (mut steps, mut shown) = (Vec::new(), Vec::new());
        for (&shards, pair) in counts.iter().zip(series.variants().chunks(2)) {
            let full = median(&pair[0].runs, |run| run.rates.delivered_per_second);
            let fixed = median(&pair[1].runs, |run| run.response(0.5).unwrap_or(0) as f64);
            let Some((full, fixed)) = full.zip(fixed) else { continue };
            steps.push(Step {
                shards,
                cores: shards.min(cores.len()),
                per_second: full.rates.delivered_per_second,
                cpu_nanos_per_message: full.usage.server.map(|server| server.cpu_nanos_per_message),
                shards_used: if shards == 1 {
                    Some(1.0)
                } else {
                    full.shards.as_ref().map(Balance::shards_used)
                },
                p50_nanos: fixed.response(0.5),
                p99_nanos: fixed.response(0.99),
            });
            shown.extend([full.clone(), fixed.clone()]);
        }
        if steps.is_empty() {
            return ended.map(|()| ExitCode::FAILURE);
        }
        let rounds = series.variants().chunks(2).map(|pair| pair[1].runs.len()).max().unwrap_or(0);
        let (mut notes, runs) = (self.notes(&cores, &shown, rounds), series.into_runs());
        notes.extend(ended.as_ref().err().map(|error| format!("Not all rounds were run: {error}.")));
        let failures =
            runs.iter().flat_map(|run| run.verdict.reasons.iter().map(move |why| (&run.name, why)));
        notes.extend(failures.map(|(name, why)| format!("A round of {name} failed: {why}.")));
        let axis = if self.oversubscribe.is_some() { "shards (oversubscribed)" } else { "cores" };
        destination.publish(&format!("Rate and latency by {axis}"), &report(axis, &steps, &notes), &shown)?;
        // The table has shown the warnings, such as a shared core, a busy generator or a saturated shard.
        for run in &shown {
            notes.extend(run.verdict.warnings.iter().map(|warning| format!("{}: {warning}.", run.name)));
        }
        let summary = serde_json::json!({ "steps": steps, "notes": notes, "builds": Builds::of_command() });
        destination.write(|directory| write_json(&directory.join("scaling.json"), &summary))?;
        ended.map(|()| verdict(runs.iter().all(|run| run.verdict.pass)))
    }

    /// The trial that measures latency, the server's cores in their order, and the most shards.
    fn plan(&self) -> Result<(Trial, Vec<usize>, usize), String> {
        let run = &self.run;
        let unusable = [
            ("--address", run.shared.address.is_some()),
            ("--server-pid", !run.shared.server_pid.is_empty()),
            ("--name", run.shared.name.is_some()),
            ("--closed", run.closed),
            ("--ramp", run.shared.ramp.is_some()),
            ("--find-max", run.shared.find_max),
        ];
        if let Some(flag) = first_of(unusable) {
            return Err(format!("`scaling` starts its own servers and paces its own runs: remove {flag}"));
        }
        if run.shared.remote.server_via.is_some() && run.process.server_cores.is_none() {
            return Err(
                "`scaling` with --server-via needs the cores of that host in --server-cores".to_owned()
            );
        }
        let given = |list: &Option<String>| list.as_deref().map(parse_cores).transpose();
        let (server, drivers) =
            (given(&self.run.process.server_cores)?, given(&self.run.process.driver_cores)?);
        let mut trial = self.run.trial()?;
        if let Some(flag) = OWN_FLAGS.into_iter().find_map(|flag| trial.server.program.given(flag)) {
            return Err(format!("`scaling` sets {flag} itself: use --server-cores or --oversubscribe"));
        }
        // A thread without a pair of connections would only spin.
        let pairs = trial.workload.connections().div_ceil(2) as usize;
        let (server_cores, driver_cores) = divide(&cores::physical(), server, drivers, pairs);
        trial.workload.driver_cores = driver_cores;
        let most = self.oversubscribe.map_or(server_cores.len().min(SHARDS_MAX), usize::from);
        if self.oversubscribe.is_some() && most <= server_cores.len() {
            let cores = server_cores.len();
            return Err(format!("--oversubscribe must exceed the server's {cores} cores: leave it out"));
        }
        if most < 2 {
            return Err("the server would have only one core, so nothing can scale: use a host with four \
                        cores or more, name cores with --server-cores, or try the command with \
                        --oversubscribe 4"
                .to_owned());
        }
        Ok((trial, server_cores, most))
    }

    /// The run at the highest rate, and that for the latency.
    fn trials(&self, trial: &Trial, cores: &[usize], shards: usize) -> [Trial; 2] {
        let mut trial = trial.clone();
        trial.server.cores = Vec::from_iter(cores.iter().take(shards).map(usize::to_string)).join(",");
        if shards > cores.len() {
            trial.server.program.prefer("--shards", &shards.to_string());
            trial.server.program.prefer("--oversubscribe", "yes");
        }
        // A shard that spins would keep the others on its core from running.
        if self.oversubscribe.is_some() {
            trial.server.program.prefer("--wait", "efficient");
        }
        let closed = Pacing::Closed { window: self.in_flight };
        [("highest rate", closed), ("latency", trial.workload.pacing)].map(|(name, pacing)| {
            let (mut trial, plural) = (trial.clone(), if shards == 1 { "" } else { "s" });
            (trial.workload.name, trial.workload.pacing) =
                (format!("{shards} shard{plural}, {name}"), pacing);
            trial
        })
    }

    /// The method. `shown` has the two median runs of each step.
    fn notes(&self, cores: &[usize], shown: &[RunResult], rounds: usize) -> Vec<String> {
        let mut notes = Vec::new();
        if self.oversubscribe.is_some() {
            notes.push(format!(
                "These figures do not show scaling: shards were oversubscribed, and the server had {} of the \
             host's cores.",
                cores.len()
            ));
        }
        let workload = &shown[1].workload;
        notes.push(format!(
            "Medians of {rounds} × {} s of {} with {} connections. Rate: {} in flight per publisher. \
         Latency: at {} msg/s.",
            workload.seconds,
            workload.kind,
            workload.connections,
            self.in_flight,
            grouped(workload.rate_asked.unwrap_or(0.0)),
        ));
        notes
    }
}

fn median(runs: &[RunResult], figure: impl Fn(&RunResult) -> f64) -> Option<&RunResult> {
    let mut sorted: Vec<(f64, &RunResult)> = runs.iter().map(|run| (figure(run), run)).collect();
    sorted.sort_by(|a, b| a.0.total_cmp(&b.0));
    Some(sorted.get(sorted.len() / 2)?.1)
}

fn report(axis: &str, steps: &[Step], notes: &[String]) -> Report {
    let headings = ["shards", "cores", "msg/s", "gain", "CPU ns/msg", "shards used", "p50", "p99"];
    let mut rows = vec![headings.map(str::to_owned).to_vec()];
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".to_owned());
    rows.extend(steps.iter().map(|step| {
        vec![
            step.shards.to_string(),
            step.cores.to_string(),
            grouped(step.per_second),
            format!("{:.2}", step.per_second / steps[0].per_second.max(1.0)),
            known(step.cpu_nanos_per_message.map(grouped)),
            known(step.shards_used.map(|used| format!("{used:.1}"))),
            known(step.p50_nanos.map(time)),
            known(step.p99_nanos.map(time)),
        ]
    }));
    let mut report = Report::default();
    report.table("", &rows, &[]);
    report.remarks("note", notes);
    let line = |value: &dyn Fn(&Step) -> Option<f64>| {
        Vec::from_iter(steps.iter().filter_map(|step| Some((step.shards as f64, value(step)?))))
    };
    // On these axes, perfect scaling is a straight line.
    let mut rates = Chart::new("Highest rate", (Scale::Doublings, axis), (Scale::Log, "msg/s"));
    let per_core = steps[0].per_second / steps[0].cores as f64;
    rates.add("measured", line(&|step| Some(step.per_second)));
    rates.add("in proportion to the cores", line(&|step| Some(per_core * step.cores as f64)));
    let mut latencies = Chart::new("Latency", (Scale::Doublings, axis), (Scale::Latency, ""));
    latencies.add("p50", line(&|step| Some(step.p50_nanos? as f64 / 1e3)));
    latencies.add("p99", line(&|step| Some(step.p99_nanos? as f64 / 1e3)));
    [rates, latencies].iter().for_each(|chart| report.chart(chart, ""));
    report
}

/// The CPUs of the server and of the generator. By default no two shards, and no shard and driver, share a
/// physical core, because that would pass for poor scaling.
fn divide(
    physical: &[Vec<usize>],
    server: Option<Vec<usize>>,
    drivers: Option<Vec<usize>>,
    drivers_max: usize,
) -> (Vec<usize>, Vec<usize>) {
    let without = |taken: &[usize]| -> Vec<&Vec<usize>> {
        physical.iter().filter(|core| !core.iter().any(|cpu| taken.contains(cpu))).collect()
    };
    let server = server.unwrap_or_else(|| match &drivers {
        Some(drivers) => without(drivers).iter().map(|core| core[0]).collect(),
        None => physical[..(physical.len() / 2).max(1)].iter().map(|core| core[0]).collect(),
    });
    let drivers = drivers.unwrap_or_else(|| {
        let spare = without(&server);
        let by_thread = (0..2).flat_map(|thread| spare.iter().filter_map(move |core| core.get(thread)));
        let drivers: Vec<usize> = by_thread.copied().take(drivers_max.max(1)).collect();
        if drivers.is_empty() { vec![cores::spare(&server)[0]] } else { drivers }
    });
    (if server.is_empty() { vec![cores::spare(&drivers)[0]] } else { server }, drivers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_server_and_the_generator_get_whole_physical_cores() {
        let physical: Vec<Vec<usize>> = (0..4).map(|core| vec![core, core + 4]).collect();
        assert_eq!(divide(&physical, None, None, 32), (vec![0, 1], vec![2, 3, 6, 7]));
        assert_eq!(divide(&physical, None, None, 3).1, [2, 3, 6]);
        assert_eq!(divide(&physical, None, Some(vec![7]), 32), (vec![0, 1, 2], vec![7]));
        assert_eq!(divide(&physical, Some(vec![1, 2, 3]), None, 32).1, [0, 4]);
    }
}
