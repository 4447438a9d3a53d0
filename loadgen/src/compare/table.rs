//! A comparison as text, and the cells that its page shares.

use super::comparison::Comparison;
use super::metric::CPU;
use super::row::{CONFIDENCE, Outcome, Row, WIDE_PERCENT};
use super::statistics::Difference;
use ringbolt_protocol::text;
use std::fmt::Write;

impl Comparison {
    /// The verdict, and below it the figures.
    pub fn table(&self) -> String {
        let mut out = format!("\n{}\n\n{} → {}\n\n", self.verdict.sentence, self.before, self.after);
        for line in [headings()].into_iter().chain(self.rows.iter().map(cells)) {
            let [name, before, after, change, interval, least, finding] = line;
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
        out += &self.builds.line("  ");
        for (heading, differences) in self.differences() {
            let _ = writeln!(out, "\n  {heading}:");
            for (name, before, after) in differences {
                let _ = writeln!(out, "    {name}: {}", values(before, after));
            }
        }
        text::lines(out)
    }
}

/// The values of a fact that differs. A host may lack the fact.
pub(super) fn values(before: &str, after: &str) -> String {
    [before, after].map(|value| if value.is_empty() { "none" } else { value }).join(" → ")
}

pub(super) fn headings() -> [String; 7] {
    let interval = format!("{:.0} % interval", 100.0 * CONFIDENCE);
    ["metric", "before", "after", "change", &interval, "detectable", "finding"].map(str::to_owned)
}

pub(super) fn cells(row: &Row) -> [String; 7] {
    let cell = |is_interpolated: bool, text: Option<String>| {
        text.map_or("-".to_owned(), |text| if is_interpolated { format!("~{text}") } else { text })
    };
    let difference =
        row.typical.map(|typical| typical.difference).filter(|_| row.outcome != Outcome::Generator);
    let detectable = difference.map(|one| one.detectable).filter(|&percent| percent < WIDE_PERCENT);
    let finding = match row.outcome {
        Outcome::Better => "better",
        Outcome::Worse => "worse",
        Outcome::NotSeen => "no difference seen",
        Outcome::Inconclusive => "inconclusive",
        Outcome::Generator => "generator's delay",
        Outcome::AsOffered => "as offered",
        Outcome::NotMeasured if row.metric == CPU => "not measured",
        Outcome::NotMeasured => "too few samples",
    };
    [
        format!("{} {}", row.metric, row.unit),
        cell(row.interpolated[0], row.before.map(figure)),
        cell(row.interpolated[1], row.after.map(figure)),
        cell(row.interpolated.contains(&true), row.change_percent.map(change_words)),
        cell(false, difference.map(interval)),
        cell(false, detectable.map(|percent| format!("±{percent:.1} %"))),
        finding.to_owned(),
    ]
}

/// Of a wide interval, only an end that excludes no change says something.
fn interval(difference: Difference) -> String {
    let Difference { low, high, .. } = difference;
    if difference.threshold() < WIDE_PERCENT {
        format!("{} … {}", change_words(low), change_words(high))
    } else if low > 0.0 {
        format!("at least {}", change_words(low))
    } else if high < 0.0 {
        format!("at least {:.1} % less", -high)
    } else {
        "too wide to tell".to_owned()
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
    match percent / 100.0 + 1.0 {
        ..10.0 => format!("{percent:+.1} %"),
        factor @ 10.0..1e6 => format!("×{factor:.0}"),
        _ => ">×999999".to_owned(),
    }
}
