//! `ringbolt-loadgen sweep`: one run per rate, and the knee after which latency climbs.

use super::run::RunArgs;
use crate::builds::Builds;
use crate::check::check;
use crate::engine;
use crate::output::chart::{Chart, Scale};
use crate::output::{PERCENTILES, Report, grouped, write_json};
use crate::parse::parse_pace;
use crate::result::RunResult;
use crate::series::{Series, Turn, Variant};
use crate::words::{say, verdict};
use crate::workload::{Pacing, Ramp};
use serde::Serialize;
use std::process::ExitCode;

/// Fewer samples have no p99.
const MESSAGES_MIN: f64 = 1100.0;
/// The sweep ends after this many runs in a row have failed.
const FAILURES_MAX: usize = 2;

#[derive(clap::Args, Debug)]
pub struct SweepArgs {
    /// Lowest rate in messages per second, such as 10k
    #[arg(long, value_name = "RATE", value_parser = parse_pace)]
    #[arg(conflicts_with_all = ["rate", "ramp", "closed", "find_max"])]
    from: f64,
    /// Highest rate
    #[arg(long, value_name = "RATE", value_parser = parse_pace)]
    to: f64,
    /// Number of rates, each the same multiple of the previous one
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u32).range(2..=1000))]
    steps: u32,
    /// A rate is past the knee if its p99 exceeds the lowest p99 by this factor
    #[arg(long, value_name = "FACTOR", default_value_t = 5.0)]
    knee_factor: f64,
    #[command(flatten)]
    run: RunArgs,
}

impl SweepArgs {
    pub fn run(&self) -> Result<ExitCode, String> {
        let (rates, mut trial, destination) =
            (self.rates()?, self.run.trial()?, self.run.shared.output.clone());
        check(&trial.workload)?;
        destination.create()?;
        let poisson = matches!(trial.workload.pacing, Pacing::Open { poisson: true, .. });
        let labels = Vec::from_iter(
            rates.iter().map(|&rate| format!("{} at {} msg/s", trial.workload.name, grouped(rate))),
        );
        let (mut series, servers) = (Series::new(labels.clone()), trial.reach()?);
        let is_over = |variants: &[Variant<RunResult>]| {
            steps(&rates, variants).iter().rev().take_while(|step| !step.pass).count() == FAILURES_MAX
        };
        let ended = series.run_until(&mut destination.reporter(), is_over, |place, reporter| {
            trial.workload.pacing = Pacing::Open { rate: Ramp::constant(rates[place]), poisson };
            trial.workload.name.clone_from(&labels[place]);
            match trial.measure_at(&servers, reporter) {
                Err(error) if error.starts_with(engine::TOO_SLOW) => {
                    say(format_args!("{}: failed: {error}\n", trial.workload.name));
                    Ok(Turn::Failed(error))
                }
                run => run.map(Turn::Ran),
            }
        });
        drop(servers);
        let (steps, runs) = (steps(&rates, series.variants()), series.into_runs());
        if runs.is_empty() {
            return ended
                .and(Err("the server did not keep up with the lowest rates: lower --from".to_owned()));
        }
        let flat = last_flat(&steps, self.knee_factor);
        let knee = flat.filter(|&rate| steps.iter().any(|step| step.rate > rate));
        let finding = match (knee, flat) {
            (Some(rate), _) => format!("knee: {} msg/s", grouped(rate)),
            (None, Some(rate)) => format!("no knee up to {} msg/s", grouped(rate)),
            (None, None) => "no rate passed: lower --from".to_owned(),
        };
        destination.publish(&format!("Rate sweep, {finding}"), &report(&finding, knee, &runs), &runs)?;
        let summary = serde_json::json!({ "knee": knee, "steps": steps, "builds": Builds::of_command() });
        destination.write(|directory| write_json(&directory.join("sweep.json"), &summary))?;
        // Overload explains a missed rate or a dropped subscriber, but not these.
        let is_wrong = runs.iter().any(|run| run.counts.corrupted + run.counts.reordered > 0);
        ended.map(|()| verdict(flat.is_some() && !is_wrong))
    }

    /// In ascending order.
    fn rates(&self) -> Result<Vec<f64>, String> {
        if self.from >= self.to {
            return Err("--from must be lower than --to".to_owned());
        }
        if !(1.0..).contains(&self.knee_factor) {
            return Err("--knee-factor must be at least 1".to_owned());
        }
        if self.from * self.run.workload.duration.as_secs_f64() < MESSAGES_MIN {
            return Err(
                "the lowest rate gives too few samples for a p99: raise --from or --duration".to_owned()
            );
        }
        let share = |step| f64::from(step) / f64::from(self.steps - 1);
        let rate = |step| (self.from * (self.to / self.from).powf(share(step))).round().max(1.0);
        Ok((0..self.steps).map(rate).collect())
    }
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

/// The rates that have had their turn.
fn steps(rates: &[f64], variants: &[Variant<RunResult>]) -> Vec<Step> {
    let step = |(&rate, variant): (&f64, &Variant<RunResult>)| match variant.runs.first() {
        Some(run) => Some(Step { rate, p99_nanos: run.response(0.99), pass: run.verdict.pass }),
        None => variant.failures.first().map(|_| Step { rate, p99_nanos: None, pass: false }),
    };
    rates.iter().zip(variants).map_while(step).collect()
}

fn report(finding: &str, knee: Option<f64>, runs: &[RunResult]) -> Report {
    let mut chart =
        Chart::new("Response time by rate", (Scale::Log, "offered rate, msg/s"), (Scale::Latency, ""));
    let points = |share| {
        runs.iter().filter_map(move |run| Some((run.workload.rate_asked?, run.response(share)? as f64 / 1e3)))
    };
    PERCENTILES.iter().for_each(|&(name, share)| chart.add(name, points(share)));
    let all = PERCENTILES.iter().flat_map(|&(_, share)| points(share));
    chart.add(finding, all.filter_map(|(_, micros)| Some((knee?, micros))));
    let mut report = Report::default();
    report.print(&format!("{finding}\n"));
    report.chart(&chart, "");
    report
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
