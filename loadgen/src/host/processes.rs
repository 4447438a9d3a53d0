//! The processes of this host, as far as /proc shows them to this user.

use crate::parse::parse_cores;
use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

pub struct Process {
    pub pid: u32,
    /// The first 15 bytes of the program's file name.
    pub name: String,
    /// The effective user.
    pub user: u32,
}

impl Process {
    pub fn all() -> Vec<Process> {
        let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
        entries.filter_map(|entry| Process::read(entry.file_name().to_str()?.parse().ok()?)).collect()
    }

    pub fn read(pid: u32) -> Option<Process> {
        let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
        let user = field(&status, "Uid:")?.split_whitespace().nth(1)?.parse().ok()?;
        Some(Process { pid, name: field(&status, "Name:")?.to_owned(), user })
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
    let mut threads = shards(pid);
    if threads.is_empty() {
        threads.extend(fs::read_to_string(format!("/proc/{pid}/status")));
    }
    threads.iter().filter_map(|status| parse_cores(field(status, "Cpus_allowed_list:")?).ok()).collect()
}

/// The CPU time of each shard of ringbolt-server, in the order of their numbers.
pub fn shard_cpu_seconds(pid: u32) -> Vec<f64> {
    let read = |status: &String| {
        let number: usize = field(status, "Name:")?.strip_prefix("shard-")?.parse().ok()?;
        let times = fs::read_to_string(format!("/proc/{pid}/task/{}/schedstat", field(status, "Pid:")?));
        Some((number, times.ok()?.split(' ').next()?.parse::<f64>().ok()? / 1e9))
    };
    // A thread that a shard has started may bear its name for a moment.
    let by_number: BTreeMap<usize, f64> = shards(pid).iter().rev().filter_map(read).collect();
    by_number.into_values().collect()
}

/// The status file of each shard.
fn shards(pid: u32) -> Vec<String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    threads
        .filter_map(|thread| fs::read_to_string(thread.path().join("status")).ok())
        .filter(|status| field(status, "Name:").is_some_and(|name| name.starts_with("shard-")))
        .collect()
}

fn field<'s>(status: &'s str, name: &str) -> Option<&'s str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}
