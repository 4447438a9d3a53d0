//! The page of a comparison.

use super::comparison::Comparison;
use super::metric::Finding;
use super::row::Outcome;
use super::side::{Round, Side};
use super::statistics::{Level, logarithms};
use crate::builds::Builds;
use crate::judge::command_line;
use crate::output::chart::{Chart, Points, SERIES_MAX, tail_points};
use crate::output::timeline::{self, Timeline};
use crate::output::{Report, about};
use crate::result::RunResult;

/// With histogram files, the page has no sections on the host.
pub(crate) fn page(sides: &[Side], comparisons: &[Comparison]) -> String {
    let mut page = summary(sides, comparisons, &circumstances(sides));
    let (mut medians, mut tails, mut rates, mut runs) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for side in sides.iter().take(SERIES_MAX / 2) {
        let run = joined(side);
        let Timeline { p50, p99, rate, .. } = run.as_ref().map(Timeline::of).unwrap_or_else(|| {
            let logged = |metric| side.compared().first()?.timeline.get(metric).cloned();
            let [p50, p99] = ["p50", "p99"].map(|metric| logged(metric).unwrap_or_default());
            Timeline { p50, p99, ..Timeline::default() }
        });
        medians.push((format!("{} p50", side.label), p50));
        tails.push((format!("{} p99", side.label), p99));
        rates.push((side.label.clone(), rate));
        runs.extend(run);
    }
    // The medians come first, so that they have the colours of their sides.
    timeline::add_charts(&mut page, medians.into_iter().chain(tails), rates, runs.first());
    if sides.iter().any(|side| side.runs().len() > 1) {
        page.caption("The runs of each side are plotted one after another.");
    }
    timeline::add_noise(&mut page, &Vec::from_iter(runs.iter().map(|run| (format!("{} ", run.name), run))));
    if let Some(run) = sides.first().and_then(Side::first_run) {
        about::add_settings(&mut page, run);
    }
    page.page("Comparison", &Builds::of_all(sides.iter().flat_map(Side::builds)))
}

/// The dates of all runs, the other facts of each side's first run, and the command that compared them.
fn circumstances(sides: &[Side]) -> Report {
    let runs = Vec::from_iter(sides.iter().filter_map(|side| Some((side.label.as_str(), side.first_run()?))));
    let (mut facts, rounds) =
        (about::of_runs(runs.iter().copied()), sides.iter().flat_map(|side| &side.rounds));
    facts[0] = about::dates(rounds.filter_map(|round| round.header.started_unix_millis));
    if runs.len() < sides.len() {
        facts.push(("hosts", format!("{} in histogram files", about::NOT_RECORDED)));
    }
    let command = command_line();
    if runs.iter().all(|(_, run)| run.command_line != command) {
        facts.push(("compared by", about::command(&command)));
    }
    let mut report = Report::default();
    report.facts(facts);
    report
}

/// The opening of the page: the verdicts, `lead`, the latency curves and the figures.
pub(crate) fn summary(sides: &[Side], comparisons: &[Comparison], lead: &Report) -> Report {
    let mut report = Report::default();
    for Comparison { before, after, verdict, rows, .. } in comparisons {
        let class = match verdict.finding {
            Finding::Worse => "fail",
            _ if rows.iter().any(|row| row.outcome == Outcome::Worse) => "warning",
            Finding::Better => "pass",
            Finding::NotSeen | Finding::Unknown => "neutral",
        };
        report.headline(class, &verdict.sentence, &format!("{after} compared with {before}"));
    }
    report.append(lead);
    let mut chart = Chart::of_percentiles("Latency by percentile");
    for side in sides.iter().take(SERIES_MAX) {
        let (compared, series) = (side.compared(), chart.names().count());
        chart.add(&side.label, curve(&compared));
        if compared.len() > 1 && chart.names().count() > series {
            chart.faint.extend(compared.iter().map(|round| (series, curve(&[round]))));
        }
    }
    let caption =
        "Lower is better. Each thin line is one run, and a thick line is the typical run of its side.";
    report.chart(&chart, if chart.faint.is_empty() { "" } else { caption });
    comparisons.iter().for_each(|comparison| report.append(&comparison.figures()));
    report
}

/// The typical round, as in the table. In the sum of the histograms, one stalled round would set the tail.
fn curve(rounds: &[&Round]) -> Points {
    tail_points(|share| {
        let values = rounds.iter().filter_map(|round| Some(round.latency.quantile(share)?.value));
        let values = logarithms(&Vec::from_iter(values)).filter(|values| 2 * values.len() > rounds.len())?;
        Some(Level::trimmed(&values).value())
    })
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
