//! The metrics of a comparison, and what a change in one of them means.

use super::distribution::{Distribution, Reading};
use super::side::Round;
use super::statistics::Difference;
use crate::parse::name_of;
use crate::result::RunResult;
use crate::workload::Kind;
use serde::Serialize;

/// A smaller change is no finding, however exactly the rounds agree. At a fixed rate, they agree to a few
/// messages, and a histogram's buckets are 0.1 % wide.
pub(super) const FINDING_PERCENT_MIN: f64 = 0.5;

pub(super) const MEDIAN: &str = "p50";
pub(super) const MEAN: &str = "mean";
pub(super) const RATE: &str = "rate";
pub(super) const CPU: &str = "cpu";

#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub name: &'static str,
    /// The standard deviation of its logarithm between equal runs, assumed for a side that has one run.
    pub noise: f64,
    source: Source,
}

#[derive(Clone, Copy)]
enum Source {
    Latency(fn(&Distribution) -> Option<Reading>),
    Rate,
    Cpu,
}

const fn latency(name: &'static str, noise: f64, read: fn(&Distribution) -> Option<Reading>) -> Metric {
    Metric { name, noise, source: Source::Latency(read) }
}

pub(super) const METRICS: &[Metric] = &[
    latency(MEDIAN, 0.1, |times| times.quantile(0.5)),
    latency("p90", 0.25, |times| times.quantile(0.9)),
    latency("p99", 0.6, |times| times.quantile(0.99)),
    latency("p99.9", 0.9, |times| times.quantile(0.999)),
    latency("p99.99", 1.0, |times| times.quantile(0.9999)),
    latency("max", 1.0, Distribution::max),
    latency(MEAN, 0.3, Distribution::mean),
    Metric { name: RATE, noise: 0.1, source: Source::Rate },
    Metric { name: CPU, noise: 0.1, source: Source::Cpu },
];

impl Metric {
    pub fn unit(self, counts_tasks: bool) -> &'static str {
        match (self.source, counts_tasks) {
            (Source::Latency(_), _) => "µs",
            (Source::Rate, false) => "msg/s",
            (Source::Rate, true) => "task/s",
            (Source::Cpu, false) => "ns/msg",
            (Source::Cpu, true) => "ns/task",
        }
    }

    pub fn read(self, round: &Round) -> Option<Reading> {
        match self.source {
            Source::Latency(read) => read(&round.latency),
            Source::Rate => Some(Reading::exact(round.run.as_ref()?.rates.delivered_per_second)),
            Source::Cpu => Some(Reading::exact(round.run.as_ref()?.usage.server?.cpu_nanos_per_message)),
        }
    }

    /// What the generator has added to the value: its send delay, or the throughput lost in its pauses.
    pub fn generator_part(self, round: &Round) -> Option<f64> {
        match self.source {
            // A churning client is also late when it waits for the server.
            _ if round.header.workload.get("kind").is_some_and(|kind| *kind == name_of(Kind::Churn)) => None,
            Source::Latency(read) => Some(read(&round.send_delay)?.value),
            Source::Rate => {
                let RunResult { intervals, rates, .. } = round.run.as_ref()?;
                let paused: f64 = intervals.iter().map(|interval| interval.gap_nanos_max as f64 / 1e9).sum();
                Some(-rates.delivered_per_second * paused / (rates.seconds - paused).max(1e-3))
            }
            Source::Cpu => None,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    Better,
    Worse,
    /// The interval includes no difference, or the change is too small to matter.
    NotSeen,
    /// Too few rounds or samples to say, or the generator has caused the change.
    Unknown,
}

impl Finding {
    /// A change counts only if it exceeds `tolerated` percent.
    pub(super) fn of(difference: Difference, more_is_better: bool, tolerated: f64) -> Finding {
        if difference.low <= 0.0 && difference.high >= 0.0 || difference.percent.abs() <= tolerated {
            Finding::NotSeen
        } else if (difference.percent > 0.0) == more_is_better {
            Finding::Better
        } else {
            Finding::Worse
        }
    }
}
