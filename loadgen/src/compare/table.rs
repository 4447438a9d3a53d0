//! The figures of a comparison, for a terminal and for its page.

use super::comparison::Comparison;
use super::metric::CPU;
use super::row::{CONFIDENCE, Outcome, Row, WIDE_PERCENT};
use super::statistics::Difference;
use crate::output::Report;

impl Comparison {
    /// The verdict, and below it the figures.
    pub fn table(&self) -> String {
        self.figures().text()
    }

    pub(super) fn figures(&self) -> Report {
        let mut report = Report::default();
        report.print(&format!("\n{}\n", self.verdict.sentence));
        report.heading(&format!("{} → {}", self.before, self.after));
        let interval = format!("{:.0} % interval", 100.0 * CONFIDENCE);
        let headings = ["metric", "before", "after", "change", &interval, "detectable", "finding"];
        let rows = [headings.map(str::to_owned).to_vec()].into_iter().chain(self.rows.iter().map(cells));
        report.table("changes", &Vec::from_iter(rows), &[]);
        report.caption(
            "A change is a finding if its interval excludes zero. Runs like these show a detectable change \
             four times out of five.",
        );
        report.remarks("warning", &self.warnings);
        report.remarks("note", &self.notes);
        report.print(&self.builds.line("  "));
        for (heading, differences) in self.differences() {
            // A host may lack a fact.
            let values = |values: [&String; 2]| {
                values.map(|one| if one.is_empty() { "none" } else { one }).join(" → ")
            };
            report.heading(heading);
            report.facts(differences.iter().map(|(name, before, after)| (name, values([before, after]))));
        }
        report
    }
}

fn cells(row: &Row) -> Vec<String> {
    let (unit, divisor) = row.shown_unit();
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
    vec![
        format!("{} {unit}", row.metric),
        cell(row.interpolated[0], row.before.map(|value| figure(value / divisor))),
        cell(row.interpolated[1], row.after.map(|value| figure(value / divisor))),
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
