//! The flags of `compare`, and those of the gate, which `ab` shares.

use crate::compare;
use crate::compare::input::Unit;
use std::path::PathBuf;
use std::str::FromStr;

#[derive(clap::Args, Debug)]
pub struct CompareArgs {
    /// A run.json, .hlog or .hgrm file, a directory with a run.json, or LABEL=FILE,FILE,...
    #[arg(required = true, num_args = 2.., value_name = "RUN")]
    runs: Vec<String>,
    /// Unit of histogram files that state none: ns, us, ms, s or auto. One for all runs, or one for each
    #[arg(long, value_name = "UNITS", value_delimiter = ',', value_parser = unless_auto::<Unit>)]
    unit: Vec<Option<Unit>>,
    /// Histogram to compare: response, service, lateness, another tag of a log, or auto. One for all runs, or
    /// one for each
    #[arg(long, value_name = "TAGS", value_delimiter = ',', value_parser = unless_auto::<String>)]
    tag: Vec<Option<String>>,
    #[command(flatten)]
    gate: GateArgs,
    /// Write an HTML report with the comparison and overlaid plots
    #[arg(long, value_name = "FILE")]
    html: Option<PathBuf>,
    /// Write the comparison as JSON
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn unless_auto<T: FromStr>(text: &str) -> Result<Option<T>, T::Err> {
    if text == "auto" { Ok(None) } else { text.parse().map(Some) }
}

impl CompareArgs {
    pub fn plan(&self) -> compare::Plan {
        compare::Plan {
            runs: self.runs.clone(),
            units: self.unit.clone(),
            tags: self.tag.clone(),
            gate: self.gate.gate(),
            html: self.html.clone(),
            json: self.json.clone(),
        }
    }
}

#[derive(clap::Args, Debug)]
pub struct GateArgs {
    /// Exit with 1 if this metric is worse: p50, p90, p99, p99.9, mean, rate, cpu, and with histogram files
    /// p99.99 or max. Also unless each side has two or more runs, all complete, correct and of one workload
    #[arg(long, value_name = "METRIC")]
    gate: Option<String>,
    /// Regression in percent that --gate tolerates
    #[arg(long, value_name = "PERCENT", default_value_t = 0.0, requires = "gate", value_parser = tolerance)]
    fail_over: f64,
    /// Exit with 0 instead of 3 if the runs neither show nor rule out the regression that --gate looks for
    #[arg(long, requires = "gate")]
    pass_inconclusive: bool,
    /// The default. Of this and --pass-inconclusive, the last one counts
    #[arg(long, requires = "gate", overrides_with = "pass_inconclusive")]
    fail_inconclusive: bool,
}

fn tolerance(text: &str) -> Result<f64, String> {
    let percent = text.parse().ok().filter(|percent| *percent >= 0.0);
    percent.ok_or_else(|| "give a percentage of 0 or more, such as 10".to_owned())
}

impl GateArgs {
    pub fn gate(&self) -> Option<compare::Gate> {
        let (percent, passes_inconclusive) = (self.fail_over, self.pass_inconclusive);
        self.gate.clone().map(|metric| compare::Gate { metric, percent, passes_inconclusive })
    }
}
