//! The CPU use of the process.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};

/// The reported value is the average over this interval.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(super) struct CpuUsage {
    sampled_at: Instant,
    taken: Duration,
    percent: f64,
}

impl CpuUsage {
    pub(super) fn new(now: Instant) -> CpuUsage {
        CpuUsage { sampled_at: now, taken: taken(), percent: 0.0 }
    }

    pub(super) fn observe(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.sampled_at);
        if passed >= SAMPLE_INTERVAL {
            let taken = taken();
            let percent = (taken - self.taken).as_secs_f64() / passed.as_secs_f64() * 100.0;
            *self = CpuUsage { sampled_at: now, taken, percent: (percent * 10.0).round() / 10.0 };
        }
    }

    /// In percent of one CPU.
    pub(super) fn percent(&self) -> f64 {
        self.percent
    }
}

/// The CPU time of all threads since the start.
fn taken() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}
