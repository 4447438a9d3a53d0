//! The scheduler's statistics of the current thread.

use rustix::time::{ClockId, clock_gettime};
use std::fs::File;
use std::os::unix::fs::FileExt;

/// Totals since the thread started.
#[derive(Clone, Copy, Debug, Default)]
pub struct ThreadTimes {
    pub cpu_nanos: u64,
    /// The time that the thread was runnable but had no CPU. It is 0 if the kernel does not report it.
    pub run_queue_nanos: u64,
}

/// Must be used by the thread that opened it.
#[derive(Debug)]
pub struct ThreadStatistics(Option<File>);

impl ThreadStatistics {
    pub fn open() -> ThreadStatistics {
        ThreadStatistics(File::open("/proc/thread-self/schedstat").ok())
    }

    pub fn read(&self) -> ThreadTimes {
        let cpu = clock_gettime(ClockId::ThreadCPUTime);
        ThreadTimes {
            cpu_nanos: cpu.tv_sec as u64 * 1_000_000_000 + cpu.tv_nsec as u64,
            run_queue_nanos: self.run_queue_nanos().unwrap_or(0),
        }
    }

    fn run_queue_nanos(&self) -> Option<u64> {
        let mut line = [0; 64];
        let length = self.0.as_ref()?.read_at(&mut line, 0).ok()?;
        str::from_utf8(&line[..length]).ok()?.split(' ').nth(1)?.parse().ok()
    }
}
