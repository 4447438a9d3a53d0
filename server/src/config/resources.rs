//! The CPUs and memory that the host gives this process. Defaults are derived from them.

use super::cores::parse_cores;
use super::topology;
use rustix::process::{Resource, getrlimit};
use rustix::thread::{CapabilitySet, capabilities};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

/// These kernels count io_uring's queues against RLIMIT_MEMLOCK.
const KERNELS_CHARGING_RINGS: RangeInclusive<(u32, u32)> = (6, 14)..=(7, 2);

#[derive(Clone, Debug)]
pub struct Resources {
    /// The CPU affinity of the process, in the order in which CPUs get shards.
    pub cores: Vec<usize>,
    /// Whether glommio can read the CPU topology, which it needs to pin an executor.
    pub has_topology: bool,
    /// The lowest limits of the process's cgroup and its ancestors, in CPUs and in bytes.
    pub cpu_quota: Option<f64>,
    pub memory_limit: Option<usize>,
    pub machine_memory: usize,
    /// The soft RLIMIT_MEMLOCK; `u64::MAX` is unlimited.
    pub memlock_bytes: u64,
    /// Whether io_uring's queues count against that limit.
    pub rings_are_charged: bool,
}

impl Resources {
    /// Read once, so that a reload derives the same shard count as the start.
    pub fn of_host() -> &'static Resources {
        static HOST: OnceLock<Resources> = OnceLock::new();
        HOST.get_or_init(|| {
            let groups = read("/proc/self/cgroup");
            let memory = |group: PathBuf| {
                ["memory.max", "memory.limit_in_bytes"].iter().find_map(|name| limit(&read(group.join(name))))
            };
            let cpu = |group: PathBuf| {
                quota(
                    &["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"]
                        .map(|name| read(group.join(name)))
                        .concat(),
                )
            };
            // The capability counts only in the initial user namespace, which maps all user ids.
            let is_exempt = capabilities(None)
                .is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
                && read("/proc/self/uid_map").contains(&u32::MAX.to_string());
            let allowed = allowed_cores();
            let ordered = topology::read_order(&allowed);
            Resources {
                has_topology: ordered.is_some(),
                cores: ordered.unwrap_or(allowed),
                cpu_quota: cgroups(&groups, "cpu").into_iter().filter_map(cpu).min_by(f64::total_cmp),
                memory_limit: cgroups(&groups, "memory").into_iter().filter_map(memory).min(),
                machine_memory: total(&read("/proc/meminfo")).unwrap_or(1 << 30),
                memlock_bytes: getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX),
                rings_are_charged: !is_exempt && charges_rings(&read("/proc/sys/kernel/osrelease")),
            }
        })
    }

    /// The default of `memory_bytes_max`: three quarters of the cgroup's limit, leaving the rest for socket
    /// buffers, receive buffers and the program. Without a limit, half of the machine's memory.
    pub(super) fn default_memory_bytes(&self) -> usize {
        share(self.memory_limit, self.machine_memory)
    }
}

/// The cores this process may run on (`Cpus_allowed_list`, proc(5)).
pub fn allowed_cores() -> Vec<usize> {
    let status = read("/proc/self/status");
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
    list.and_then(|list| parse_cores(list.trim()).ok()).unwrap_or_else(|| vec![0])
}

/// A missing file reads as empty.
fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn charges_rings(kernel_release: &str) -> bool {
    let mut numbers = kernel_release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| KERNELS_CHARGING_RINGS.contains(&version))
}

/// CPUs from a quota and a period. A quota of `max` or -1 is no limit.
fn quota(text: &str) -> Option<f64> {
    let mut micros = text.split_whitespace().map_while(|part| part.parse::<u64>().ok());
    Some(micros.next()? as f64 / micros.next()? as f64)
}

fn share(limit: Option<usize>, machine: usize) -> usize {
    match limit.filter(|&limit| limit < machine) {
        Some(limit) => limit / 4 * 3,
        None => machine / 2,
    }
}

/// The directories of a process's cgroup and its ancestors, from the text of `/proc/self/cgroup`
/// (cgroups(7)): `0::/path` in version 2, `4:memory:/path` in version 1.
fn cgroups(groups: &str, controller: &str) -> Vec<PathBuf> {
    let (mount, mut directories) = (Path::new("/sys/fs/cgroup"), Vec::new());
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let root = match fields.next() {
            Some("") => mount.to_owned(),
            Some(controllers) if controllers.split(',').any(|one| one == controller) => {
                mount.join(controller)
            }
            _ => continue,
        };
        let own = root.join(fields.next().unwrap_or_default().trim_start_matches('/'));
        // In a container the path may be the host's view, and the root is then the container's own group.
        directories
            .extend(own.ancestors().take_while(|folder| folder.starts_with(&root)).map(Path::to_owned));
    }
    directories
}

/// `max`, or a value too large to matter, means no limit.
fn limit(text: &str) -> Option<usize> {
    text.trim().parse().ok()
}

/// `MemTotal` of `/proc/meminfo`, in bytes.
fn total(meminfo: &str) -> Option<usize> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<usize>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_all_groups_above_are_looked_at() {
        let text = |groups| cgroups(groups, "memory");
        assert_eq!(
            text("0::/system.slice/ringbolt.service\n"),
            [
                "/sys/fs/cgroup/system.slice/ringbolt.service",
                "/sys/fs/cgroup/system.slice",
                "/sys/fs/cgroup",
].map(Path::new));
        assert_eq!(
            text("4:cpu,memory:/a\n3:cpuset:/b\n"),
            ["/sys/fs/cgroup/memory/a", "/sys/fs/cgroup/memory"].map(Path::new)
        );
        assert_eq!(text("0::/\n"), [Path::new("/sys/fs/cgroup")]);
        assert!(text("nonsense\n\n").is_empty());
    }

    #[test]
    fn a_limit_leaves_a_quarter_and_a_machine_half() {
        assert_eq!((limit("max\n"), limit("419430400\n")), (None, Some(400 << 20)));
        assert_eq!(total("MemFree: 1 kB\nMemTotal:       2048 kB\n"), Some(2 << 20));
        assert_eq!(total("MemTotal: many kB"), None);
        assert_eq!(share(Some(400 << 20), 8 << 30), 300 << 20);
        // Version 1 reports 2^63 minus a page if there is no limit.
        assert_eq!(share(Some(9_223_372_036_854_771_712), 8 << 30), 4 << 30);
        assert_eq!(share(None, 8 << 30), 4 << 30);
        assert!(Resources::of_host().default_memory_bytes() > 1 << 20);
    }

    #[test]
    fn cpu_quotas_and_kernel_releases_are_read_as_the_kernel_writes_them() {
        let quotas = ["150000 100000\n", "200000\n100000\n", "max 100000\n", "-1\n100000\n", ""];
        assert_eq!(quotas.map(quota), [Some(1.5), Some(2.0), None, None, None]);
        assert!(["6.14.0-27-generic\n", "7.2"].into_iter().all(charges_rings));
        assert!(!["6.13.9", "7.3.0", "6", "", "x.y"].into_iter().any(charges_rings));
    }
}
