//! Publishes a shard's counters, measures its load, and returns memory after a peak.

use crate::io::telemetry::metrics::SharedCounters;
use crate::io::telemetry::profile::LoopTimes;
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
    /// The work of the last few ticks, in thousandths of a core.
    pub load: u32,
    /// When the load was last measured, and the loop's times then.
    measured: (Nanos, LoopTimes),
}

impl Usage {
    pub fn new(shared: Arc<SharedCounters>) -> Usage {
        Usage { shared, published_at: Nanos(0), peak_bytes: 0, load: 0, measured: Default::default() }
    }

    /// Call at each tick. Waiting for a CPU is not work, and neither is spinning.
    pub fn measure_load(&mut self, now: Nanos, times: &LoopTimes) {
        let (then, before) = std::mem::replace(&mut self.measured, (now, *times));
        let waited = times.run_queue_nanos.saturating_sub(before.run_queue_nanos);
        let worked = (times.busy_nanos - before.busy_nanos).saturating_sub(waited);
        let latest = (worked.saturating_mul(1000) / now.since(then).max(1)).min(1000) as u32;
        self.load = (3 * self.load + latest) / 4;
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
