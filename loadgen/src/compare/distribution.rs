//! A latency distribution in microseconds, taken from a histogram or from the rows of a percentile table.

use crate::histogram::supports;
use hdrhistogram::Histogram;

/// With up to this many samples, ranks are exact as floating-point numbers.
pub(super) const SAMPLES_MAX: u64 = 1 << 53;

/// The samples of the ranks `first..=last`, counted from 1, are known to have this value.
#[derive(Clone, Copy, Debug)]
pub(super) struct Step {
    pub micros: f64,
    pub first: u64,
    pub last: u64,
}

/// A histogram has a step for every rank. A percentile table leaves gaps between its steps.
#[derive(Clone, Debug, Default)]
pub struct Distribution {
    /// In ascending order of values and of ranks.
    pub(super) steps: Vec<Step>,
    pub(super) mean_micros: Option<f64>,
}

/// The value of a metric.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Reading {
    pub value: f64,
    /// The value lies between two rows of a percentile table.
    pub is_interpolated: bool,
}

impl Reading {
    pub(super) fn exact(value: f64) -> Reading {
        Reading { value, is_interpolated: false }
    }
}

impl Distribution {
    pub(super) fn of(histogram: &Histogram<u64>, nanos_per_unit: f64) -> Distribution {
        let mut distribution = Distribution::default();
        for bucket in histogram.iter_recorded() {
            let micros = bucket.value_iterated_to() as f64 * nanos_per_unit / 1e3;
            let below = distribution.samples();
            let [first, last] = [1, bucket.count_at_value()].map(|count| below.saturating_add(count));
            distribution.steps.push(Step { micros, first, last });
        }
        distribution.mean_micros = Some(histogram.mean() * nanos_per_unit / 1e3);
        distribution
    }

    pub fn samples(&self) -> u64 {
        self.steps.last().map_or(0, |step| step.last)
    }

    pub fn mean(&self) -> Option<Reading> {
        self.mean_micros.map(Reading::exact)
    }

    pub fn max(&self) -> Option<Reading> {
        self.steps.last().map(|step| Reading::exact(step.micros))
    }

    /// `None` if too few samples lie above the quantile, or if a table starts above it.
    pub fn quantile(&self, share: f64) -> Option<Reading> {
        if !supports(self.samples(), share) {
            return None;
        }
        let rank = ((share * self.samples() as f64).ceil() as u64).max(1);
        let place = self.steps.partition_point(|step| step.last < rank);
        let above = self.steps.get(place)?;
        if above.first <= rank {
            return Some(Reading::exact(above.micros));
        }
        let below = &self.steps[place.checked_sub(1)?];
        let part = (rank - below.last) as f64 / (above.first - below.last) as f64;
        Some(Reading { value: below.micros + part * (above.micros - below.micros), is_interpolated: true })
    }
}
