//! The CPUs and memory that the host gives this process. Defaults are derived from them.

use super::cgroups::{Cgroups, read};
use super::cores::parse_cores;
use super::topology;
use rustix::process::{Resource, getpid, getrlimit};
use rustix::thread::{CapabilitySet, CpuSet, capabilities, sched_getaffinity};
use std::ops::RangeInclusive;
use std::sync::OnceLock;

/// These kernels count io_uring's queues against RLIMIT_MEMLOCK.
const KERNELS_CHARGING_RINGS: RangeInclusive<(u32, u32)> = (6, 14)..=(7, 2);

#[derive(Clone, Debug)]
pub struct Resources {
    /// The CPU affinity of the process, in the order in which CPUs get shards.
    pub cores: Vec<usize>,
    /// Whether glommio can read the CPU topology, which it needs to pin an executor.
    pub has_topology: bool,
    /// The lowest quota of the process's cgroup and its ancestors, in CPUs.
    pub cpu_quota: Option<f64>,
    /// The lowest limit of those cgroups, in bytes, or half of a limit on address space, which also counts
    /// stacks and what the allocator has reserved.
    pub memory_limit: Option<usize>,
    /// The memory of the NUMA nodes from which the process may allocate.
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
            let groups = Cgroups::of_process();
            // The capability counts only in the initial user namespace, which maps all user ids.
            let is_exempt = capabilities(None)
                .is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
                && read("/proc/self/uid_map").contains(&u32::MAX.to_string());
            let allowed = allowed_cores();
            let ordered = topology::read_order(&allowed);
            Resources {
                has_topology: ordered.is_some(),
                cores: ordered.unwrap_or(allowed),
                cpu_quota: groups.cpu_quota(),
                memory_limit: address_limit()
                    .map(|bytes| bytes / 2)
                    .into_iter()
                    .chain(groups.memory_bytes())
                    .min(),
                machine_memory: machine_memory(),
                memlock_bytes: getrlimit(Resource::Memlock).current.unwrap_or(u64::MAX),
                rings_are_charged: !is_exempt && charges_rings(&read("/proc/sys/kernel/osrelease")),
            }
        })
    }

    /// The most memory that the process can have, in bytes.
    pub(crate) fn usable_memory(&self) -> usize {
        self.memory_limit.unwrap_or(usize::MAX).min(self.machine_memory)
    }

    /// How much of the buffers of shards on `cores` would be in reserved huge pages, which no memory limit
    /// counts. A shard takes those of its own node, and only if they hold all its `bytes`.
    pub(crate) fn bytes_in_huge_pages(cores: &[usize], bytes: usize) -> usize {
        let of_node = |node: usize| {
            let file = |name| read(format!("/sys/devices/system/node/node{node}/{name}"));
            let free: usize = file("hugepages/hugepages-2048kB/free_hugepages").trim().parse().unwrap_or(0);
            let cpus = list(&file("cpulist")).unwrap_or_default();
            let shards = cores.iter().filter(|core| cpus.contains(core)).count();
            shards.min(free / bytes.div_ceil(2 << 20)) * bytes
        };
        let nodes = list(&read("/sys/devices/system/node/online")).unwrap_or_default();
        let allowed = Cgroups::of_process().huge_page_bytes().unwrap_or(usize::MAX);
        nodes.into_iter().map(of_node).sum::<usize>().min(allowed / bytes * bytes)
    }

    /// The default of `memory_bytes_max`: three quarters of the limit, leaving the rest for socket
    /// buffers, receive buffers and the program. Without a limit, half of the machine's memory.
    pub(super) fn default_memory_bytes(&self) -> usize {
        share(self.memory_limit, self.machine_memory)
    }
}

/// The cores this process may run on: the online CPUs in the affinity of its main thread.
pub fn allowed_cores() -> Vec<usize> {
    match sched_getaffinity(Some(getpid())) {
        Ok(set) => (0..CpuSet::MAX_CPU).filter(|&core| set.is_set(core)).collect(),
        // A sandbox forbids the call, or the kernel's mask is longer than the set. The list in proc(5) also
        // has CPUs that are offline or could be plugged in.
        Err(_) => {
            let online = list(&read("/sys/devices/system/cpu/online"));
            let mut cores = status_list("Cpus_allowed_list:").or(online.clone()).unwrap_or_else(|| vec![0]);
            cores.retain(|core| online.as_ref().is_none_or(|online| online.contains(core)));
            cores
        }
    }
}

