//! Returns freed memory to the system on a separate thread. The kernel needs about 10 ms per 100 MiB, which
//! must not delay clients.
//!
//! A busy server reuses its free pages, and each one that was returned costs it a page fault. The pages
//! therefore stay for a few seconds, unless the process is idle or memory is short. This makes the allocator
//! the pool for all large buffers.

use rustix::time::{ClockId, clock_gettime};
use std::time::{Duration, Instant};
use std::{io, thread};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// A process that uses less CPU time than this between two checks is idle.
const IDLE_CPU_TIME: Duration = Duration::from_millis(10);
/// How long a busy server may keep free pages.
const KEPT_FOR: Duration = Duration::from_secs(4);
/// The allocator's own delay, which never ends while the thread runs.
const AUTOMATIC_PURGE_DELAY: Duration = Duration::from_secs(120);

/// Starts the thread, which ends with the process.
///
/// It keeps the normal priority. A killed process closes its sockets only after every thread has run, which
/// takes seconds for a thread of low priority on busy CPUs.
pub fn start(memory_bytes_max: impl Fn() -> u64 + Send + 'static) -> io::Result<()> {
    let purge = move || {
        let (mut purged_at, mut worked) = (Instant::now(), cpu_time());
        loop {
            thread::sleep(CHECK_EVERY);
            let before = std::mem::replace(&mut worked, cpu_time());
            let state = State {
                cpu_time: worked.saturating_sub(before),
                since_purge: purged_at.elapsed(),
                resident_bytes: resident_bytes(),
                memory_bytes_max: memory_bytes_max(),
            };
            if state.needs_purge() {
                ringbolt_ring::purge_free_pages();
                purged_at = Instant::now();
            }
        }
    };
    thread::Builder::new().name("purge".to_owned()).spawn(purge).map(drop)
}

/// Keeps the allocator from purging by itself, which it would do on whichever thread frees memory next. Call
/// it before other threads start.
pub fn disable_automatic_purges() {
    ringbolt_ring::delay_purges(AUTOMATIC_PURGE_DELAY);
}

/// The process at one check.
#[derive(Clone, Copy, Debug)]
struct State {
    /// Since the last check.
    cpu_time: Duration,
    since_purge: Duration,
    /// This includes the free pages.
    resident_bytes: Option<u64>,
    memory_bytes_max: u64,
}

impl State {
    fn needs_purge(self) -> bool {
        let has_room = self.resident_bytes.is_some_and(|bytes| bytes < self.memory_bytes_max / 2);
        self.cpu_time < IDLE_CPU_TIME || self.since_purge >= KEPT_FOR || !has_room
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default()
}

/// The resident memory of this process, unless `/proc` cannot be read.
pub fn resident_bytes() -> Option<u64> {
    let sizes = std::fs::read_to_string("/proc/self/statm").ok()?;
    let pages: u64 = sizes.split(' ').nth(1)?.parse().ok()?;
    Some(pages * rustix::param::page_size() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_busy_server_with_room_keeps_its_free_pages_and_only_for_a_while() {
        let busy = State {
            cpu_time: CHECK_EVERY,
            since_purge: CHECK_EVERY,
            resident_bytes: Some(300 << 20),
            memory_bytes_max: 1 << 30,
        };
        assert!(!busy.needs_purge());
        for state in [
            State { cpu_time: Duration::from_millis(1), ..busy },
            State { since_purge: KEPT_FOR, ..busy },
            State { memory_bytes_max: 512 << 20, ..busy },
            State { resident_bytes: None, ..busy },
        ] {
            assert!(state.needs_purge(), "{state:?}");
        }
    }

    #[test]
    fn resident_memory_includes_touched_pages() {
        let touched = std::hint::black_box(vec![1_u8; 32 << 20]);
        assert!(resident_bytes().expect("procfs") >= touched.len() as u64);
    }
}
