//! Publishes a shard's counters, and returns memory after a peak.

use crate::io::telemetry::metrics::SharedCounters;
use ringbolt_ring::collect_free_pages;
use ringbolt_shard::Nanos;
use ringbolt_shard::metrics::Counters;
use std::sync::Arc;

/// Counters are published at this interval while the shard is busy, and before every sleep.
const PUBLISH_NANOS: u64 = 10_000_000;
/// Returning less memory than this is not worth the time.
const TRIM_BYTES_MIN: usize = 4 << 20;

pub struct Usage {
    pub shared: Arc<SharedCounters>,
    published_at: Nanos,
    /// The most memory held for clients since memory was last returned.
    peak_bytes: usize,
}

impl Usage {
    pub fn new(shared: Arc<SharedCounters>) -> Usage {
        Usage { shared, published_at: Nanos(0), peak_bytes: 0 }
    }

    /// Returns true once per publishing interval.
    #[inline]
    pub fn take_interval(&mut self, now: Nanos) -> bool {
        let is_due = now.since(self.published_at) >= PUBLISH_NANOS;
        if is_due {
            self.published_at = now;
        }
        is_due
    }

    pub fn publish(&self, counters: &Counters) {
        self.shared.publish(counters);
    }

    /// Returns free pages to the allocator once usage has halved. Deferred work must finish first, because it
    /// frees the memory of closed connections after that memory has left the count.
    pub fn trim_memory(&mut self, used_bytes: usize, has_deferred_work: bool) {
        self.peak_bytes = self.peak_bytes.max(used_bytes);
        if self.peak_bytes >= TRIM_BYTES_MIN && used_bytes < self.peak_bytes / 2 && !has_deferred_work {
            collect_free_pages();
            self.peak_bytes = used_bytes;
        }
    }
}
