//! What drivers and the reporting thread share: a few numbers, and the moments at which they meet.

use super::recorder::Recorder;
use crate::histogram::quantile;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Barrier, OnceLock};
use std::time::{Duration, Instant};

/// What the other drivers end with when one has failed.
pub const ABORTED: &str = "the run was aborted";

#[derive(Debug)]
pub struct Shared {
    pub drivers: Vec<Progress>,
    /// Every thread waits here twice, also after a failure: when it is prepared, and for the epoch.
    pub prepared: Barrier,
    /// The run's epoch, and the same moment in Unix nanoseconds.
    pub epoch: OnceLock<(Instant, u64)>,
    /// A driver has failed, or a signal has come before the measured part.
    pub stop: AtomicBool,
    /// When the measured part ends if that is sooner than planned, in nanoseconds since the epoch.
    pub ends_at: AtomicU64,
    /// The drivers that still make load, and the latest end among the others.
    pub loading: AtomicUsize,
    pub last_end: AtomicU64,
    /// Set when the server's usage has been read, which must not include the removal of the streams.
    pub observed: OnceLock<()>,
}

impl Shared {
    pub fn new(drivers: usize) -> Shared {
        Shared {
            drivers: (0..drivers).map(|_| Progress::default()).collect(),
            prepared: Barrier::new(drivers + 1),
            epoch: OnceLock::new(),
            stop: AtomicBool::new(false),
            ends_at: AtomicU64::new(u64::MAX),
            loading: AtomicUsize::new(drivers),
            last_end: AtomicU64::new(0),
            observed: OnceLock::new(),
        }
    }

    /// Of all drivers, as they have last told it.
    pub fn sum(&self, count: fn(&Progress) -> &AtomicU64) -> u64 {
        self.drivers.iter().map(|driver| count(driver).load(Ordering::Relaxed)).sum()
    }

    /// In nanoseconds since the epoch.
    pub fn now(&self) -> u64 {
        self.epoch.get().map_or(0, |(epoch, _)| epoch.elapsed().as_nanos() as u64)
    }
}

/// One driver's progress, on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Progress {
    pub sent: AtomicU64,
    pub expected: AtomicU64,
    pub delivered: AtomicU64,
    pub disconnects: AtomicU64,
    /// The interval that the reporter has asked for, counted from 1.
    pub asked: AtomicU64,
    /// The interval of the percentiles below, in nanoseconds; they are 0 if nothing was measured.
    answered: AtomicU64,
    p50: AtomicU64,
    p99: AtomicU64,
}

impl Progress {
    /// A driver calls this every millisecond or so, also while it is idle.
    pub fn tell(&self, recorder: &Recorder) {
        self.sent.store(recorder.counts.sent, Ordering::Relaxed);
        self.expected.store(recorder.counts.expected, Ordering::Relaxed);
        self.delivered.store(recorder.counts.delivered, Ordering::Relaxed);
        self.disconnects.store(recorder.counts.disconnects, Ordering::Relaxed);
        self.answer(recorder, self.asked.load(Ordering::Relaxed));
    }

    /// A driver that ends at `now` leaves the answer for its last interval.
    pub fn finish(&self, recorder: &Recorder, now: u64) {
        let window = recorder.window;
        self.answer(recorder, now.min(window.stop - 1).saturating_sub(window.start) / window.interval + 1);
    }

    /// Reading percentiles costs some microseconds, so it happens once per interval.
    fn answer(&self, recorder: &Recorder, interval: u64) {
        if interval <= self.answered.load(Ordering::Relaxed) {
            return;
        }
        let slice = recorder.slices.get(interval as usize - 1);
        for (into, share) in [(&self.p50, 0.5), (&self.p99, 0.99)] {
            let nanos = slice.and_then(|slice| quantile(&slice.times.response, share));
            into.store(nanos.unwrap_or(0), Ordering::Relaxed);
        }
        self.answered.store(interval, Ordering::Release);
    }

    /// The p50 and p99 of an interval, or zeros if the driver does not have them in time.
    pub fn percentiles(&self, interval: u64, deadline: Instant) -> (u64, u64) {
        while self.answered.load(Ordering::Acquire) < interval && Instant::now() < deadline {
            std::thread::sleep(Duration::from_micros(500));
        }
        if self.answered.load(Ordering::Acquire) != interval {
            return (0, 0);
        }
        (self.p50.load(Ordering::Relaxed), self.p99.load(Ordering::Relaxed))
    }
}
