//! The processes of this host, as far as /proc shows them to this user.

use crate::parse::parse_cores;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

pub struct Process {
    pub pid: u32,
    /// The first 15 bytes of the program's file name.
    pub name: String,
    /// The effective user.
    pub user: u32,
}

impl Process {
    pub fn all() -> Vec<Process> {
        entries("/proc")
            .iter()
            .filter_map(|path| Process::read(path.file_name()?.to_str()?.parse().ok()?))
            .collect()
    }

    pub fn read(pid: u32) -> Option<Process> {
        let status = read(format!("/proc/{pid}/status"))?;
        let user = field(&status, "Uid")?.split_whitespace().nth(1)?.parse().ok()?;
        Some(Process { pid, name: field(&status, "Name")?.to_owned(), user })
    }

    /// Whether it has one of these sockets open. Linux tells only root and the process's own user.
    pub fn holds(&self, inodes: &[u64]) -> Option<bool> {
        let wanted: Vec<String> = inodes.iter().map(|inode| format!("socket:[{inode}]")).collect();
        for entry in fs::read_dir(format!("/proc/{}/fd", self.pid)).ok()?.flatten() {
            match fs::read_link(entry.path()) {
                Ok(target) if wanted.iter().any(|socket| target == Path::new(socket)) => return Some(true),
                Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => return None,
                _ => {}
            }
        }
        Some(false)
    }

    /// ringbolt-server listens before it starts its shards, and only they show which cores it uses.
    pub fn is_starting(&self) -> bool {
        self.name == "ringbolt-server" && shards(self.pid).is_empty()
    }
}

/// The allowed cores of each shard of ringbolt-server, or of the main thread of another server.
pub fn serving_threads(pid: u32) -> Vec<Vec<usize>> {
    let mut threads = Vec::from_iter(shards(pid).into_values());
    if threads.is_empty() {
        threads.push(format!("/proc/{pid}").into());
    }
    let cores =
        |thread: &PathBuf| parse_cores(field(&read(thread.join("status"))?, "Cpus_allowed_list")?).ok();
    threads.iter().filter_map(cores).collect()
}

/// The CPU time of each shard of ringbolt-server, in the order of their numbers.
pub fn shard_cpu_seconds(pid: u32) -> Vec<f64> {
    shards(pid).values().filter_map(|thread| Some(cpu_nanos(thread)? as f64 / 1e9)).collect()
}

/// The directory of each shard, by its number.
fn shards(pid: u32) -> BTreeMap<usize, PathBuf> {
    let number = |thread: &Path| read(thread.join("comm"))?.strip_prefix("shard-")?.parse().ok();
    // A thread that a shard has started may bear its name for a moment, so the first of a name counts.
    threads(pid).into_iter().rev().filter_map(|thread| Some((number(&thread)?, thread))).collect()
}

/// The directory of each thread.
pub(super) fn threads(pid: u32) -> Vec<PathBuf> {
    entries(format!("/proc/{pid}/task"))
}

/// The time that a thread has spent on a CPU, where the kernel keeps it (CONFIG_SCHED_INFO).
pub(super) fn cpu_nanos(thread: &Path) -> Option<u64> {
    read(thread.join("schedstat"))?.split(' ').next()?.parse().ok()
}

/// What a directory holds, as far as this user may see it.
pub(super) fn entries(directory: impl AsRef<Path>) -> Vec<PathBuf> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()).collect()
}

/// The text of a file of the kernel, with spaces in place of its tabs.
pub(super) fn read(path: impl AsRef<Path>) -> Option<String> {
    fs::read_to_string(path).ok().map(|text| text.trim().replace('\t', " "))
}

/// The value in the line `name: value` or `name value`.
pub(super) fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)).map(|rest| rest.trim_matches([' ', ':']))
}
