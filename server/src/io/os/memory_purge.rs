//! Returns freed memory to the system on a separate thread. The kernel needs about 10 ms per 100 MiB, which
//! must not delay clients.

use std::time::Duration;
use std::{io, thread};

/// After one second the allocator would purge by itself, on whichever thread frees memory next.
const PURGE_EVERY: Duration = Duration::from_millis(500);

/// Starts the thread, which ends with the process.
///
/// It keeps the normal priority. A killed process closes its sockets only after every thread has run, which
/// takes seconds for a thread of low priority on busy CPUs.
pub fn start() -> io::Result<()> {
    let purge = || {
        loop {
            thread::sleep(PURGE_EVERY);
            ringbolt_ring::purge_free_pages();
        }
    };
    thread::Builder::new().name("purge".to_owned()).spawn(purge).map(drop)
}
