//! Memory that shards have freed goes back to the system on a thread of its own: the kernel takes some 10 ms
//! for 100 MiB, which no client is to wait for.

use std::time::Duration;
use std::{io, thread};

/// After a second the allocator would do it by itself, on whichever thread frees something then.
const PURGE_EVERY: Duration = Duration::from_millis(500);
/// Where it shares a core with a shard, the shard comes first.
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
