//! The HTML page of a comparison.

use super::comparison::Comparison;
use super::metric::Finding;
use super::row::Outcome;
use super::side::{Group, Round, Side};
use super::statistics::{Level, logarithms};
use super::table::{cells, headings, values};
use crate::builds::Builds;
use crate::judge::command_line;
use crate::output::about;
use crate::output::html::{self, escaped};
use crate::output::plot::{self, Line};
use crate::output::timeline::{self, Timeline};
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
    let mut body = summary_of_sides(sides, comparisons, &circumstances(sides))?;
    let (mut medians, mut tails, mut rates, mut runs) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for side in sides.iter().take(plot::SERIES_MAX / 2) {
        let run = joined(side);
        let Timeline { p50, p99, rate, .. } = match &run {
            Some(run) => Timeline::of(run)?,
            None => {
                let logged = |metric| side.compared().first()?.timeline.get(metric).cloned();
                let [p50, p99] = ["p50", "p99"].map(|metric| logged(metric).unwrap_or_default());
                Timeline { p50, p99, ..Timeline::default() }
            }
        };
        medians.push(Line { name: format!("{} p50", side.label), points: p50 });
        tails.push(Line { name: format!("{} p99", side.label), points: p99 });
        rates.push(Line { name: side.label.clone(), points: rate });
        runs.extend(run);
    }
    // The medians come first, so that they have the colours of their sides.
    medians.extend(tails);
    body += &timeline::sections(medians, rates, runs.first())?;
    if sides.iter().any(|side| side.runs().len() > 1) {
        body += "<p class=\"note\">The runs of each side are plotted one after another.</p>\n";
    }
    body += &timeline::noise(&Vec::from_iter(runs.iter().map(|run| (format!("{} ", run.name), run))))?;
    body.extend(sides.first().and_then(Side::first_run).map(about::settings));
    Ok(html::page(title, &Builds::of_all(sides.iter().flat_map(Side::builds)), &body))
}

/// The dates of all runs, the other facts of each side's first run, and the command that compared them.
fn circumstances(sides: &[Side]) -> String {
    let rounds = sides.iter().flat_map(|side| &side.rounds);
    let mut facts = vec![about::dates(rounds.filter_map(|round| round.header.started_unix_millis))];
    let runs = Vec::from_iter(sides.iter().filter_map(|side| Some((side.label.as_str(), side.first_run()?))));
    facts.extend(about::of_runs(runs.iter().copied()));
    if runs.len() < sides.len() {
        facts.push(("hosts", format!("{} in histogram files", about::NOT_RECORDED)));
    }
    let command = command_line();
    if runs.iter().all(|(_, run)| run.command_line != command) {
        facts.push(("compared by", about::command(&command)));
    }
    about::html(&facts)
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
    let Comparison { before, after, verdict, rows, .. } = comparison;
    let is_mixed = verdict.finding != Finding::Worse && rows.iter().any(|row| row.outcome == Outcome::Worse);
    let note = format!("<b>{}</b> compared with <b>{}</b>", escaped(after), escaped(before));
    html::headline(if is_mixed { "warning" } else { class(verdict.finding) }, &verdict.sentence, &note)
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
        let class = class(row.outcome.finding());
        let _ = writeln!(out, "<tr><th>{name}</th>{figures}<td class=\"{class}\">{finding}</td></tr>");
    }
    out += "</table></div>\n";
    out += "<p class=\"note for-desktop\">A change is a finding if its interval excludes zero. Runs like \
            these show a <i>detectable</i> change four times out of five.</p>\n";
    out += &html::remarks("warning", &comparison.warnings);
    out += &html::remarks("neutral", &comparison.notes);
    for (heading, differences) in comparison.differences() {
        let _ = writeln!(out, "<h3>{heading}</h3><table class=\"settings\">");
        for (name, before, after) in differences {
            let (name, values) = (escaped(name), escaped(&values(before, after)));
            let _ = writeln!(out, "<tr><th>{name}</th><td>{values}</td></tr>");
        }
        out += "</table>";
    }
    out + "</section>\n"
}

fn names(lines: &[Line]) -> Vec<String> {
    lines.iter().map(|line| line.name.clone()).collect()
}

/// The first run under the side's label, followed by the intervals of the other runs.
fn joined(side: &Side) -> Option<RunResult> {
    let mut joined = RunResult { name: side.label.clone(), ..side.first_run()?.clone() };
    joined.intervals.clear();
    // Each side has its own, so the plots that the sides share shade none.
    joined.outages.clear();
    let mut seconds = 0.0;
    for mut interval in side.runs().into_iter().flat_map(|run| run.intervals.clone()) {
        interval.start_seconds = seconds;
        seconds += interval.seconds;
        joined.intervals.push(interval);
    }
    Some(joined)
}
