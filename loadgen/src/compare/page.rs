//! The HTML page of a comparison.

use super::comparison::Comparison;
use super::metric::Finding;
use super::side::{Group, Round, Side};
use super::statistics::{Level, logarithms};
use super::table::{cells, headings};
use crate::builds::Builds;
use crate::output::html::{self, escaped};
use crate::output::plot::{self, Line};
use crate::result::RunResult;
use std::fmt::Write;
use std::io;

/// A page that opens with the verdicts and the latency curves of the groups.
pub fn page(title: &str, groups: &[Group], comparisons: &[Comparison]) -> io::Result<String> {
    page_of_sides(title, &Vec::from_iter(groups.iter().map(Side::of)), comparisons)
}

/// The opening of that page, for use in another. The HTML in `lead` follows the verdicts.
pub fn summary(groups: &[Group], comparisons: &[Comparison], lead: &str) -> io::Result<String> {
    summary_of_sides(&Vec::from_iter(groups.iter().map(Side::of)), comparisons, lead)
}

/// With histogram files, the page has no sections on the host.
pub(super) fn page_of_sides(title: &str, sides: &[Side], comparisons: &[Comparison]) -> io::Result<String> {
    let mut body = summary_of_sides(sides, comparisons, "")?;
    let mut lines = Vec::new();
    for side in sides.iter().take(plot::SERIES_MAX / 2) {
        lines.extend(time_lines(side)?.into_iter().filter(|line| !line.points.is_empty()));
    }
    // The medians come first, so that they have the colours of their sides.
    lines.sort_by_key(|line| !line.name.ends_with("p50"));
    if !lines.is_empty() {
        let picture = plot::over_time(&lines, "µs").map_err(html::plot_error)?;
        html::section(&mut body, "Latency over time", &names(&lines), &picture);
    }
    if let Some(runs) = sides.iter().map(joined).collect::<Option<Vec<RunResult>>>() {
        let runs: Vec<&RunResult> = runs.iter().collect();
        body += &html::noise(&runs)?;
        body += &html::hosts(&runs);
    }
    Ok(html::page(title, &Builds::of_all(sides.iter().flat_map(Side::builds)), &body))
}

fn summary_of_sides(sides: &[Side], comparisons: &[Comparison], lead: &str) -> io::Result<String> {
    let mut body = comparisons.iter().map(verdict).collect::<String>() + lead;
    curves(&sides[..sides.len().min(plot::SERIES_MAX)], &mut body)?;
    body.extend(comparisons.iter().map(figures));
    Ok(body)
}

fn class(finding: Finding) -> &'static str {
    match finding {
        Finding::Better => "pass",
        Finding::Worse => "fail",
        Finding::NotSeen | Finding::Unknown => "neutral",
    }
}

fn verdict(comparison: &Comparison) -> String {
    let sentence = html::prose(&comparison.verdict.sentence);
    let (answer, reasons) = sentence.split_once(':').unwrap_or((&sentence, ""));
    format!(
        "<section class=\"verdict {}\"><p class=\"note\"><b>{}</b> compared with <b>{}</b></p>\
         <p><strong>{answer}:</strong><span>{reasons}</span></p></section>\n",
        class(comparison.verdict.finding),
        escaped(&comparison.after),
        escaped(&comparison.before),
    )
}

fn curves(sides: &[Side], body: &mut String) -> io::Result<()> {
    let (mut lines, mut rounds) = (Vec::new(), Vec::new());
    for (series, side) in sides.iter().enumerate() {
        let compared = side.compared();
        lines.push(Line { name: side.label.clone(), points: curve(&compared) });
        if compared.len() > 1 {
            rounds.extend(compared.iter().map(|round| (series, curve(&[round]))));
        }
    }
    let mut picture = plot::over_percentiles(&lines, &rounds).map_err(html::plot_error)?;
    if !rounds.is_empty() {
        picture += "<p class=\"note\">Lower is better. Each thin line is one run, and a thick line is the \
                    typical run of its side.</p>";
    }
    html::section(body, "Latency by percentile", &names(&lines), &picture);
    Ok(())
}

/// The typical round, as in the table. In the sum of the histograms, one stalled round would set the tail.
fn curve(rounds: &[&Round]) -> plot::Points {
    plot::tail_points(|share| {
        let values = rounds.iter().filter_map(|round| Some(round.latency.quantile(share)?.value));
        let values = logarithms(&Vec::from_iter(values)).filter(|values| 2 * values.len() > rounds.len())?;
        Some(Level::trimmed(&values).value())
    })
}

fn figures(comparison: &Comparison) -> String {
    let mut out = format!(
        "<section><h2>{} → {}</h2><div class=\"wide\"><table class=\"figures changes\">\n<tr>{}</tr>\n",
        escaped(&comparison.before),
        escaped(&comparison.after),
        headings().map(|heading| format!("<th>{heading}</th>")).concat()
    );
    for row in &comparison.rows {
        let [name, figures @ .., finding] = cells(row);
        let figures = figures.map(|figure| format!("<td>{figure}</td>")).concat();
        let class = class(row.typical.map_or(Finding::Unknown, |typical| typical.finding));
        let _ = writeln!(out, "<tr><th>{name}</th>{figures}<td class=\"{class}\">{finding}</td></tr>");
    }
    out += "</table></div>\n";
    out += "<p class=\"note for-desktop\">A change is a finding if its interval excludes zero. Runs like \
            these show a <i>detectable</i> change four times out of five.</p>\n";
    out += &html::remarks("warning", &comparison.warnings);
    out += &html::remarks("neutral", &comparison.notes);
    if !comparison.host_differences.is_empty() {
        out += "<h2>What differed on the host</h2><table class=\"settings\">\n";
        for (name, before, after) in &comparison.host_differences {
            let [name, before, after] = [name, before, after].map(|text| escaped(text));
            let _ = writeln!(out, "<tr><th>{name}</th><td>{before} → {after}</td></tr>");
        }
        out += "</table>";
    }
    out + "</section>\n"
}

fn names(lines: &[Line]) -> Vec<String> {
    lines.iter().map(|line| line.name.clone()).collect()
}

/// The p50 and the p99 over time. They have no points for a percentile table.
fn time_lines(side: &Side) -> io::Result<Vec<Line>> {
    if let Some(run) = joined(side) {
        return html::latency_lines(&run, true);
    }
    let timeline = side.compared().first().map(|round| round.timeline.clone()).unwrap_or_default();
    let named = ["p50", "p99"].into_iter().zip(timeline);
    Ok(named.map(|(name, points)| Line { name: format!("{} {name}", side.label), points }).collect())
}

/// The first run under the side's label, followed by the intervals of the other runs.
fn joined(side: &Side) -> Option<RunResult> {
    let mut joined =
        RunResult { name: side.label.clone(), intervals: Vec::new(), ..side.first_run()?.clone() };
    let mut seconds = 0.0;
    for mut interval in side.runs().into_iter().flat_map(|run| run.intervals.clone()) {
        interval.start_seconds = seconds;
        seconds += interval.seconds;
        joined.intervals.push(interval);
    }
    Some(joined)
}
