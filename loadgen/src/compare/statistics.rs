//! Two sets of rounds: the relative difference and how well it is known.
//!
//! Rounds are independent runs, so their values, not the samples inside them, carry the uncertainty.
//! The difference is of mean logarithms (a ratio), with Welch's interval for unequal variances.
//! Yuen's form of it uses trimmed means, so that a few disturbed rounds neither make nor hide a change.

use serde::Serialize;
use statrs::distribution::{ContinuousCDF, StudentsT};
use statrs::statistics::Statistics;

/// A trimmed mean leaves out one in this many values at each end.
pub const TRIMMED_ONE_IN: usize = 5;
/// With this many degrees of freedom, Student's distribution is as good as normal.
const FREEDOM_MAX: f64 = 1000.0;

#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Difference {
    /// Change from the first to the second, in percent.
    pub percent: f64,
    /// The confidence interval.
    pub low: f64,
    pub high: f64,
    /// The smallest change these rounds would have shown four times out of five.
    pub detectable: f64,
}

impl Difference {
    /// The smallest increase, in percent, that would have been a finding.
    pub fn threshold(&self) -> f64 {
        ((100.0 + self.high) / (100.0 + self.percent) - 1.0) * 100.0
    }
}

/// The mean logarithm of one side, with its squared standard error.
#[derive(Clone, Copy)]
pub struct Level {
    mean: f64,
    variance: f64,
    freedom: f64,
}

impl Level {
    pub fn of_all(logarithms: &[f64]) -> Level {
        Level::without_extremes(logarithms, 0)
    }

    pub fn trimmed(logarithms: &[f64]) -> Level {
        Level::without_extremes(logarithms, logarithms.len() / TRIMMED_ONE_IN)
    }

    /// One value, whose standard deviation is taken as known.
    pub fn assumed(logarithm: f64, deviation: f64) -> Level {
        Level { mean: logarithm, variance: deviation * deviation, freedom: f64::INFINITY }
    }

    fn without_extremes(logarithms: &[f64], at_each_end: usize) -> Level {
        let mut sorted = logarithms.to_vec();
        sorted.sort_by(f64::total_cmp);
        let kept = &sorted[at_each_end..sorted.len() - at_each_end];
        // The extremes count as the nearest kept value. Without them, the error would be too small.
        let clamped = Vec::from_iter(sorted.iter().map(|value| value.clamp(kept[0], kept[kept.len() - 1])));
        let squares = clamped.population_variance() * sorted.len() as f64;
        let count = kept.len() as f64;
        Level { mean: kept.mean(), variance: squares / (count - 1.0) / count, freedom: count - 1.0 }
    }

    pub fn value(self) -> f64 {
        self.mean.exp()
    }

    pub fn error(self) -> f64 {
        self.variance.sqrt()
    }
}

/// The difference of two levels.
#[derive(Clone, Copy)]
pub struct Change(Level);

impl Change {
    /// `drift` is the standard deviation of a further error, which no number of rounds reduces.
    pub fn between(before: Level, after: Level, drift: f64) -> Change {
        let variance = before.variance + after.variance + drift * drift;
        let part = |level: Level| level.variance * level.variance / level.freedom;
        let parts = part(before) + part(after);
        let freedom = if parts == 0.0 { FREEDOM_MAX } else { (variance * variance / parts).min(FREEDOM_MAX) };
        Change(Level { mean: after.mean - before.mean, variance, freedom })
    }

    pub fn at(self, confidence: f64) -> Difference {
        let Change(level) = self;
        let wide = student(level.freedom, 0.5 + confidence / 2.0) * level.error();
        let percent = |logarithm: f64| (logarithm.exp() - 1.0) * 100.0;
        Difference {
            percent: percent(level.mean),
            low: percent(level.mean - wide),
            high: percent(level.mean + wide),
            detectable: percent(wide + student(level.freedom, 0.8) * level.error()),
        }
    }
}

/// `None` if there are no values, or one has no logarithm.
pub fn logarithms(values: &[f64]) -> Option<Vec<f64>> {
    let all: Vec<f64> = values.iter().map(|value| value.ln()).collect();
    (!all.is_empty() && all.iter().all(|one| one.is_finite())).then_some(all)
}

/// Subtracts the steady drift that two alternating sides share, which would otherwise count as noise. The
/// drift is the median slope between any two rounds of a side (Theil and Sen), so outliers do not move it.
pub fn remove_drift(sides: &mut [Vec<f64>; 2]) {
    // A line through fewer rounds would absorb much of their noise.
    const ROUNDS_MIN: usize = 6;
    let mut slopes = Vec::new();
    for side in sides.iter().filter(|side| side.len() >= ROUNDS_MIN) {
        for (later, value) in side.iter().enumerate() {
            slopes.extend((0..later).map(|earlier| (value - side[earlier]) / (later - earlier) as f64));
        }
    }
    let slope = median(&slopes).unwrap_or(0.0);
    let middle = (sides[0].len() - 1) as f64 / 2.0;
    for (round, value) in sides.iter_mut().flat_map(|side| side.iter_mut().enumerate()) {
        *value -= slope * (round as f64 - middle);
    }
}

pub fn median(values: &[f64]) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let middle = sorted.len().checked_sub(1)? / 2;
    let upper = sorted.len() / 2;
    Some((sorted[middle] + sorted[upper]) / 2.0)
}

/// The quantile of Student's t distribution.
fn student(freedom: f64, probability: f64) -> f64 {
    StudentsT::new(0.0, 1.0, freedom.max(1.0)).expect("the freedom is positive").inverse_cdf(probability)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn student_quantiles_agree_with_the_tables() {
        for (freedom, probability, expected) in [
            (1.0, 0.975, 12.706),
            (2.0, 0.975, 4.303),
            (4.0, 0.975, 2.776),
            (10.0, 0.975, 2.228),
            (30.0, 0.8, 0.854),
            (5.0, 0.999, 5.893),
            (FREEDOM_MAX, 0.99, 2.330),
        ] {
            let found = student(freedom, probability);
            assert!((found - expected).abs() < 0.01 * expected, "t({freedom}, {probability}) = {found}");
        }
    }

    fn difference(before: &[f64], after: &[f64]) -> Option<Difference> {
        let level = |values| Some(Level::trimmed(&logarithms(values)?));
        Some(Change::between(level(before)?, level(after)?, 0.0).at(0.95))
    }

    #[test]
    fn a_real_shift_is_found_and_noise_is_not() {
        let base = [100.0, 102.0, 99.0, 101.0];
        let shifted = base.map(|value| value * 1.2);
        let found = difference(&base, &shifted).expect("enough rounds");
        assert!(found.low < 20.0 && 20.0 < found.high && found.low > 0.0, "{found:?}");
        assert!(found.detectable < 5.0, "{found:?}");
        let noise = difference(&base, &[101.0, 99.0, 102.0, 100.0]).expect("enough rounds");
        assert!(noise.low < 0.0 && noise.high > 0.0, "{noise:?}");
    }

    #[test]
    fn median_needs_a_value() {
        assert_eq!(median(&[3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(&[]), None);
    }
}
