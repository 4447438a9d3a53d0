//! The HTML page of a comparison.

use super::comparison::Comparison;
use super::distribution::Distribution;
use super::side::{Group, Side};
use crate::histogram::new_histogram;
use crate::output::html;
use crate::output::plot::{self, Line};
use crate::result::{RunResult, decode, encode};
use std::fmt::Write;
use std::io;

/// A page with the comparison above the plots of the groups' merged histograms.
pub fn page(title: &str, groups: &[Group], comparisons: &[Comparison]) -> io::Result<String> {
    let mut body = tables(comparisons);
    let merged = groups.iter().map(merged).collect::<io::Result<Vec<RunResult>>>()?;
    let shown: Vec<&RunResult> = merged.iter().collect();
    body += &html::plots(&shown)?;
    body += &html::hosts(&shown);
    Ok(html::page(title, &body))
}

/// The same page. With histogram files it has no sections on the host.
pub(super) fn page_of_sides(title: &str, sides: &[Side], comparisons: &[Comparison]) -> io::Result<String> {
    if let Some(groups) = sides.iter().map(Side::group).collect::<Option<Vec<Group>>>() {
        return page(title, &groups, comparisons);
    }
    let failed = |error: Box<dyn std::error::Error>| io::Error::other(error.to_string());
    let names = |lines: &[Line]| lines.iter().map(|line| line.name.clone()).collect::<Vec<_>>();
    let mut body = tables(comparisons);
    let lines: Vec<Line> = sides.iter().take(plot::SERIES_MAX).map(percentile_line).collect();
    let picture = plot::over_percentiles(&lines).map_err(failed)?;
    html::section(&mut body, "Latency by percentile", &names(&lines), &picture);
    let mut lines = Vec::new();
    for side in sides.iter().take(plot::SERIES_MAX / 2) {
        lines.extend(time_lines(side)?.into_iter().filter(|line| !line.points.is_empty()));
    }
    if !lines.is_empty() {
        let picture = plot::over_time(&lines, "µs").map_err(failed)?;
        html::section(&mut body, "Latency over time", &names(&lines), &picture);
    }
    Ok(html::page(title, &body))
}

fn tables(comparisons: &[Comparison]) -> String {
    let mut body = String::new();
    for comparison in comparisons {
        let text = html::escaped(&comparison.table());
        let _ = writeln!(body, "<section><div class=\"wide\"><pre>{}</pre></div></section>", text.trim_end());
    }
    body
}

fn percentile_line(side: &Side) -> Line {
    let parts: Vec<&Distribution> = side.compared().into_iter().map(|round| &round.latency).collect();
    let pooled = Distribution::pooled(&parts);
    let points = plot::tail_points(|share| Some(pooled.quantile(share)?.value));
    Line { name: side.label.clone(), points }
}

/// The p50 and the p99 of the first round over time. They have no points for a percentile table.
fn time_lines(side: &Side) -> io::Result<Vec<Line>> {
    let Some(round) = side.compared().first().copied() else { return Ok(Vec::new()) };
    let mut lines = match &round.run {
        Some(run) => html::latency_lines(run, false)?,
        None => {
            let named = ["p50", "p99"].into_iter().zip(round.timeline.clone());
            named.map(|(name, points)| Line { name: name.to_owned(), points }).collect()
        }
    };
    for line in &mut lines {
        line.name = format!("{} {}", side.label, line.name);
    }
    Ok(lines)
}

/// All rounds of a group as one run. The histograms are added, and the rest is that of the first round.
fn merged(group: &Group) -> io::Result<RunResult> {
    let first = group.runs.first().ok_or_else(|| io::Error::other("a group without runs"))?;
    let mut sum = new_histogram();
    for run in &group.runs {
        let round = decode(&run.latency.response)?;
        sum.add(&round).map_err(|error| io::Error::other(error.to_string()))?;
    }
    let mut run = first.clone();
    run.name.clone_from(&group.label);
    run.latency.response = encode(&sum);
    Ok(run)
}
