//! The intervals of a run as lines over time. A stall of 200 ms hardly moves the median or the throughput of
//! its second, so the lines include the maximum, and the send delay that tells whose stall it was.

use super::chart::{Chart, Points, Scale};
use super::phrases::item;
use super::report::Report;
use crate::histogram::quantile;
use crate::result::{Interval, RunResult, decode};

const SECONDS: (Scale, &str) = (Scale::Seconds, "seconds");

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
    pub fn of(run: &RunResult) -> Timeline {
        let mut timeline = Timeline::default();
        for interval in run.intervals.iter().filter(|interval| interval.seconds > 0.0) {
            let Ok(response) = decode(&interval.latency.response) else { continue };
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
        timeline
    }
}

fn middle(interval: &Interval) -> f64 {
    interval.start_seconds + interval.seconds / 2.0
}

/// The charts of latency and throughput. The outages of `run` are shaded.
pub fn add_charts<N: Into<String>>(
    page: &mut Report,
    latencies: impl IntoIterator<Item = (N, Points)>,
    rates: impl IntoIterator<Item = (N, Points)>,
    run: Option<&RunResult>,
) {
    let unit = format!("delivered, {}/s", run.map_or("msg", item));
    for (title, axis, lines) in [
        ("Latency over time", (Scale::Latency, ""), Vec::from_iter(latencies)),
        ("Throughput over time", (Scale::Linear, &unit), Vec::from_iter(rates)),
    ] {
        let (mut chart, outages) =
            (Chart::new(title, SECONDS, axis), run.iter().flat_map(|run| &run.outages));
        chart.shaded = outages.map(|one| one.start_seconds..one.start_seconds + one.seconds).collect();
        lines.into_iter().for_each(|(name, points)| chart.add(name, points));
        page.chart(&chart, if chart.shaded.is_empty() { "" } else { "Each shaded band is an outage." });
    }
}

/// The chart of what else the generator's host did. Each run comes with the prefix of its lines' names.
pub fn add_noise(page: &mut Report, runs: &[(String, &RunResult)]) {
    let mut chart = Chart::new("Noise on the generator's host", SECONDS, (Scale::Log, "per interval"));
    for (prefix, run) in runs {
        let mut track = |name: &str, value: fn(&Interval) -> f64| {
            if run.intervals.iter().any(|interval| value(interval) > 0.0) {
                chart.add(
                    format!("{prefix}{name}"),
                    run.intervals.iter().map(|one| (middle(one), value(one))),
                );
            }
        };
        track("longest gap, µs", |interval| interval.gap_nanos_max as f64 / 1e3);
        track("context switches", |interval| interval.context_switches as f64);
        if runs.len() == 1 {
            track("interrupts", |interval| interval.interrupts as f64);
        }
    }
    let caption = "A gap is a pause of more than 5 µs in the generator's polling loop, caused by the host. \
                   Gaps on the server's cores are not shown.";
    page.chart(&chart, caption);
}
