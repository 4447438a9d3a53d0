//! The clocks of the data plane.

use ringbolt_shard::Nanos;
use rustix::time::{ClockId, clock_gettime};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// The system clock is right if it is this close to the shards' time.
const TOLERANCE_NANOS: u64 = 5_000_000_000;

/// The last reading of the shards' Unix time, and when it was taken.
static AGREED_TIME: Mutex<Option<(u64, Instant)>> = Mutex::new(None);

/// Monotonic nanoseconds since this clock was made.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    start: Instant,
    /// The value of [`slept_nanos`] that is accounted for.
    slept: u64,
}

impl Clock {
    pub fn new() -> Clock {
        Clock { start: Instant::now(), slept: slept_nanos() }
    }

    #[inline]
    pub fn now(&self) -> Nanos {
        Nanos(self.start.elapsed().as_nanos() as u64)
    }

    /// The time for which the machine was suspended since the last call.
    pub fn take_sleep(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.slept, slept_nanos());
        self.slept.saturating_sub(before)
    }

    /// Tells the other threads the shards' Unix time at `now`. A shard waits for no lock, so it may skip
    /// that.
    pub fn share_agreed_time(&self, now: Nanos, unix_nanos: u64) {
        if let Ok(mut reading) = AGREED_TIME.try_lock() {
            *reading = Some((unix_nanos, self.start + Duration::from_nanos(now.0)));
        }
    }
}

/// The time for which the machine was suspended since its boot. The monotonic clock does not count it.
fn slept_nanos() -> u64 {
    let [awake, all] = [ClockId::Monotonic, ClockId::Boottime].map(clock_gettime);
    Duration::try_from(all - awake).map_or(0, |slept| slept.as_nanos() as u64)
}

/// The Unix time that decides on expiries: the majority's, if the system clock differs from that.
pub fn agreed_unix_nanos() -> u64 {
    let reading = *AGREED_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let system = unix_nanos();
    let agreed = reading.map_or(system, |(unix_nanos, at)| unix_nanos + at.elapsed().as_nanos() as u64);
    if agreed.abs_diff(system) > TOLERANCE_NANOS { agreed } else { system }
}

/// Unix time now.
pub fn unix_nanos() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}

impl Default for Clock {
    fn default() -> Clock {
        Clock::new()
    }
}
