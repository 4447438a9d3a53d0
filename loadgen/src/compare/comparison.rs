//! Compares two sides: the verdict, a row for each metric, and what makes them doubtful.

use super::metric::{METRICS, Metric};
use super::row::Row;
use super::side::{Group, Order, Side};
use super::statistics::TRIMMED_ONE_IN;
use super::verdict::Verdict;
use crate::builds::Builds;
use crate::output::{grouped, workload};
use serde::Serialize;

/// A later group against the first.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    pub before: String,
    pub after: String,
    pub verdict: Verdict,
    /// Of both sides together.
    pub builds: Builds,
    pub rows: Vec<Row>,
    pub warnings: Vec<String>,
    /// The workload, the method, and how histogram files were read.
    pub notes: Vec<String>,
    /// Fact, before, after.
    pub host_differences: Vec<(String, String, String)>,
}

impl Comparison {
    pub fn row(&self, metric: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.metric == metric)
    }
}

/// Compares every later group with the first.
pub fn compare(groups: &[Group]) -> Vec<Comparison> {
    compare_sides(&groups.iter().map(Side::of).collect::<Vec<_>>())
}

pub(super) fn compare_sides(sides: &[Side]) -> Vec<Comparison> {
    let Some((first, later)) = sides.split_first() else { return Vec::new() };
    let has_histogram_files = sides.iter().flat_map(|side| &side.rounds).any(|round| round.run.is_none());
    let is_shown = |metric: &Metric| match metric.name {
        // Programs read the rows of run files by position, so those rows stay fixed.
        "p99.99" | "max" => has_histogram_files,
        // A log counts messages by their due time, so under overload it would show the offered rate.
        "rate" | "cpu" => !has_histogram_files,
        _ => true,
    };
    let metrics: Vec<Metric> = METRICS.iter().copied().filter(is_shown).collect();
    later.iter().map(|side| pair(&metrics, first, side)).collect()
}

fn pair(metrics: &[Metric], before: &Side, after: &Side) -> Comparison {
    let rows: Vec<Row> = metrics.iter().map(|&metric| Row::of(metric, [before, after])).collect();
    let host_differences = match (before.first_run(), after.first_run()) {
        (Some(one), Some(other)) => one.host.differences(&other.host),
        _ => Vec::new(),
    };
    let mismatches = mismatches(before, after);
    let mut warnings =
        Vec::from_iter(mismatches.iter().map(|(what, how)| format!("the {what} differ: {how}")));
    warnings.extend(doubts(before, after));
    Comparison {
        verdict: Verdict::of(
            &rows,
            [before, after],
            &Vec::from_iter(mismatches.iter().map(|(what, _)| *what)),
        ),
        builds: Builds::of_all(before.builds().chain(after.builds())),
        before: before.label.clone(),
        after: after.label.clone(),
        warnings,
        notes: notes(&rows, before, after),
        rows,
        host_differences,
    }
}

fn doubts(before: &Side, after: &Side) -> Vec<String> {
    let mut warnings = Vec::new();
    let rounds = before.compared().len().min(after.compared().len());
    if rounds == 2 {
        warnings.push(format!("{rounds} rounds per variant: with fewer than 3, a difference may be noise"));
    }
    for side in [before, after] {
        let (runs, compared, label) = (side.rounds.len(), side.compared(), &side.label);
        if compared.len() < runs {
            let left_out = runs - compared.len();
            warnings.push(format!("{left_out} of {runs} runs of {label} were interrupted and are excluded"));
        }
        warnings.extend(side.problems());
    }
    warnings
}

/// What differs although it should not, and how.
fn mismatches(before: &Side, after: &Side) -> Vec<(&'static str, String)> {
    let mut mismatches = Vec::new();
    let builds = || before.builds().chain(after.builds());
    let differing = builds().find_map(|one| Some((one, builds().find(|other| one.differ(other))?)));
    if let Some((one, other)) = differing {
        mismatches.push(("builds", format!("{one} → {other}; that alone can change the figures")));
    }
    let shape = |side: &Side| {
        let workload = &side.first_run()?.workload;
        Some((
            workload.kind.clone(),
            workload.payload.clone(),
            workload.connections,
            workload.rate_asked.map(f64::to_bits),
        ))
    };
    if shape(before).zip(shape(after)).is_some_and(|(one, other)| one != other) {
        mismatches.push(("workloads", "the figures may not be comparable".to_owned()));
    }
    mismatches
}

fn method(sides: [&Side; 2]) -> String {
    let [one, other] = sides.map(|side| side.compared().len());
    let mut text = match Order::of(sides) {
        _ if one.min(other) == 1 => {
            "one run gives no confidence interval of its own, so the usual noise and drift are assumed"
                .to_owned()
        }
        Order::Alternating => format!("{one} alternating pairs of runs"),
        Order::Consecutive => {
            format!("{one} and {other} runs that did not alternate, so some drift is assumed")
        }
        Order::Other => format!("{one} and {other} runs"),
    };
    if one.max(other) >= TRIMMED_ONE_IN {
        text += "; each figure leaves out the highest and the lowest fifth of its runs";
    }
    text
}

fn notes(rows: &[Row], before: &Side, after: &Side) -> Vec<String> {
    let rounds = || before.rounds.iter().chain(&after.rounds);
    let mut notes: Vec<String> = rounds().flat_map(|round| round.notes.clone()).collect();
    notes.dedup();
    notes.extend(before.first_run().map(|run| format!("{}, {}", run.workload.kind, workload(run))));
    let dialect = |side: &Side| Some(format!("{:?}", side.first_run()?.workload.dialect).to_lowercase());
    if let Some((one, other)) = dialect(before).zip(dialect(after)).filter(|(one, other)| one != other) {
        notes.push(format!("the dialects differ: {one} → {other}"));
    }
    notes.push(method([before, after]));
    if rounds().all(|round| round.run.is_some() && !round.has_failed()) {
        notes.push("every run passed its checks".to_owned());
    }
    if rows.iter().any(|row| row.interpolated.contains(&true)) {
        notes.push("~ marks a value that is interpolated between two rows of a percentile table".to_owned());
    }
    if rounds().any(|round| round.run.is_none()) {
        let [one, other] = [before, after]
            .map(|side| grouped(side.compared().iter().map(|round| round.latency.samples() as f64).sum()));
        notes.push(format!("{one} → {other} samples; a percentile is shown if at least ten lie above it"));
        notes.push("histogram files record no rate, CPU time, lost messages, workload or host".to_owned());
    }
    notes
}
