//! A self-contained page: nothing is loaded from anywhere, it reads in light and dark and on a phone.

use super::plot::{self, Line};
use super::table::{grouped, micros};
use crate::balance::Balance;
use crate::builds::Builds;
use crate::histogram::{QUANTILES, quantile};
use crate::result::{Lane, RunResult, decode};
use hdrhistogram::Histogram;
use std::fmt::Write;
use std::io;

const STYLE: &str = include_str!("report.css");

/// A page about one run, or several overlaid.
pub fn runs(runs: &[&RunResult]) -> io::Result<String> {
    let mut body = String::new();
    verdicts(runs, &mut body);
    body += &plots(runs)?;
    body += &hosts(runs);
    let title = runs.iter().map(|run| run.name.as_str()).collect::<Vec<_>>().join(" · ");
    Ok(page(&title, &Builds::of_all(runs.iter().map(|run| &run.builds)), &body))
}

/// The page around a body.
pub fn page(title: &str, builds: &Builds, body: &str) -> String {
    let mark =
        builds.note().map_or(String::new(), |note| format!(" · <span class=\"warning\">{note}</span>"));
    let title = escaped(title);
    format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <title>{title} — ringbolt</title>\n<style>\n{STYLE}</style>\n<main>\n<header><h1>{title}</h1>\
         <p class=\"sub\">ringbolt-loadgen {}{mark}</p></header>\n{body}</main>\n</html>\n",
        env!("CARGO_PKG_VERSION")
    )
}

/// Plots of some runs: percentiles overlaid, then latency and noise over time.
fn plots(runs: &[&RunResult]) -> io::Result<String> {
    let mut body = String::new();
    let responses = runs.iter().map(|run| decode(&run.latency.response)).collect::<io::Result<Vec<_>>>()?;
    let named: Vec<(String, &Histogram<u64>)> =
        runs.iter().zip(&responses).map(|(run, histogram)| (run.name.clone(), histogram)).collect();
    let mut lines = named;
    let set;
    if let [run] = runs {
        set = run.latency.decode()?;
        lines = vec![
            ("response".to_owned(), &set.response),
            ("service".to_owned(), &set.service),
            ("send delay".to_owned(), &set.lateness),
        ];
    }
    let names: Vec<String> = lines.iter().map(|(name, _)| name.clone()).collect();
    lines.truncate(plot::SERIES_MAX);
    section(&mut body, "Latency by percentile", &names, &plot::percentiles(&lines).map_err(plot_error)?);
    if let [run] = runs {
        lanes("Latency by percentile, by lane", run, |lane| Some(lane.response.as_str()), &mut body)?;
        lanes("Time until done by percentile, by lane", run, |lane| lane.done.as_deref(), &mut body)?;
    }
    let mut latency = Vec::new();
    for run in runs.iter().take(plot::SERIES_MAX / 2) {
        latency.extend(latency_lines(run, runs.len() > 1)?);
    }
    let names: Vec<String> = latency.iter().map(|line| line.name.clone()).collect();
    section(&mut body, "Latency over time", &names, &plot::over_time(&latency, "µs").map_err(plot_error)?);
    Ok(body + &noise(runs)?)
}

/// The plot of what else the host did during the runs.
pub fn noise(runs: &[&RunResult]) -> io::Result<String> {
    let mut body = String::new();
    let shown = runs.iter().take(plot::SERIES_MAX / 2);
    let noise: Vec<Line> = shown.flat_map(|run| noise_lines(run, runs.len() > 1)).collect();
    let names: Vec<String> = noise.iter().map(|line| line.name.clone()).collect();
    let picture = plot::over_time(&noise, "per interval").map_err(plot_error)?;
    section(&mut body, "Host noise over time", &names, &picture);
    body += "<p class=\"note\">A gap is a pause of more than 5 µs in the generator's polling loop, caused by \
         the host. Gaps on the server's cores are not shown.</p>\n";
    Ok(body)
}

