//! The histogram of the time that messages spend in the server.

pub const LATENCY_BUCKETS: usize = 20;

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
        let is_below = |&bucket: &usize| Self::bound_nanos(bucket).is_some_and(|bound| bound < nanos);
        self.counts[(0..LATENCY_BUCKETS).take_while(is_below).count()] += weight;
        self.sum_nanos += u128::from(nanos) * u128::from(weight);
        self.samples += 1;
    }

    /// The upper bound of a bucket. The last has none.
    pub fn bound_nanos(bucket: usize) -> Option<u64> {
        (bucket + 1 < LATENCY_BUCKETS).then(|| [1000, 2500, 5000][bucket % 3] * 10u64.pow(bucket as u32 / 3))
    }
}
