//! `--gate`: turns one row of a comparison into an exit status.
//!
//! The gate computes nothing of its own. It passes only what the row's interval vouches for, and only for
//! complete, correct runs of one workload: a server that drops its slowest messages has the best latency.

use super::comparison::Comparison;
use super::row::{Outcome, Row};
use crate::words::say;
use ringbolt_protocol::text;
use std::process::ExitCode;

/// Without a tolerance, the runs must rule out a regression of this size. No runs can rule out every one.
const RULED_OUT_PERCENT: f64 = 20.0;
const EXIT_INCONCLUSIVE: u8 = 3;

#[derive(clap::Args, Debug, Default)]
pub struct Gate {
    /// Exit with 1 if this metric is worse: p50, p90, p99, p99.9, mean, rate, cpu, and with histogram files
    /// p99.99 or max. Also unless each side has two or more runs, all complete, correct and of one workload
    #[arg(long, value_name = "METRIC")]
    pub gate: Option<String>,
    /// Regression in percent that --gate tolerates
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, requires = "gate", value_parser = tolerance)]
    pub fail_over: f64,
    /// Exit with 0 instead of 3 if the runs neither show nor rule out the regression that --gate looks for
    #[arg(long, requires = "gate")]
    pub pass_inconclusive: bool,
    /// The default. Of this and --pass-inconclusive, the last one counts
    #[arg(long, requires = "gate", overrides_with = "pass_inconclusive")]
    pub fail_inconclusive: bool,
}

fn tolerance(text: &str) -> Result<f64, String> {
    let percent = text.parse().ok().filter(|percent| *percent >= 0.0);
    percent.ok_or_else(|| "give a percentage of 0 or more, such as 10".to_owned())
}

/// The highest of several comparisons counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Status {
    Passed,
    Inconclusive,
    Failed,
}

impl Gate {
    /// Prints a line for each comparison, if a gate was asked for.
    pub fn judge(&self, comparisons: &[Comparison]) -> Result<ExitCode, String> {
        let Some(metric) = &self.gate else { return Ok(ExitCode::SUCCESS) };
        let mut worst = Status::Passed;
        for comparison in comparisons {
            let Some(row) = comparison.row(metric) else {
                let known = comparison.rows.iter().map(|row| row.metric).collect::<Vec<_>>().join(", ");
                return Err(format!("--gate: unknown metric '{metric}' for these runs: use one of {known}"));
            };
            let (status, reason) = match (self.judge_row(row), comparison.disqualifications.join("; ")) {
                (judged, faults) if faults.is_empty() => judged,
                (_, faults) if !comparison.was_only_late => (Status::Failed, faults),
                (regression @ (Status::Failed, _), _) => regression,
                (_, faults) => (Status::Inconclusive, format!("{faults}; repeat the comparison")),
            };
            let word = match status {
                Status::Passed => "passed",
                Status::Inconclusive => "is inconclusive",
                Status::Failed => "failed",
            };
            let side =
                if comparisons.len() > 1 { format!(" for {}", comparison.after) } else { String::new() };
            say(text::line(format!("gate: {metric} {word}{side}: {reason}")) + "\n");
            worst = worst.max(status);
        }
        Ok(match worst {
            Status::Failed => ExitCode::FAILURE,
            Status::Inconclusive if !self.pass_inconclusive => ExitCode::from(EXIT_INCONCLUSIVE),
            Status::Inconclusive | Status::Passed => ExitCode::SUCCESS,
        })
    }

    fn judge_row(&self, row: &Row) -> (Status, String) {
        let difference = match (row.outcome, row.difference) {
            (Outcome::AsOffered, _) => return (Status::Passed, "every run kept the offered rate".to_owned()),
            (Outcome::Generator, _) => {
                return (Status::Inconclusive, "the generator's own delay explains the change".to_owned());
            }
            (_, None) => return (Status::Failed, "not every run has measured it".to_owned()),
            (_, Some(difference)) => difference,
        };
        let change = difference.percent.abs();
        if row.outcome == Outcome::Worse && change > self.fail_over {
            let reason = format!("it is worse by {change:.1} %, and {} % is tolerated", self.fail_over);
            return (Status::Failed, reason);
        }
        let limit = if self.fail_over > 0.0 { self.fail_over } else { RULED_OUT_PERCENT };
        let possible = if row.more_is_better { -difference.low } else { difference.high };
        if possible > limit {
            let reason = format!("these runs cannot rule out a regression above {limit} %");
            return (Status::Inconclusive, format!("{reason}; measure more rounds with `ab`"));
        }
        (Status::Passed, format!("these runs rule out a regression above {:.1} %", possible.max(0.0)))
    }
}