/// Latency by percentile, a line a lane.
fn lanes<'r>(
    title: &str,
    run: &'r RunResult,
    histogram: impl Fn(&'r Lane) -> Option<&'r str>,
    body: &mut String,
) -> io::Result<()> {
    let with_samples = run.lanes.iter().filter(|lane| lane.delivered > 0);
    let lines =
        with_samples.filter_map(|lane| histogram(lane).map(|text| Ok((lane.name.clone(), decode(text)?))));
    let lines = lines.collect::<io::Result<Vec<_>>>()?;
    if lines.is_empty() {
        return Ok(());
    }
    let names: Vec<String> = lines.iter().map(|(name, _)| name.clone()).collect();
    let mut lines: Vec<(String, &Histogram<u64>)> =
        lines.iter().map(|(name, histogram)| (name.clone(), histogram)).collect();
    lines.truncate(plot::SERIES_MAX);
    let picture = plot::percentiles(&lines).map_err(plot_error)?;
    section(body, title, &names, &picture);
    Ok(())
}

/// The p50 and the p99 of each interval.
pub(crate) fn latency_lines(run: &RunResult, several: bool) -> io::Result<Vec<Line>> {
    let mut lines = [("p50", 0.5), ("p99", 0.99)].map(|(name, share)| (name, share, Vec::new()));
    for interval in &run.intervals {
        let histogram = decode(&interval.latency.response)?;
        let at = interval.start_seconds + interval.seconds / 2.0;
        for (_, share, points) in &mut lines {
            points.extend(quantile(&histogram, *share).map(|nanos| (at, nanos as f64 / 1e3)));
        }
    }
    Ok(lines.map(|(name, _, points)| Line { name: labelled(run, name, several), points }).into())
}

fn noise_lines(run: &RunResult, several: bool) -> Vec<Line> {
    let track = |name: &str, value: fn(&crate::result::Interval) -> f64| {
        let points = run
            .intervals
            .iter()
            .map(|interval| (interval.start_seconds + interval.seconds / 2.0, value(interval).max(0.1)));
        Line { name: labelled(run, name, several), points: points.collect() }
    };
    let mut lines = vec![
        track("longest gap, µs", |interval| interval.gap_nanos_max as f64 / 1e3),
        track("context switches", |interval| interval.context_switches as f64),
    ];
    if !several {
        lines.push(track("interrupts", |interval| interval.interrupts as f64));
    }
    lines
}

fn labelled(run: &RunResult, name: &str, several: bool) -> String {
    if several { format!("{} {name}", run.name) } else { name.to_owned() }
}

/// A plot with its legend.
pub fn section(body: &mut String, title: &str, names: &[String], svg: &str) {
    let _ = writeln!(body, "<section><h2>{title}</h2>{}{svg}</section>", legend(names));
}

pub fn legend(names: &[String]) -> String {
    let legend: String = names
        .iter()
        .enumerate()
        .map(|(place, name)| {
            let series = place % plot::SERIES_MAX;
            format!("<span><i style=\"background:var(--series-{series})\"></i>{}</span>", escaped(name))
        })
        .collect();
    format!("<div class=\"legend\">{legend}</div>")
}

/// A list of warnings or notes, or nothing.
pub fn remarks(class: &str, texts: &[String]) -> String {
    let items: String = texts.iter().map(|text| format!("<li>{}</li>", escaped(text))).collect();
    if items.is_empty() { items } else { format!("<ul class=\"remarks {class}\">{items}</ul>\n") }
}

pub fn plot_error(error: Box<dyn std::error::Error>) -> io::Error {
    io::Error::other(error.to_string())
}

