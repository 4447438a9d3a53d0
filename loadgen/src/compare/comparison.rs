//! Compares two sides metric by metric: the change, its confidence interval, and the detectable change.

use super::distribution::Reading;
use super::side::{Group, Round, Side};
use super::statistics::{Difference, difference, mean};
use crate::output::grouped;
use ringbolt_protocol::text;
use serde::Serialize;
use std::fmt::Write;

/// A smaller change is no finding, however exactly the rounds agree. At a fixed rate, they agree to a few
/// messages, and a histogram's buckets are 0.1 % wide.
const FINDING_PERCENT_MIN: f64 = 0.5;

/// One metric of two groups.
#[derive(Clone, Debug, Serialize)]
pub struct Row {
    pub metric: &'static str,
    pub unit: &'static str,
    /// Whether more is better.
    pub more_is_better: bool,
    /// Geometric means over rounds; the difference is their ratio.
    pub before: Option<f64>,
    pub after: Option<f64>,
    /// From `before` to `after`. Unlike `difference`, it needs only one round per side.
    pub change_percent: Option<f64>,
    /// Whether `before` and `after` were interpolated between the rows of a percentile table.
    pub interpolated: [bool; 2],
    /// `None` with fewer than two rounds a group, or where rounds cannot state the metric.
    pub difference: Option<Difference>,
    pub finding: Finding,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    Better,
    Worse,
    /// The interval includes no difference, or the change is too small to matter.
    NotSeen,
    /// Too few rounds to say.
    Unknown,
}

impl Finding {
    /// A change counts only if it exceeds `tolerated` percent.
    pub(super) fn of(difference: Option<Difference>, more_is_better: bool, tolerated: f64) -> Finding {
        match difference {
            None => Finding::Unknown,
            Some(difference) if difference.low <= 0.0 && difference.high >= 0.0 => Finding::NotSeen,
            Some(difference) if difference.percent.abs() <= tolerated => Finding::NotSeen,
            Some(difference) if (difference.percent > 0.0) == more_is_better => Finding::Better,
            Some(_) => Finding::Worse,
        }
    }
}

/// A later group against the first.
#[derive(Clone, Debug, Serialize)]
pub struct Comparison {
    pub before: String,
    pub after: String,
    pub rows: Vec<Row>,
    pub warnings: Vec<String>,
    /// Sample counts, and how histogram files were read.
    pub notes: Vec<String>,
    /// Fact, before, after.
    pub host_differences: Vec<(String, String, String)>,
}

/// The name, the unit, whether more is better, and how to read the value.
type Metric = (&'static str, &'static str, bool, fn(&Round) -> Option<Reading>);

const METRICS: &[Metric] = &[
    ("p50", "µs", false, |round| round.latency.quantile(0.5)),
    ("p90", "µs", false, |round| round.latency.quantile(0.9)),
    ("p99", "µs", false, |round| round.latency.quantile(0.99)),
    ("p99.9", "µs", false, |round| round.latency.quantile(0.999)),
    ("p99.99", "µs", false, |round| round.latency.quantile(0.9999)),
    ("max", "µs", false, |round| round.latency.max()),
    ("mean", "µs", false, |round| round.latency.mean()),
    ("rate", "msg/s", true, |round| Some(Reading::exact(round.run.as_ref()?.rates.delivered_per_second))),
    ("cpu", "ns/msg", false, |round| {
        Some(Reading::exact(round.run.as_ref()?.usage.server?.cpu_nanos_per_message))
    }),
];

/// Compares every later group with the first.
pub fn compare(groups: &[Group]) -> Vec<Comparison> {
    compare_sides(&groups.iter().map(Side::of).collect::<Vec<_>>())
}

