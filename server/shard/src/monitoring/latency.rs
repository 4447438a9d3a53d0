//! The histogram of the time that messages spend in the server.

use crate::base::ids::Nanos;

pub const LATENCY_BUCKETS: usize = 20;

const BOUNDS_NANOS: [u64; LATENCY_BUCKETS - 1] = {
    let (mut bounds, mut bucket) = ([0; LATENCY_BUCKETS - 1], 0);
    while bucket < bounds.len() {
        bounds[bucket] = [1000, 2500, 5000][bucket % 3] * 10u64.pow(bucket as u32 / 3);
        bucket += 1;
    }
    bounds
};

/// A time within half an hour of the present, to about a microsecond. The default is unknown.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ShortTime(u32);

impl ShortTime {
    #[inline]
    pub fn of(time: Nanos) -> ShortTime {
        ShortTime((time.0 >> 10) as u32)
    }

    /// The time nearest to `now`. It is later if another shard's turn began after this one's.
    #[inline]
    pub fn near(self, now: Nanos) -> Nanos {
        let offset = if self.0 == 0 { 0 } else { self.0.wrapping_sub(ShortTime::of(now).0) as i32 };
        Nanos(now.0.saturating_add_signed(i64::from(offset) << 10))
    }
}

/// Bucket bounds run 1, 2.5, 5, 10 and so on from 1 µs to 1 s, so that they include common alert thresholds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LatencyHistogram {
    /// Estimated messages.
    pub counts: [u64; LATENCY_BUCKETS],
    pub sum_nanos: u128,
    pub samples: u64,
}

impl LatencyHistogram {
    /// Records a sample that stands for `weight` messages.
    pub fn observe(&mut self, nanos: u64, weight: u64) {
        self.counts[BOUNDS_NANOS.partition_point(|&bound| bound < nanos)] += weight;
        self.sum_nanos += u128::from(nanos) * u128::from(weight);
        self.samples += 1;
    }

    /// The upper bound of a bucket. The last has none.
    pub fn bound_nanos(bucket: usize) -> Option<u64> {
        BOUNDS_NANOS.get(bucket).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_times_survive_wrapping_in_both_directions() {
        let (before, after) = (Nanos((1 << 42) - 4096), Nanos((1 << 42) + 4096));
        assert_eq!((ShortTime::of(before).near(after), ShortTime::of(after).near(before)), (before, after));
        assert_eq!(ShortTime::default().near(after), after);
    }
}
