//! Several runs side by side: the phases of a file, the steps of a sweep or the processes of a fleet.

use super::about;
use super::html::{self, escaped};
use super::phrases::grouped;
use super::table::micros;
use crate::builds::Builds;
use crate::histogram::quantile;
use crate::result::{RunResult, decode};
use std::io;
use std::path::Path;

pub const PERCENTILES: [(&str, f64); 3] = [("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)];
const HEADINGS: [&str; 7] = ["", "sent/s", "delivered/s", "p50 µs", "p99 µs", "p99.9 µs", "verdict"];

/// A response time in nanoseconds, if the run has enough samples for it.
pub fn response(run: &RunResult, share: f64) -> Option<u64> {
    quantile(&decode(&run.latency.response).ok()?, share)
}

fn cells(run: &RunResult) -> [String; 7] {
    let [sent, delivered] = [run.rates.sent_per_second, run.rates.delivered_per_second].map(grouped);
    let [p50, p99, p999] = PERCENTILES.map(|(_, share)| response(run, share).map_or("-".to_owned(), micros));
    let verdict = if run.verdict.pass { "PASS" } else { "FAIL" };
    [run.name.clone(), sent, delivered, p50, p99, p999, verdict.to_owned()]
}

pub fn table(runs: &[RunResult]) -> String {
    let width = runs.iter().map(|run| run.name.chars().count()).max().unwrap_or(0);
    let line = |[name, figures @ ..]: [String; 7]| {
        format!("{name:<width$}{}\n", figures.map(|figure| format!("{figure:>13}")).concat())
    };
    let lines = [HEADINGS.map(str::to_owned)].into_iter().chain(runs.iter().map(cells)).map(line);
    lines.chain([builds(runs).line("")]).collect()
}

fn builds(runs: &[RunResult]) -> Builds {
    Builds::of_all(runs.iter().map(|run| &run.builds))
}

/// The failures and warnings, one per line.
pub fn remarks(runs: &[RunResult]) -> String {
    let mut text = String::new();
    for run in runs {
        for (kind, remarks) in [("failed", &run.verdict.reasons), ("warning", &run.verdict.warnings)] {
            text.extend(remarks.iter().map(|remark| format!("{}: {kind}: {remark}\n", run.name)));
        }
    }
    text
}

/// Writes each run to a numbered directory, and `index.html`, which starts with the HTML in `lead`.
pub fn write(directory: &Path, title: &str, lead: &str, runs: &[RunResult]) -> io::Result<()> {
    let data = |cells: &[String]| cells.iter().map(|cell| format!("<td>{cell}</td>")).collect::<String>();
    let mut rows = format!("<tr>{}</tr>\n", data(&HEADINGS.map(|heading| format!("<b>{heading}</b>"))));
    for (number, run) in (1..).zip(runs) {
        super::files::write_all(&directory.join(format!("{number}")), run)?;
        let (name, figures) = (html::prose(&run.name), data(&cells(run)[1..]));
        rows += &format!("<tr><th><a href=\"{number}/report.html\">{name}</a></th>{figures}</tr>\n");
    }
    let notes: String =
        remarks(runs).lines().map(|line| format!("<p class=\"note\">{}</p>\n", escaped(line))).collect();
    let mut facts = vec![about::dates(runs.iter().map(|run| run.started_unix_millis))];
    facts.extend(about::of_runs(runs.iter().map(|run| (run.name.as_str(), run))));
    let about = about::html(&facts);
    let body = format!(
        "{about}{lead}<section><div class=\"wide\"><table class=\"figures series\">{rows}</table></div>\
         {notes}</section>"
    );
    std::fs::write(directory.join("index.html"), html::page(title, &builds(runs), &body))
}