pub(super) fn compare_sides(sides: &[Side]) -> Vec<Comparison> {
    let Some((first, later)) = sides.split_first() else { return Vec::new() };
    let has_histogram_files = sides.iter().flat_map(|side| &side.rounds).any(|round| round.run.is_none());
    let is_shown = |metric: &Metric| match metric.0 {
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
    let rows: Vec<Row> = metrics.iter().map(|&metric| row(metric, before, after)).collect();
    let host_differences = match (before.first_run(), after.first_run()) {
        (Some(one), Some(other)) => one.host.differences(&other.host),
        _ => Vec::new(),
    };
    Comparison {
        before: before.label.clone(),
        after: after.label.clone(),
        warnings: warnings(before, after),
        notes: notes(&rows, before, after),
        rows,
        host_differences,
    }
}

fn warnings(before: &Side, after: &Side) -> Vec<String> {
    let mut warnings = Vec::new();
    let rounds = before.compared().len().min(after.compared().len());
    if rounds == 1 {
        warnings.push(
            "one run on a side gives no confidence interval, so a change may be noise: use 3 rounds or more"
                .to_owned(),
        );
    } else if rounds < 3 {
        warnings.push(format!("{rounds} rounds per variant: with fewer than 3, a difference may be noise"));
    }
    for side in [before, after] {
        let (runs, compared, label) = (side.rounds.len(), side.compared(), &side.label);
        if compared.len() < runs {
            let left_out = runs - compared.len();
            warnings.push(format!("{left_out} of {runs} runs of {label} were interrupted and are excluded"));
        }
        // An interrupted run never passes. A histogram file records no other failure.
        let has_failed =
            |round: &Round| round.run.as_ref().map_or(round.interrupted, |run| !run.verdict.pass);
        let failed = compared.iter().filter(|round| has_failed(round)).count();
        if failed > 0 {
            warnings.push(format!("{failed} of {} runs of {label} failed their own checks", compared.len()));
        }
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
        warnings.push("the workloads differ: the figures may not be comparable".to_owned());
    }
    warnings
}

fn notes(rows: &[Row], before: &Side, after: &Side) -> Vec<String> {
    let rounds = || before.rounds.iter().chain(&after.rounds);
    let mut notes: Vec<String> = rounds().flat_map(|round| round.notes.clone()).collect();
    notes.dedup();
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

fn row((metric, unit, more_is_better, measure): Metric, before: &Side, after: &Side) -> Row {
    let readings =
        [before, after].map(|side| side.compared().into_iter().map(measure).collect::<Option<Vec<_>>>());
    let interpolated = readings.each_ref().map(|side| side.iter().flatten().any(|one| one.is_interpolated));
    let [one, other] = readings.map(|side| Some(side?.iter().map(|one| one.value).collect::<Vec<f64>>()));
    let difference = one.as_deref().zip(other.as_deref()).and_then(|(one, other)| difference(one, other));
    let finding = Finding::of(difference, more_is_better, FINDING_PERCENT_MIN);
    let [before, after] = [one, other].map(|values| mean(&values?));
    let change = before.zip(after).map(|(before, after)| (after / before - 1.0) * 100.0);
    let change_percent = change.filter(|percent| percent.is_finite());
    Row { metric, unit, more_is_better, before, after, change_percent, interpolated, difference, finding }
}

impl Comparison {
    /// The comparison as text.
    pub fn table(&self) -> String {
        let mut out = format!("\n{} → {}\n\n", self.before, self.after);
        let _ = writeln!(
            out,
            "  {:<12} {:>10} {:>14} {:>10} {:>22} {:>11}  finding",
            "metric", "before", "after", "change", "95 % interval", "detectable"
        );
        for row in &self.rows {
            let [mark_before, mark_after] =
                row.interpolated.map(|is_marked| if is_marked { "~" } else { "" });
            let mark_change = if row.interpolated.contains(&true) { "~" } else { "" };
            let cell = |mark: &str, text: Option<String>| {
                text.map_or("-".to_owned(), |text| format!("{mark}{text}"))
            };
            let change = cell(mark_change, row.change_percent.map(change_words));
            let name = format!("{} {}", row.metric, row.unit);
            let (interval, least) = match row.difference {
                Some(d) => (
                    format!("{} … {}", change_words(d.low), change_words(d.high)),
                    change_words(d.detectable).replace('+', "±"),
                ),
                None => ("-".to_owned(), "-".to_owned()),
            };
            let finding = match row.finding {
                Finding::Better => "better",
                Finding::Worse => "worse",
                Finding::NotSeen => "no difference seen",
                Finding::Unknown => "not enough data",
            };
            let before = cell(mark_before, row.before.map(figure));
            let after = cell(mark_after, row.after.map(figure));
            let _ = writeln!(
                out,
                "  {name:<12} {before:>10} {after:>14} {change:>10} {interval:>22} {least:>11}  {finding}"
            );
        }
        for warning in &self.warnings {
            let _ = writeln!(out, "  warning: {warning}");
        }
        for note in &self.notes {
            let _ = writeln!(out, "  note: {note}");
        }
        if !self.host_differences.is_empty() {
            let _ = writeln!(out, "\n  the hosts differ in:");
            for (name, before, after) in &self.host_differences {
                let _ = writeln!(out, "    {name}: {before} → {after}");
            }
        }
        text::lines(out)
    }

    pub fn row(&self, metric: &str) -> Option<&Row> {
        self.rows.iter().find(|row| row.metric == metric)
    }
}

/// With four digits or more: rounded further, a change of a percent would not be seen.
fn figure(value: f64) -> String {
    let decimals = match value {
        value if value < 10.0 => 3,
        value if value < 100.0 => 2,
        _ => 1,
    };
    format!("{value:.decimals$}")
}

/// Percent, or from tenfold on the factor, which stays readable.
fn change_words(percent: f64) -> String {
    // A change that rounds to zero has no direction.
    let percent = if percent.abs() < 0.05 { 0.0 } else { percent };
    if percent < 900.0 { format!("{percent:+.1} %") } else { format!("×{:.0}", percent / 100.0 + 1.0) }
}
