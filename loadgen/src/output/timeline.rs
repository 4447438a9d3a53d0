//! The intervals of a run as lines over time. A stall of 200 ms hardly moves the median or the throughput of
//! its second, so the lines include the maximum, and the send delay that tells whose stall it was.

use super::html;
use super::phrases::item;
use super::plot::{self, Line, Points};
use crate::histogram::quantile;
use crate::result::{Interval, RunResult, decode};
use std::io;

/// Latencies are in microseconds. An interval without deliveries has none.
#[derive(Default)]
pub struct Timeline {
    pub p50: Points,
    pub p99: Points,
    pub max: Points,
    pub send_delay_max: Points,
    /// Deliveries per second. Empty if the workload times none.
    pub rate: Points,
}

impl Timeline {
    pub fn of(run: &RunResult) -> io::Result<Timeline> {
        let mut timeline = Timeline::default();
        for interval in run.intervals.iter().filter(|interval| interval.seconds > 0.0) {
            let response = decode(&interval.latency.response)?;
            let point = |nanos: u64| (middle(interval), nanos as f64 / 1e3);
            timeline.rate.push((middle(interval), response.len() as f64 / interval.seconds));
            if response.is_empty() {
                continue;
            }
            timeline.p50.extend(quantile(&response, 0.5).map(point));
            timeline.p99.extend(quantile(&response, 0.99).map(point));
            timeline.max.push(point(response.max()));
            let delay = decode(&interval.latency.lateness).ok().map(|delay| delay.max());
            timeline.send_delay_max.extend(delay.filter(|&nanos| nanos > 0).map(point));
        }
        if timeline.max.is_empty() {
            timeline.rate.clear();
        }
        Ok(timeline)
    }
}

fn middle(interval: &Interval) -> f64 {
    interval.start_seconds + interval.seconds / 2.0
}

/// The sections on latency and throughput. The outages of `run` are shaded.
pub fn sections(latency: Vec<Line>, rate: Vec<Line>, run: Option<&RunResult>) -> io::Result<String> {
    let outages = run.iter().flat_map(|run| &run.outages);
    let outages = Vec::from_iter(outages.map(|one| one.start_seconds..one.start_seconds + one.seconds));
    let unit = format!("delivered, {}/s", run.map_or("msg", item));
    let mut body = html::plot("Latency over time", latency, |lines| plot::over_time(lines, "µs", &outages))?;
    body += &html::plot("Throughput over time", rate, |lines| plot::rate_over_time(lines, &unit, &outages))?;
    if !outages.is_empty() {
        body += "<p class=\"note\">Each shaded band is an outage.</p>\n";
    }
    Ok(body)
}

/// The section on what else the generator's host did. Each run comes with the prefix of its lines' names.
pub fn noise(runs: &[(String, &RunResult)]) -> io::Result<String> {
    let mut lines = Vec::new();
    for (prefix, run) in runs {
        let mut track = |name: &str, value: fn(&Interval) -> f64| {
            if run.intervals.iter().any(|interval| value(interval) > 0.0) {
                let points = run.intervals.iter().map(|one| (middle(one), value(one).max(0.1))).collect();
                lines.push(Line { name: format!("{prefix}{name}"), points });
            }
        };
        track("longest gap, µs", |interval| interval.gap_nanos_max as f64 / 1e3);
        track("context switches", |interval| interval.context_switches as f64);
        if runs.len() == 1 {
            track("interrupts", |interval| interval.interrupts as f64);
        }
    }
    let title = "Noise on the generator's host";
    let mut body = html::plot(title, lines, |lines| plot::over_time(lines, "per interval", &[]))?;
    if !body.is_empty() {
        body += "<p class=\"note\">A gap is a pause of more than 5 µs in the generator's polling loop, \
                 caused by the host. Gaps on the server's cores are not shown.</p>\n";
    }
    Ok(body)
}
