//! Decides whether a link with a filling outbox throttles local publishers.
//!
//! Throttling lets a fast link carry a burst without loss. A line that is slower than a throttled publisher
//! fills its outbox anyway, and would only delay the local traffic until then.

use crate::base::ids::Nanos;
use crate::cluster::link::Link;
use crate::delivery::throttle::throttled_nanos;
use crate::limits::{Limits, SlowConsumerPolicy};

/// A link's rate is measured for this long, or for less if its outbox is small.
const WINDOW_NANOS_MAX: u64 = 500_000_000;

/// Measures the rate of a link while its outbox is congested, and the line is therefore never idle.
#[derive(Debug, Default)]
pub struct Backlog {
    since: Nanos,
    sent_bytes: usize,
    queued_bytes: usize,
    is_slow: bool,
}

impl Backlog {
    pub fn new(queued_bytes: usize, now: Nanos) -> Backlog {
        Backlog { since: now, sent_bytes: 0, queued_bytes, is_slow: false }
    }

    /// Takes the size of the outbox before and after a write.
    pub fn record(&mut self, before: usize, after: usize, outbox_bytes_max: usize, now: Nanos) {
        self.sent_bytes += self.queued_bytes.saturating_sub(before);
        self.queued_bytes = after;
        let elapsed = now.since(self.since);
        if elapsed >= throttled_nanos(outbox_bytes_max / 4, outbox_bytes_max).min(WINDOW_NANOS_MAX) {
            self.is_slow = throttled_nanos(self.sent_bytes, outbox_bytes_max) < elapsed;
            self.since = now;
            self.sent_bytes = 0;
        }
    }

    /// A slow site must not slow this one down.
    pub fn policy(&self, link: &Link, limits: &Limits) -> SlowConsumerPolicy {
        let throttles = match limits.slow_consumer {
            _ if !link.is_leaf() => !link.is_gateway(),
            SlowConsumerPolicy::PausePublisher => true,
            SlowConsumerPolicy::Disconnect => false,
            _ => !self.is_slow,
        };
        if throttles { SlowConsumerPolicy::Hold } else { SlowConsumerPolicy::Disconnect }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_slow_while_it_carries_less_than_a_throttled_publisher_sends() {
        const QUEUED: usize = 40 << 20;
        let mut now = Nanos(0);
        let mut backlog = Backlog::new(QUEUED, now);
        for (bytes_per_millisecond, is_slow) in [(100_000, false), (12_000, true), (14_000, false), (0, true)]
        {
            for _ in 0..500 {
                now.0 += 1_000_000;
                backlog.record(QUEUED - bytes_per_millisecond, QUEUED, 64 << 20, now);
            }
            assert_eq!(backlog.is_slow, is_slow, "{bytes_per_millisecond}");
        }
    }
}