/// The lower of RLIMIT_AS and RLIMIT_DATA, in bytes. This allocates nothing.
pub(crate) fn address_limit() -> Option<usize> {
    let bytes = |resource| getrlimit(resource).current?.try_into().ok();
    [Resource::As, Resource::Data].into_iter().filter_map(bytes).min()
}

/// The address space that the process has mapped.
pub(crate) fn mapped_bytes() -> usize {
    size_of_field(&read("/proc/self/status"), "VmSize:").unwrap_or(0)
}

/// A cpuset or `numactl --membind` can keep the process from the memory of other NUMA nodes.
fn machine_memory() -> usize {
    let all = total(&read("/proc/meminfo")).unwrap_or(1 << 30);
    let allowed = status_list("Mems_allowed_list:").unwrap_or_default();
    // With one node, the kernel need not walk the page tables for this file.
    let bound = (allowed.len() > 1).then(|| bound_nodes(&read("/proc/self/numa_maps"))).flatten();
    let of_node = |node: &usize| total(&read(format!("/sys/devices/system/node/node{node}/meminfo")));
    let of_nodes = bound.unwrap_or(allowed).iter().map(of_node).sum::<Option<usize>>();
    of_nodes.filter(|&bytes| bytes > 0).map_or(all, |bytes| bytes.min(all))
}

/// The nodes of a policy such as `bind:0-1` or `bind=static:1`, from the text of numa_maps(5).
fn bound_nodes(maps: &str) -> Option<Vec<usize>> {
    let policy = maps.split_whitespace().nth(1)?;
    list(policy.strip_prefix("bind")?.split_once(':')?.1)
}

fn status_list(field: &str) -> Option<Vec<usize>> {
    list(read("/proc/self/status").lines().find_map(|line| line.strip_prefix(field))?)
}

fn list(text: &str) -> Option<Vec<usize>> {
    parse_cores(text.trim()).ok()
}

fn charges_rings(kernel_release: &str) -> bool {
    let mut numbers = kernel_release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok());
    numbers.next().zip(numbers.next()).is_some_and(|version| KERNELS_CHARGING_RINGS.contains(&version))
}

fn share(limit: Option<usize>, machine: usize) -> usize {
    match limit.filter(|&limit| limit < machine) {
        Some(limit) => limit / 4 * 3,
        None => machine / 2,
    }
}

/// `MemTotal` of the machine's or a node's `meminfo`, in bytes.
fn total(meminfo: &str) -> Option<usize> {
    size_of_field(meminfo, "MemTotal:")
}

fn size_of_field(text: &str, field: &str) -> Option<usize> {
    let (_, size) = text.lines().find_map(|line| line.split_once(field))?;
    size.trim().strip_suffix("kB")?.trim().parse::<usize>().ok()?.checked_mul(1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_binding_policy_keeps_the_process_from_other_nodes() {
        let nodes = |policy| bound_nodes(&format!("5600 {policy} file=/bin/x N0=1\n5700 default\n"));
        assert_eq!(["bind:1", "bind=static:0-1"].map(nodes), [Some(vec![1]), Some(vec![0, 1])]);
        assert_eq!(["default", "prefer:1", "interleave:0-1"].map(nodes), [None, None, None]);
    }

    #[test]
    fn a_limit_leaves_a_quarter_and_a_machine_half() {
        assert_eq!(total("Node 1 MemTotal:  1024 kB\n"), Some(1 << 20));
        assert_eq!(total("MemFree: 1 kB\nMemTotal:       2048 kB\n"), Some(2 << 20));
        assert_eq!(total("MemTotal: many kB"), None);
        assert_eq!(share(Some(400 << 20), 8 << 30), 300 << 20);
        // Version 1 reports 2^63 minus a page if there is no limit.
        assert_eq!(share(Some(9_223_372_036_854_771_712), 8 << 30), 4 << 30);
        assert_eq!(share(None, 8 << 30), 4 << 30);
        assert!(Resources::of_host().default_memory_bytes() > 1 << 20);
    }

    #[test]
    fn kernel_releases_are_read_as_the_kernel_writes_them() {
        assert!(["6.14.0-27-generic\n", "7.2"].into_iter().all(charges_rings));
        assert!(!["6.13.9", "7.3.0", "6", "", "x.y"].into_iter().any(charges_rings));
    }
}
