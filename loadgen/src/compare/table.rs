//! A comparison as text, and the cells that its page shares.

use super::comparison::Comparison;
use super::metric::Finding;
use super::row::{CONFIDENCE, Row};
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
        if !self.host_differences.is_empty() {
            let _ = writeln!(out, "\n  the hosts differ in:");
            for (name, before, after) in &self.host_differences {
                let _ = writeln!(out, "    {name}: {before} → {after}");
            }
        }
        text::lines(out)
    }
}

pub(super) fn headings() -> [String; 7] {
    let interval = format!("{:.0} % interval", 100.0 * CONFIDENCE);
    ["metric", "before", "after", "change", &interval, "detectable", "finding"].map(str::to_owned)
}

pub(super) fn cells(row: &Row) -> [String; 7] {
    let cell = |is_interpolated: bool, text: Option<String>| {
        text.map_or("-".to_owned(), |text| if is_interpolated { format!("~{text}") } else { text })
    };
    let difference = row.typical.map(|typical| typical.difference);
    let change = difference.map(|difference| difference.percent).or(row.change_percent);
    let finding = match row.typical.map(|typical| typical.finding) {
        Some(Finding::Better) => "better",
        Some(Finding::Worse) => "worse",
        Some(_) => "no difference seen",
        None if row.metric == "cpu" => "not measured",
        None => "too few samples",
    };
    [
        format!("{} {}", row.metric, row.unit),
        cell(row.interpolated[0], row.typical.map(|typical| typical.before).or(row.before).map(figure)),
        cell(row.interpolated[1], row.typical.map(|typical| typical.after).or(row.after).map(figure)),
        cell(row.interpolated.contains(&true), change.map(change_words)),
        cell(false, difference.map(|one| format!("{} … {}", change_words(one.low), change_words(one.high)))),
        cell(false, difference.map(|one| change_words(one.detectable).replace('+', "±"))),
        finding.to_owned(),
    ]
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
