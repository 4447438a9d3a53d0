//! The order in which CPUs get shards, from glommio's view of the machine.

use glommio::{CpuLocation, CpuSet};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The allowed CPUs in the order of their use, or `None` if sysfs does not describe the machine.
pub(super) fn read_order(allowed: &[usize]) -> Option<Vec<usize>> {
    CpuSet::online().ok().map(|online| order(allowed, &online))
}

/// One CPU of each physical core comes before any sibling thread. Among those, one NUMA node is filled before
/// the next, because a message between nodes costs more. The node with the most allowed cores is the first.
/// CPUs that sysfs does not list come last.
fn order(allowed: &[usize], online: &CpuSet) -> Vec<usize> {
    let (mut threads_seen, mut cores_of_node) = (BTreeMap::new(), BTreeMap::new());
    let mut rank = |location: &CpuLocation| {
        // Packages that share a NUMA node repeat the numbers of their cores.
        let seen = threads_seen.entry((location.package, location.core)).or_insert(0);
        *seen += 1;
        *cores_of_node.entry(location.numa_node).or_insert(0) += usize::from(*seen == 1);
        (*seen, location.numa_node)
    };
    let mut ranked = Vec::new();
    for &cpu in allowed {
        let location = online.iter().find(|location| location.cpu == cpu);
        ranked.push((location.map_or((usize::MAX, 0), &mut rank), cpu));
    }
    ranked.sort_by_key(|&((thread, node), cpu)| (thread, Reverse(cores_of_node.get(&node)), node, cpu));
    ranked.into_iter().map(|(_, cpu)| cpu).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// From the package and the core of each CPU.
    fn machine(cpus: &[(usize, usize)]) -> CpuSet {
        let locate =
            |(cpu, &(package, core))| CpuLocation { cpu, core, package, numa_node: 0, cache_domain: 0 };
        cpus.iter().enumerate().map(locate).collect()
    }

    #[test]
    fn each_physical_core_comes_before_any_sibling_thread() {
        for (name, cpus, expected) in [
            ("no siblings", [(0, 0), (0, 1), (0, 2), (0, 3)], [0, 1, 2, 3]),
            ("adjacent siblings", [(0, 0), (0, 0), (0, 1), (0, 1)], [0, 2, 1, 3]),
            ("siblings in the upper half", [(0, 0), (0, 1), (0, 0), (0, 1)], [0, 1, 2, 3]),
            ("large and small cores", [(0, 0), (0, 0), (0, 1), (0, 2)], [0, 2, 3, 1]),
            ("two packages", [(0, 0), (0, 0), (1, 0), (1, 0)], [0, 2, 1, 3]),
        ] {
            assert_eq!(order(&[0, 1, 2, 3], &machine(&cpus)), expected, "{name}");
        }
    }

    #[test]
    fn few_shards_stay_on_one_node_where_cpu_numbers_alternate() {
        let locate = |cpu: usize| CpuLocation {
            cpu,
            core: cpu % 6 / 2,
            package: cpu % 2,
            numa_node: cpu % 2,
            cache_domain: 0,
        };
        let online: CpuSet = (0..12).map(locate).collect();
        assert_eq!(order(&Vec::from_iter(0..12), &online), [0, 2, 4, 1, 3, 5, 6, 8, 10, 7, 9, 11]);
        assert_eq!(order(&[0, 1, 3, 5, 6], &online), [1, 3, 5, 0, 6], "node 1 has more allowed cores");
    }

    #[test]
    fn exactly_the_cpus_of_the_affinity_mask_are_ordered() {
        let online = machine(&[(0, 0), (0, 0), (0, 1), (0, 1)]);
        assert_eq!(order(&[0, 1, 3], &online), [0, 3, 1]);
        assert_eq!(order(&[0, 1, 9], &online), [0, 1, 9]);
    }
}
