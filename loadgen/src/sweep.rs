//! A rate sweep: one run per rate, and the knee after which latency climbs.

use crate::builds::Builds;
use crate::check::check;
use crate::engine;
use crate::output::plot::{self, Line};
use crate::output::series::{self, PERCENTILES, response};
use crate::output::{Destination, grouped, html};
use crate::result::RunResult;
use crate::series::{Series, Turn, Variant};
use crate::trial::Trial;
use crate::words::{say, verdict};
use crate::workload::{Pacing, Ramp};
use serde::Serialize;
use std::path::Path;
use std::process::ExitCode;

/// The sweep ends after this many runs in a row have failed.
const FAILURES_MAX: usize = 2;

#[derive(Debug)]
pub struct Plan {
    pub trial: Trial,
    /// In ascending order.
    pub rates: Vec<f64>,
    /// A p99 of more than this multiple of the lowest is past the knee.
    pub factor: f64,
    pub destination: Destination,
}

#[derive(Debug, Serialize)]
struct Step {
    rate: f64,
    p99_nanos: Option<u64>,
    pass: bool,
}

/// The highest rate that is not past the knee. A stall at a lower rate therefore does not move it.
fn last_flat(steps: &[Step], factor: f64) -> Option<f64> {
    let passed = steps.iter().filter(|step| step.pass).filter_map(|step| Some((step.rate, step.p99_nanos?)));
    let lowest = passed.clone().map(|(_, p99)| p99).min()?;
    passed.rev().find(|&(_, p99)| p99 as f64 <= factor * lowest as f64).map(|(rate, _)| rate)
}

pub fn run(plan: &Plan) -> Result<ExitCode, String> {
    let label = |&rate: &f64| format!("{} at {} msg/s", plan.trial.workload.name, grouped(rate));
    let labels: Vec<String> = plan.rates.iter().map(label).collect();
    let mut series = Series::new(labels.clone());
    let ended = measure(plan, &labels, &mut series);
    let (steps, runs) = (steps(&plan.rates, series.variants()), series.into_runs());
    if runs.is_empty() {
        return ended.and(Err("the server did not keep up with the lowest rates: lower --from".to_owned()));
    }
    let flat = last_flat(&steps, plan.factor);
    let knee = flat.filter(|&rate| steps.iter().any(|step| step.rate > rate));
    let finding = match (knee, flat) {
        (Some(rate), _) => format!("knee: {} msg/s", grouped(rate)),
        (None, Some(rate)) => format!("no knee up to {} msg/s", grouped(rate)),
        (None, None) => "no rate passed: lower --from".to_owned(),
    };
    say(format_args!("{}\n{}{finding}\n", series::table(&runs), series::remarks(&runs)));
    plan.destination.write(|directory| write(directory, (&finding, knee), &steps, &runs))?;
    plan.destination.announce_page();
    // Overload explains a missed rate or a dropped subscriber, but not these.
    let is_wrong = runs.iter().any(|run| run.counts.corrupted + run.counts.reordered > 0);
    ended.map(|()| verdict(flat.is_some() && !is_wrong))
}

fn measure(plan: &Plan, labels: &[String], series: &mut Series<RunResult>) -> Result<(), String> {
    let mut trial = plan.trial.clone();
    check(&trial.workload)?;
    let poisson = matches!(trial.workload.pacing, Pacing::Open { poisson: true, .. });
    let servers = trial.reach()?;
    let is_over = |variants: &[Variant<RunResult>]| {
        steps(&plan.rates, variants).iter().rev().take_while(|step| !step.pass).count() == FAILURES_MAX
    };
    series.run_until(&mut plan.destination.reporter(), is_over, |place, reporter| {
        trial.workload.pacing = Pacing::Open { rate: Ramp::constant(plan.rates[place]), poisson };
        trial.workload.name.clone_from(&labels[place]);
        match trial.measure_at(&servers, reporter) {
            Err(error) if error.starts_with(engine::TOO_SLOW) => {
                say(format_args!("{}: failed: {error}\n", trial.workload.name));
                Ok(Turn::Failed(error))
            }
            run => run.map(Turn::Ran),
        }
    })
}

/// The rates that have had their turn.
fn steps(rates: &[f64], variants: &[Variant<RunResult>]) -> Vec<Step> {
    let step = |(&rate, variant): (&f64, &Variant<RunResult>)| match variant.runs.first() {
        Some(run) => Some(Step { rate, p99_nanos: response(run, 0.99), pass: run.verdict.pass }),
        None => variant.failures.first().map(|_| Step { rate, p99_nanos: None, pass: false }),
    };
    rates.iter().zip(variants).map_while(step).collect()
}

fn write(
    directory: &Path,
    (finding, knee): (&str, Option<f64>),
    steps: &[Step],
    runs: &[RunResult],
) -> Result<(), Box<dyn std::error::Error>> {
    let mut lines = Vec::from(PERCENTILES.map(|(name, share)| {
        let point = |run: &RunResult| Some((run.workload.rate_asked?, response(run, share)? as f64 / 1e3));
        Line { name: name.to_owned(), points: runs.iter().filter_map(point).collect() }
    }));
    let latencies: Vec<f64> = lines.iter().flat_map(|line| &line.points).map(|point| point.1).collect();
    if let Some(rate) = knee {
        lines.push(Line { name: finding.to_owned(), points: latencies.iter().map(|&y| (rate, y)).collect() });
    }
    let (names, mut lead): (Vec<_>, _) =
        (lines.iter().map(|line| line.name.clone()).collect(), String::new());
    if !latencies.is_empty() {
        html::section(&mut lead, "Response time by rate", &names, &plot::over_rate(&lines)?);
    }
    series::write(directory, &format!("Rate sweep, {finding}"), &lead, runs)?;
    let summary = serde_json::json!({ "knee": knee, "steps": steps, "builds": Builds::of_command() });
    Ok(std::fs::write(directory.join("sweep.json"), format!("{summary:#}\n"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_knee_ignores_an_early_stall_and_failed_runs() {
        let knee = |p99s: &[i64]| {
            let step = |(rate, &p99): (u32, &i64)| Step {
                rate: rate.into(),
                p99_nanos: Some(p99.unsigned_abs()),
                pass: p99 > 0,
            };
            last_flat(&(1..).zip(p99s).map(step).collect::<Vec<_>>(), 5.0)
        };
        assert_eq!(knee(&[30, 20, 100, 101, 9000]), Some(3.0));
        assert_eq!(knee(&[20, 4000, 25, 900]), Some(3.0));
        assert_eq!(knee(&[20, 25, -1]), Some(2.0));
        assert_eq!(knee(&[-20, -20]), None);
    }
}
