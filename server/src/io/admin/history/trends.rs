//! Detects steady growth of a gauge over the last hour.

use std::collections::VecDeque;

const INTERVAL_SECONDS: f64 = 10.0;
const POINTS_MAX: usize = 360;
/// Five minutes.
const POINTS_MIN: usize = 30;
const PARTS: usize = 5;

/// Times in seconds, and values.
#[derive(Debug, Default)]
pub struct Trend(VecDeque<(f64, u64)>);

impl Trend {
    pub fn record(&mut self, now: f64, value: u64) {
        if self.0.back().is_none_or(|last| now - last.0 >= INTERVAL_SECONDS) {
            self.0.push_back((now, value));
            self.0.drain(..self.0.len().saturating_sub(POINTS_MAX));
        }
    }

    /// The growth per second, if it was steady over the whole history or the last five minutes.
    pub fn slope(&self) -> Option<f64> {
        let points: Vec<_> = self.0.iter().copied().collect();
        steady_slope(&points[points.len().checked_sub(POINTS_MIN)?..]).or_else(|| steady_slope(&points))
    }
}

/// The slowest growth from the minimum of one part to that of the next. Minima ignore bursts, and the
/// slowest growth ignores a single step.
fn steady_slope(points: &[(f64, u64)]) -> Option<f64> {
    let lowest = |part: &[(f64, u64)]| Some((part[0].0, part.iter().map(|point| point.1).min()? as f64));
    let minima: Vec<_> = points.rchunks_exact(points.len() / PARTS).filter_map(lowest).collect();
    let slopes = minima.windows(2).map(|pair| (pair[0].1 - pair[1].1) / (pair[0].0 - pair[1].0));
    slopes.min_by(f64::total_cmp).filter(|slope| *slope > 0.0)
}
