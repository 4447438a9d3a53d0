//! Detects hung shards. A live shard publishes its counters on every tick, even when idle.

use std::time::{Duration, Instant};

/// A shard is hung after this long without an update. It normally ticks ten times per second.
pub(super) const SILENCE_MAX: Duration = Duration::from_secs(5);

/// Each shard's update count, and when it last changed.
#[derive(Debug)]
pub(super) struct Liveness {
    shards: Vec<(u64, Instant)>,
}

impl Liveness {
    pub(super) fn new(shards: usize, now: Instant) -> Liveness {
        Liveness { shards: vec![(0, now); shards] }
    }

    /// Takes the current update counts, in shard order.
    pub(super) fn observe(&mut self, published: impl Iterator<Item = u64>, now: Instant) {
        for (seen, count) in self.shards.iter_mut().zip(published) {
            if seen.0 != count {
                *seen = (count, now);
            }
        }
    }

    /// The first hung shard, if any.
    pub(super) fn unresponsive(&self, now: Instant) -> Option<usize> {
        self.shards.iter().position(|(_, seen)| now.saturating_duration_since(*seen) > SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shard_that_stops_publishing_is_named() {
        let start = Instant::now();
        let later = start + SILENCE_MAX;
        let latest = later + Duration::from_millis(1);
        let mut liveness = Liveness::new(2, start);
        assert_eq!(liveness.unresponsive(later), None);
        liveness.observe([5, 0].into_iter(), later);
        assert_eq!(liveness.unresponsive(latest), Some(1));
        liveness.observe([5, 1].into_iter(), latest);
        assert_eq!(liveness.unresponsive(latest), None);
    }
}
