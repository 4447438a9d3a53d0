//! A memory cgroup for a server under test, in version 1 or 2 of the interface.

use std::fs;
use std::path::{Path, PathBuf};

const MOUNT: &str = "/sys/fs/cgroup";

/// Removed when dropped, so drop its processes first.
pub struct Cgroup(PathBuf);

impl Cgroup {
    pub fn create(bytes: u64) -> Result<Cgroup, String> {
        let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        let (parent, limits) = match groups.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (
                nearest(&format!("{MOUNT}/memory{own}"), |group| group.join("memory.stat").exists()),
                [("memory.limit_in_bytes", bytes), ("memory.memsw.limit_in_bytes", bytes)],
            ),
            // Version 2 limits only the children of groups that have no processes themselves.
            None => {
                let own = groups.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
                let delegates = |group: &Path| {
                    fs::read_to_string(group.join("cgroup.subtree_control"))
                        .is_ok_and(|on| on.contains("memory"))
                };
                (
                    nearest(&format!("{MOUNT}{own}"), delegates),
                    [("memory.max", bytes), ("memory.swap.max", 0)],
                )
            }
        };
        let parent = parent.ok_or("no cgroup of this process has the memory controller enabled")?;
        let path = parent.join(format!("ringbolt-{}", std::process::id()));
        fs::create_dir(&path)
            .map_err(|error| format!("cannot create the cgroup {} ({error}): run as root", path.display()))?;
        let group = Cgroup(path);
        let [memory, _absent_without_swap] =
            limits.map(|(name, value)| fs::write(group.0.join(name), value.to_string()));
        memory.map_err(|error| format!("cannot limit {}: {error}", group.0.display()))?;
        Ok(group)
    }

    /// The words that start a command inside the group, and append its errors to `log`.
    pub fn wrapper(&self, log: &Path) -> Vec<String> {
        let script = r#"exec 2>>"$1" && shift && echo $$ >"$0/cgroup.procs" && exec "$@""#;
        ["sh", "-c", script, &self.0.to_string_lossy(), &log.to_string_lossy()].map(str::to_owned).into()
    }

    pub fn oom_kills(&self) -> u64 {
        let texts = ["memory.oom_control", "memory.events"].map(|name| fs::read_to_string(self.0.join(name)));
        let mut lines = texts.iter().flatten().flat_map(|text| text.lines());
        lines.find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).unwrap_or(0)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _may_be_in_use = fs::remove_dir(&self.0);
    }
}

fn nearest(group: &str, fits: impl Fn(&Path) -> bool) -> Option<PathBuf> {
    Path::new(group).ancestors().find(|group| fits(group)).map(Path::to_owned)
}
