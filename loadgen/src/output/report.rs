//! The page of one run. It opens with a headline and the circumstances, so that it needs no covering note.

use super::about;
use super::html::{self, escaped};
use super::phrases::{grouped, item};
use super::plot::{self, Line};
use super::table::{latency_rows, totals};
use super::timeline::{self, Timeline};
use crate::histogram::quantile;
use crate::result::{Lane, RunResult, decode};
use hdrhistogram::Histogram;
use std::io;

pub fn page(run: &RunResult) -> io::Result<String> {
    let (set, timeline) = (run.latency.decode()?, Timeline::of(run)?);
    let mut facts = vec![about::dates([run.started_unix_millis].into_iter())];
    facts.extend(about::of_runs([("", run)]));
    let mut body = headline(run, &set.response, &timeline) + &about::html(&facts);
    body += &html::remarks("warning", &run.verdict.warnings);

    let line = |(name, points): (&str, plot::Points)| Line { name: name.to_owned(), points };
    let Timeline { p50, p99, max, send_delay_max, rate } = timeline;
    let latency =
        [("p50", p50), ("p99", p99), ("max", max), ("generator's longest send delay", send_delay_max)];
    body += &timeline::sections(latency.map(line).into(), vec![line(("delivered", rate))], Some(run))?;

    let times = [("response", &set.response), ("service", &set.service), ("send delay", &set.lateness)];
    let lines = times.map(|(name, histogram)| line((name, plot::tail_of(histogram))));
    body += &percentiles("Latency by percentile", lines.into())?;
    body += &lanes("Latency by percentile, by lane", run, |lane| Some(&lane.response))?;
    body += &lanes("Time until done by percentile, by lane", run, |lane| lane.done.as_ref())?;
    body += "<section><h2>Figures</h2><table class=\"figures\">\n";
    for [name, cells @ ..] in latency_rows(&set) {
        body += &format!("<tr><th>{name}</th><td>{}</td></tr>\n", cells.join("</td><td>"));
    }
    body += "</table><p class=\"note\">The response time is the generator's send delay plus the service \
             time. A percentile is shown if at least ten samples lie above it.</p>\n";
    let totals = totals(run).into_iter().map(|(name, figure, rest)| (name, format!("{figure} {rest}")));
    body += &(about::html(&Vec::from_iter(totals)) + "</section>\n");
    body += &timeline::noise(&[(String::new(), run)])?;
    Ok(html::page(&run.name, &run.builds, &(body + &about::settings(run))))
}

fn headline(run: &RunResult, response: &Histogram<u64>, timeline: &Timeline) -> String {
    let mut sentence = if run.verdict.pass { "PASS: " } else { "FAIL: " }.to_owned();
    sentence.extend(run.verdict.reasons.iter().map(|reason| format!("{reason}. ")));
    sentence += &format!("{} {}/s delivered", grouped(run.rates.delivered_per_second), item(run));
    for (name, share) in [("median latency", 0.5), ("p99", 0.99)] {
        sentence.extend(quantile(response, share).map(|nanos| format!(", {name} {}", time(nanos as f64))));
    }
    let mut notes = Vec::new();
    if let Some(&(middle, micros)) = timeline.max.iter().max_by(|one, other| one.1.total_cmp(&other.1)) {
        let mut note = format!("The slowest response took {}", time(micros * 1e3));
        let interval = run.intervals.iter().rfind(|interval| interval.start_seconds <= middle);
        note.extend(interval.map(|one| {
            let end = ((one.start_seconds + one.seconds) * 1e3).round() / 1e3;
            format!(", between {} and {end} s", one.start_seconds)
        }));
        let delay = timeline.send_delay_max.iter().find(|delay| delay.0 == middle && 2.0 * delay.1 > micros);
        note.extend(delay.map(|delay| format!(", when the generator sent {} late", time(delay.1 * 1e3))));
        notes.push(note + ".");
    }
    if !run.outages.is_empty() {
        let longest = run.outages.iter().map(|outage| outage.seconds).fold(0.0, f64::max);
        notes.push(format!("Outages: {}, the longest of {}.", run.outages.len(), time(longest * 1e9)));
    }
    let reached = run.verdict.targets.iter().filter(|target| target.pass);
    notes.extend(reached.map(|target| format!("Reached {}: {}.", target.asked, target.seen)));
    html::headline(
        if run.verdict.pass { "pass" } else { "fail" },
        &(sentence + "."),
        &escaped(&notes.join(" ")),
    )
}

/// About three digits, in the unit that suits them.
fn time(nanos: f64) -> String {
    let (value, unit) = match nanos {
        ..1e6 => (nanos / 1e3, "µs"),
        1e6..1e9 => (nanos / 1e6, "ms"),
        _ => (nanos / 1e9, "s"),
    };
    format!("{value:.*} {unit}", usize::from(value < 100.0) + usize::from(value < 10.0))
}

fn percentiles(title: &str, lines: Vec<Line>) -> io::Result<String> {
    html::plot(title, lines, |lines| plot::over_percentiles(lines, &[]))
}

fn lanes(title: &str, run: &RunResult, histogram: fn(&Lane) -> Option<&String>) -> io::Result<String> {
    let mut lines = Vec::new();
    for lane in &run.lanes {
        if let Some(text) = histogram(lane) {
            lines.push(Line { name: lane.name.clone(), points: plot::tail_of(&decode(text)?) });
        }
    }
    percentiles(title, lines)
}
