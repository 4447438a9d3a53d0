//! The metrics of a comparison, and what a change in one of them means.

use super::distribution::Reading;
use super::side::Round;
use super::statistics::Difference;
use serde::Serialize;

/// A smaller change is no finding, however exactly the rounds agree. At a fixed rate, they agree to a few
/// messages, and a histogram's buckets are 0.1 % wide.
pub(super) const FINDING_PERCENT_MIN: f64 = 0.5;

#[derive(Clone, Copy)]
pub(super) struct Metric {
    pub name: &'static str,
    pub unit: &'static str,
    pub more_is_better: bool,
    /// The standard deviation of its logarithm between equal runs, assumed for a side that has one run.
    pub noise: f64,
    pub read: fn(&Round) -> Option<Reading>,
}

const fn latency(name: &'static str, noise: f64, read: fn(&Round) -> Option<Reading>) -> Metric {
    Metric { name, unit: "µs", more_is_better: false, noise, read }
}

pub(super) const MEDIAN: &str = "p50";

pub(super) const METRICS: &[Metric] = &[
    latency(MEDIAN, 0.1, |round| round.latency.quantile(0.5)),
    latency("p90", 0.25, |round| round.latency.quantile(0.9)),
    latency("p99", 0.6, |round| round.latency.quantile(0.99)),
    latency("p99.9", 0.9, |round| round.latency.quantile(0.999)),
    latency("p99.99", 1.0, |round| round.latency.quantile(0.9999)),
    latency("max", 1.0, |round| round.latency.max()),
    latency("mean", 0.3, |round| round.latency.mean()),
    Metric {
        name: "rate",
        unit: "msg/s",
        more_is_better: true,
        noise: 0.1,
        read: |round| Some(Reading::exact(round.run.as_ref()?.rates.delivered_per_second)),
    },
    Metric {
        name: "cpu",
        unit: "ns/msg",
        more_is_better: false,
        noise: 0.1,
        read: |round| Some(Reading::exact(round.run.as_ref()?.usage.server?.cpu_nanos_per_message)),
    },
];

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Finding {
    Better,
    Worse,
    /// The interval includes no difference, or the change is too small to matter.
    NotSeen,
    /// Too few rounds or samples to say.
    Unknown,
}

impl Finding {
    /// A change counts only if it exceeds `tolerated` percent.
    pub(super) fn of(difference: Option<Difference>, more_is_better: bool, tolerated: f64) -> Finding {
        match difference {
            None => Finding::Unknown,
            Some(difference) if difference.low <= 0.0 && difference.high >= 0.0 => Finding::NotSeen,
            Some(difference) if difference.percent.abs() <= tolerated => Finding::NotSeen,
            Some(difference) if (difference.percent > 0.0) == more_is_better => Finding::Better,
            Some(_) => Finding::Worse,
        }
    }
}
