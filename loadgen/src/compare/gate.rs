//! A metric that must not be significantly worse.

use super::comparison::Comparison;
use super::metric::Finding;
use crate::words::say;
use std::io;
use std::process::ExitCode;

#[derive(Clone, Debug)]
pub struct Gate {
    pub metric: String,
    /// The regression that is tolerated. With 0, the finding over all rounds decides.
    pub percent: f64,
}

impl Gate {
    /// Fails if any comparison is significantly worse by more than is tolerated, or has too few rounds.
    pub fn judge(&self, comparisons: &[Comparison]) -> io::Result<ExitCode> {
        let Gate { metric, percent } = self;
        for comparison in comparisons {
            let Some(row) = comparison.row(metric) else {
                let known = comparison.rows.iter().map(|row| row.metric).collect::<Vec<_>>().join(", ");
                return Err(io::Error::other(format!(
                    "--gate: unknown metric '{metric}' for these runs: use one of {known}"
                )));
            };
            let change = row.difference.map_or(0.0, |difference| difference.percent.abs());
            let finding = if *percent > 0.0 {
                Finding::of(row.difference, row.more_is_better, *percent)
            } else {
                row.finding
            };
            let shown = row.typical.map(|typical| typical.finding);
            if finding != Finding::Unknown && shown != Some(row.finding) {
                say("gate: unlike the table, the gate counts every round as measured, at 95 % confidence\n");
            }
            if finding == Finding::Worse {
                say(format_args!("gate: {metric} is worse by {change:.1} %, more than {percent:.1} %\n"));
                return Ok(ExitCode::FAILURE);
            }
            if finding == Finding::Unknown {
                say(format_args!(
                    "gate: {metric} cannot be judged from these rounds: each side needs at least two that \
                     measured it\n"
                ));
                return Ok(ExitCode::FAILURE);
            }
        }
        say(format_args!("gate: {metric} passed\n"));
        Ok(ExitCode::SUCCESS)
    }
}
