//! Divides the loop's time into busy, spinning and asleep, and finds stalls and their causes. It uses only
//! the clock readings that the loop takes anyway.

use crate::io::os::thread_times::ThreadTimes;
use crate::io::telemetry::profile::{LoopTimes, STALL_NANOS_MIN, Stall, StallCause};
use ringbolt_shard::Nanos;

/// Stalls kept for the admin thread. Further ones are only counted.
const STALLS_MAX: usize = 16;

/// What the loop did in one step.
#[derive(Clone, Copy, Debug, Default)]
pub enum Activity {
    /// The loop has not started.
    #[default]
    None,
    Spin,
    Busy {
        submitted: Nanos,
    },
    Sleep {
        from: Nanos,
        timeout_nanos: u64,
    },
}

#[derive(Debug, Default)]
pub struct Stopwatch {
    pub times: LoopTimes,
    pub stalls: Vec<Stall>,
    pub activity: Activity,
    started: Nanos,
    /// Busy and spin time when the thread's times were last read.
    awake_nanos: u64,
}

impl Stopwatch {
    /// Ends a step and starts the next. After a stall, `inspect` supplies the thread's times and the Unix
    /// time.
    #[inline]
    pub fn lap(&mut self, now: Nanos, inspect: impl FnOnce() -> (ThreadTimes, u64)) {
        let mut nanos = now.since(self.started);
        match self.activity {
            Activity::None => nanos = 0,
            Activity::Spin => self.times.spin_nanos += nanos,
            Activity::Busy { .. } => self.times.busy_nanos += nanos,
            Activity::Sleep { from, timeout_nanos } => {
                self.times.busy_nanos += from.since(self.started);
                self.times.sleep_nanos += now.since(from);
                nanos -= now.since(from).min(timeout_nanos);
            }
        }
        if nanos >= STALL_NANOS_MIN {
            self.record_stall(now, nanos, inspect());
        }
        (self.started, self.activity) = (now, Activity::Spin);
    }

    pub fn set_thread_times(&mut self, thread: ThreadTimes) {
        (self.times.cpu_nanos, self.times.run_queue_nanos) = (thread.cpu_nanos, thread.run_queue_nanos);
        self.awake_nanos = self.times.busy_nanos + self.times.spin_nanos;
    }

    #[cold]
    fn record_stall(&mut self, now: Nanos, nanos: u64, (thread, ended_unix_nanos): (ThreadTimes, u64)) {
        let cause = self.cause(now, nanos, thread);
        self.set_thread_times(thread);
        self.times.stalls[cause as usize] += 1;
        self.times.stall_nanos[cause as usize] += nanos;
        if self.stalls.len() < STALLS_MAX {
            self.stalls.push(Stall { ended_unix_nanos, nanos, cause });
        }
    }

    /// The thread's times were last read up to a tick before the stall, so they include earlier steps.
    fn cause(&self, now: Nanos, nanos: u64, thread: ThreadTimes) -> StallCause {
        let running = thread.cpu_nanos.saturating_sub(self.times.cpu_nanos);
        let queued = thread.run_queue_nanos.saturating_sub(self.times.run_queue_nanos);
        let (awake_until, in_kernel_from) = match self.activity {
            Activity::Busy { submitted } => (now, submitted),
            Activity::Sleep { from, .. } => (from, from),
            Activity::None | Activity::Spin => (now, now),
        };
        let awake = self.times.busy_nanos + self.times.spin_nanos - self.awake_nanos;
        let earlier_steps = awake.saturating_sub(awake_until.since(self.started));
        if (running + queued).saturating_sub(earlier_steps) < nanos / 2 {
            StallCause::Blocked
        } else if queued > running.saturating_sub(earlier_steps) {
            StallCause::RunQueue
        } else if in_kernel_from.since(self.started) < nanos / 2 {
            StallCause::Kernel
        } else {
            StallCause::Work
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Spins for 90 ms, then runs one step of 50 ms in which the thread's times grow as given.
    fn run(activity: Activity, cpu: u64, queued: u64) -> Stopwatch {
        let mut stopwatch = Stopwatch::default();
        (110..=200).for_each(|now| stopwatch.lap(Nanos(now * MS), || panic!("no stall")));
        stopwatch.activity = activity;
        let thread = ThreadTimes { cpu_nanos: (90 + cpu) * MS, run_queue_nanos: queued * MS };
        stopwatch.lap(Nanos(250 * MS), || (thread, 0));
        stopwatch
    }

    fn sleep(timeout: u64) -> Activity {
        Activity::Sleep { from: Nanos(201 * MS), timeout_nanos: timeout * MS }
    }

    #[test]
    fn a_sleep_within_its_timeout_is_no_stall() {
        let Stopwatch { times, stalls, .. } = run(sleep(100), 1, 0);
        assert_eq!((times.busy_nanos, times.spin_nanos, times.sleep_nanos), (MS, 90 * MS, 49 * MS));
        assert!(stalls.is_empty());
    }

    #[test]
    fn a_stall_gets_the_cause_that_explains_most_of_it() {
        let busy = |submitted| Activity::Busy { submitted: Nanos(submitted * MS) };
        for (activity, cpu, queued, expected) in [
            (busy(249), 45, 5, (StallCause::Work, 50)),
            (busy(201), 45, 5, (StallCause::Kernel, 50)),
            (busy(249), 5, 45, (StallCause::RunQueue, 50)),
            (busy(249), 5, 5, (StallCause::Blocked, 50)),
            (Activity::Spin, 0, 50, (StallCause::RunQueue, 50)),
            (sleep(10), 1, 39, (StallCause::RunQueue, 40)),
            (sleep(10), 1, 0, (StallCause::Blocked, 40)),
        ] {
            let stall = run(activity, cpu, queued).stalls[0];
            assert_eq!((stall.cause, stall.nanos / MS), expected, "{activity:?} {cpu} {queued}");
        }
    }
}
