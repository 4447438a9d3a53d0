//! Returns freed memory to the system on a separate thread. The kernel needs about 10 ms per 100 MiB, which
//! must not delay clients.

use std::time::Duration;
use std::{io, thread};

/// After one second the allocator would purge by itself, on whichever thread frees memory next.
const PURGE_EVERY: Duration = Duration::from_millis(500);
/// A shard on the same CPU has priority.
const NICE: i32 = 19;

/// Starts the thread, which ends with the process.
pub fn start() -> io::Result<()> {
    let purge = || {
        let _refused = rustix::process::setpriority_process(None, NICE);
        loop {
            thread::sleep(PURGE_EVERY);
            ringbolt_ring::purge_free_pages();
        }
    };
    thread::Builder::new().name("purge".to_owned()).spawn(purge).map(drop)
}
