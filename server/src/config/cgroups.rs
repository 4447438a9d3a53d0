//! The limits that control groups put on this process (cgroups(7)).
//!
//! A limit can stand on any ancestor, and version 1 has other files than version 2. Every function looks at
//! all of them and returns the lowest, and a file that is missing is no limit.

use std::path::{Path, PathBuf};

/// The text of `/proc/self/cgroup`.
pub(super) struct Cgroups(String);

impl Cgroups {
    pub fn of_process() -> Cgroups {
        Cgroups(read("/proc/self/cgroup"))
    }

    /// In CPUs.
    pub fn cpu_quota(&self) -> Option<f64> {
        let files = ["cpu.max", "cpu.cfs_quota_us", "cpu.cfs_period_us"];
        let of_group = |group: PathBuf| quota(&files.map(|name| read(group.join(name))).concat());
        self.directories("cpu").into_iter().filter_map(of_group).min_by(f64::total_cmp)
    }

    /// Above `memory.high` the kernel does not kill a process, but slows it until it is of no use.
    pub fn memory_bytes(&self) -> Option<usize> {
        // Version 1 also reports the limits of ancestors that a container does not see.
        let inherited = |group: PathBuf| {
            let statistics = read(group.join("memory.stat"));
            statistics.lines().find_map(|line| limit(line.strip_prefix("hierarchical_memory_limit ")?))
        };
        let own = self.lowest("memory", &["memory.max", "memory.high", "memory.limit_in_bytes"]);
        self.directories("memory").into_iter().filter_map(inherited).chain(own).min()
    }

    /// The limit on reserved huge pages of 2 MiB.
    pub fn huge_page_bytes(&self) -> Option<usize> {
        let files = ["hugetlb.2MB.max", "hugetlb.2MB.rsvd.max", "hugetlb.2MB.limit_in_bytes"];
        self.lowest("hugetlb", &files)
    }

    fn lowest(&self, controller: &str, files: &[&str]) -> Option<usize> {
        let of_group = |group: PathBuf| files.iter().filter_map(move |name| limit(&read(group.join(name))));
        self.directories(controller).into_iter().flat_map(of_group).min()
    }

    /// The directories of the process's cgroup and its ancestors. A line is `0::/path` in version 2, and
    /// `4:memory:/path` in version 1.
    fn directories(&self, controller: &str) -> Vec<PathBuf> {
        let (mount, mut directories) = (Path::new("/sys/fs/cgroup"), Vec::new());
        for line in self.0.lines() {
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
}

/// A missing file reads as empty.
pub(super) fn read(path: impl AsRef<Path>) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

/// CPUs from a quota and a period. A quota of `max` or -1 is no limit.
fn quota(text: &str) -> Option<f64> {
    let mut micros = text.split_whitespace().map_while(|part| part.parse::<u64>().ok());
    Some(micros.next()? as f64 / micros.next()? as f64)
}

/// `max`, or a value too large to matter, means no limit.
fn limit(text: &str) -> Option<usize> {
    text.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_of_all_groups_above_are_looked_at() {
        let text = |groups: &str| Cgroups(groups.to_owned()).directories("memory");
        assert_eq!(
            text("0::/system.slice/ringbolt.service\n"),
            ["/sys/fs/cgroup/system.slice/ringbolt.service", "/sys/fs/cgroup/system.slice", "/sys/fs/cgroup"]
                .map(Path::new)
        );
        assert_eq!(
            text("4:cpu,memory:/a\n3:cpuset:/b\n"),
            ["/sys/fs/cgroup/memory/a", "/sys/fs/cgroup/memory"].map(Path::new)
        );
        assert_eq!(text("0::/\n"), [Path::new("/sys/fs/cgroup")]);
        assert!(text("nonsense\n\n").is_empty());
    }

    #[test]
    fn limits_are_read_as_the_kernel_writes_them() {
        assert_eq!((limit("max\n"), limit("419430400\n")), (None, Some(400 << 20)));
        let quotas = ["150000 100000\n", "200000\n100000\n", "max 100000\n", "-1\n100000\n", ""];
        assert_eq!(quotas.map(quota), [Some(1.5), Some(2.0), None, None, None]);
    }
}
