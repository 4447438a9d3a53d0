//! Waits for a server on this host that is still starting, as after `ringbolt-server &`.
//!
//! Only the time until it listens needs this. From then on a client waits in the listener's queue until the
//! server has recovered its streams, and the admin client repeats its request.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The time for a server's process to appear. It is short, because it delays the error for a missing server.
const LAUNCH_TIME: Duration = Duration::from_millis(300);
const RETRY_DELAY: Duration = Duration::from_millis(25);

/// Repeats `attempt` while its error `is_early` and a server may be starting, for at most `timeout`.
pub fn retry<T, E>(
    timeout: Duration,
    attempt: impl Fn() -> Result<T, E>,
    is_early: impl Fn(&E) -> bool,
) -> Result<T, E> {
    let start = Instant::now();
    let mut servers: Option<Vec<PathBuf>> = None;
    loop {
        let result = attempt();
        let is_hopeless = servers.as_ref().is_some_and(Vec::is_empty) || start.elapsed() >= timeout;
        if is_hopeless || !result.as_ref().is_err_and(&is_early) {
            return result;
        }
        std::thread::sleep(RETRY_DELAY);
        // One more attempt follows, because a server may just have finished starting.
        if start.elapsed() >= LAUNCH_TIME {
            servers.get_or_insert_with(|| entries(Path::new("/proc"))).retain(|process| is_starting(process));
        }
    }
}

/// Whether an error text says that nothing listens on a port or a Unix socket.
pub fn is_not_listening(message: &str) -> bool {
    message.contains("refused") || message.contains("No such file")
}

/// A server opens its listeners before it starts the threads of its shards.
fn is_starting(process: &Path) -> bool {
    let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let is_shard = |thread: &PathBuf| read(thread.join("comm")).starts_with("shard-");
    let stat = read(process.join("stat"));
    let is_live_server =
        stat.split_once(" (ringbolt-server) ").is_some_and(|(_, state)| !state.starts_with('Z'));
    is_live_server && !entries(&process.join("task")).iter().any(is_shard)
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}