/// Verdict, counts and quantiles, a column a run.
fn verdicts(runs: &[&RunResult], body: &mut String) {
    let row = |name: &str, cell: &dyn Fn(&RunResult) -> String| {
        let cells: String = runs.iter().map(|run| format!("<td>{}</td>", cell(run))).collect();
        format!("<tr><th>{name}</th>{cells}</tr>\n")
    };
    let mut rows = String::new();
    rows += &row("", &|run| format!("<b>{}</b>", escaped(&run.name)));
    rows += &row("verdict", &|run| {
        let class = if run.verdict.pass { "pass" } else { "fail" };
        format!("<b class=\"{class}\">{}</b>", class.to_uppercase())
    });
    rows += &row("workload", &|run| {
        let workload = &run.workload;
        let payload = escaped(&workload.payload);
        format!(
            "{} {payload} B, {} connections",
            escaped(&workload.kind),
            grouped(f64::from(workload.connections))
        )
    });
    rows += &row("asked", &|run| match (run.workload.rate_asked, run.workload.window) {
        (Some(rate), _) => format!("{} msg/s, open loop", grouped(rate)),
        (None, window) => format!("closed loop, window {}", window.unwrap_or(1)),
    });
    rows += &row("delivered, msg/s", &|run| grouped(run.rates.delivered_per_second));
    rows += &row("lost / duplicated / reordered", &|run| {
        format!("{} / {} / {}", run.counts.lost, run.counts.duplicated, run.counts.reordered)
    });
    rows += &row("server CPU per message, ns", &|run| {
        run.usage.server.map_or("-".to_owned(), |server| format!("{:.0}", server.cpu_nanos_per_message))
    });
    if runs.iter().any(|run| run.shards.is_some()) {
        let of_shards = |run: &RunResult, cell: fn(&Balance) -> Option<String>| {
            run.shards.as_ref().and_then(cell).unwrap_or("-".to_owned())
        };
        rows += &row("shards used", &|run| {
            of_shards(run, |own| Some(format!("{:.1} of {}", own.shards_used(), own.busy.len())))
        });
        rows += &row("", &|run| of_shards(run, |own| Some(own.shares())));
        rows += &row("connections on their packets' CPU", &|run| {
            of_shards(run, |own| Some(format!("{:.0} %", 100.0 * own.on_packet_cpu?)))
        });
    }
    for (name, share) in QUANTILES {
        rows += &row(&format!("response {name}, µs"), &|run| {
            let histogram = decode(&run.latency.response).ok();
            let value = histogram.and_then(|histogram| quantile(&histogram, share));
            value.map_or("-".to_owned(), micros)
        });
    }
    let _ = write!(body, "<section><div class=\"wide\"><table class=\"figures\">\n{rows}</table></div>");
    for run in runs {
        for (class, texts) in [("fail", &run.verdict.reasons), ("warning", &run.verdict.warnings)] {
            for text in texts {
                let _ = write!(body, "<p class=\"{class}\">{}: {}</p>", escaped(&run.name), escaped(text));
            }
        }
    }
    body.push_str("</section>\n");
}

/// The host once, and what differs between the runs' hosts.
pub fn hosts(runs: &[&RunResult]) -> String {
    let Some(first) = runs.first() else { return String::new() };
    let mut rows = String::new();
    for (name, value) in &first.host.facts {
        let others: Vec<&str> = runs[1..]
            .iter()
            .map(|run| run.host.facts.get(name).map_or("", String::as_str))
            .filter(|other| other != value)
            .collect();
        let class = if others.is_empty() { "" } else { " class=\"differs\"" };
        let mut cell = escaped(value);
        for other in others {
            let _ = write!(cell, " → {}", escaped(other));
        }
        let _ = writeln!(rows, "<tr{class}><th>{}</th><td>{cell}</td></tr>", escaped(name));
    }
    format!(
        "<section><h2>Host</h2><details><summary>Configuration at the time of the run</summary>\
             <div class=\"wide\"><table>{rows}</table></div></details></section>\n"
    )
}

/// A sentence that is also printed in a terminal, with its commands between backticks.
pub fn prose(text: &str) -> String {
    let text = escaped(text).replace(" %", "&nbsp;%").replace(" µs", "&nbsp;µs");
    let part = |(place, part): (usize, &str)| {
        if place % 2 == 0 { part.to_owned() } else { format!("<code>{part}</code>") }
    };
    text.split('`').enumerate().map(part).collect()
}

pub fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}
