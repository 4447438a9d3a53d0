//! Keeps each shard's memory on the NUMA node of its core. A host with one node needs none of this.

use crate::config::{Resources, parse_cores};
use ringbolt_ring::NodeHeap;
use std::ops::Range;
use std::sync::{LazyLock, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use std::{fs, io};

const NODES_DIRECTORY: &str = "/sys/devices/system/node";
/// To count pages the kernel walks the page tables, which takes milliseconds per GiB.
const COUNT_EVERY: Duration = Duration::from_secs(30);

/// A NUMA node on which the process may run.
#[derive(Debug)]
pub struct Node {
    pub number: usize,
    /// Those of its cores that the process may use.
    pub cores: Vec<usize>,
    heap: Option<NodeHeap>,
    /// The host has other nodes.
    needs_heap: bool,
    /// The addresses of its shards' receive buffers.
    buffers: Mutex<Vec<Range<usize>>>,
}

static SHARD_CORES: OnceLock<Vec<usize>> = OnceLock::new();

/// Names the shards' cores before the first use of a node. Isolated cores are outside the affinity of the
/// process, and their nodes need heaps too.
pub fn include(cores: &[usize]) {
    SHARD_CORES.get_or_init(|| cores.to_vec());
}

static NODES: LazyLock<Vec<Node>> = LazyLock::new(|| {
    let online = read_list("online");
    let allowed = &Resources::of_host().cores;
    let of_shards = SHARD_CORES.get_or_init(Vec::new);
    let node = |&number: &usize| {
        let mut cores = read_list(&format!("node{number}/cpulist"));
        cores.retain(|core| allowed.contains(core) || of_shards.contains(core));
        let needs_heap = online.len() > 1;
        let heap = (needs_heap && !cores.is_empty()).then(|| create_heap(number)).flatten();
        (!cores.is_empty()).then_some(Node { number, cores, heap, needs_heap, buffers: Mutex::default() })
    };
    let nodes: Vec<Node> = online.iter().filter_map(node).collect();
    if nodes.is_empty() {
        vec![Node {
            number: 0,
            cores: allowed.clone(),
            heap: None,
            needs_heap: false,
            buffers: Mutex::default(),
        }]
    } else {
        nodes
    }
});

/// Reads a list such as `0-3,8`. A missing file is an empty list.
fn read_list(name: &str) -> Vec<usize> {
    let text = fs::read_to_string(format!("{NODES_DIRECTORY}/{name}")).unwrap_or_default();
    parse_cores(text.trim()).unwrap_or_default()
}

fn create_heap(node: usize) -> Option<NodeHeap> {
    let warn = |error: &io::Error| {
        tracing::warn!("cannot reserve a heap for NUMA node {node} ({error}): shards may use remote memory");
    };
    NodeHeap::new(node, Resources::of_host().machine_memory).inspect_err(warn).ok()
}

impl Node {
    pub fn of_core(core: usize) -> &'static Node {
        NODES.iter().find(|node| node.cores.contains(&core)).unwrap_or(&NODES[0])
    }

    /// All its CPUs, including those that the process may not use.
    pub fn cpus(&self) -> Vec<usize> {
        read_list(&format!("node{}/cpulist", self.number))
    }

    /// Makes the calling thread allocate on this node.
    pub fn enter(&self) {
        self.heap.iter().for_each(NodeHeap::enter);
    }

    /// Makes [`remote_bytes`] count the receive buffers of one of its shards.
    pub fn add_buffers(&self, addresses: Range<usize>) {
        self.buffers.lock().unwrap_or_else(PoisonError::into_inner).push(addresses);
        // A scrape during the start must not hide them for the next 30 seconds.
        *LAST_COUNT.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Runs `work` on this node, for a thread that otherwise may use all cores.
    pub fn visit<T>(&self, work: impl FnOnce() -> T) -> T {
        let Some(heap) = &self.heap else { return work() };
        // Where the kernel refused the heap's policy, a page is placed by the thread that touches it first.
        let _refused = super::affinity::set(&self.cores);
        heap.enter();
        let result = work();
        NodeHeap::leave();
        let _refused = super::affinity::set(&Resources::of_host().cores);
        result
    }
}

/// For each node, 1 if its shards have had to use the common heap, whose remote pages are not counted.
pub fn heap_failures() -> Vec<(usize, u64)> {
    let has_failed = |node: &Node| node.heap.as_ref().map_or(node.needs_heap, NodeHeap::has_overflowed);
    NODES.iter().map(|node| (node.number, has_failed(node).into())).collect()
}

type Count = (Instant, Vec<(usize, u64)>);
static LAST_COUNT: Mutex<Option<Count>> = Mutex::new(None);

/// For each node, the resident bytes of its heap and its receive buffers that are on other nodes. The figures
/// may be 30 seconds old.
pub fn remote_bytes() -> Vec<(usize, u64)> {
    let mut last = LAST_COUNT.lock().unwrap_or_else(PoisonError::into_inner);
    last.take_if(|(at, _)| at.elapsed() >= COUNT_EVERY);
    let count = || {
        let is_numa = NODES.iter().any(|node| node.needs_heap);
        let maps = is_numa.then(|| fs::read("/proc/self/numa_maps").ok()).flatten().unwrap_or_default();
        let maps = String::from_utf8_lossy(&maps);
        let remote = |node: &Node| {
            let mut ranges = node.buffers.lock().unwrap_or_else(PoisonError::into_inner).clone();
            ranges.extend(node.heap.iter().map(NodeHeap::addresses));
            bytes_elsewhere(&maps, &ranges, node.number)
        };
        (Instant::now(), NODES.iter().map(|node| (node.number, remote(node))).collect())
    };
    last.get_or_insert_with(count).1.clone()
}

/// Sums the pages of the mappings in `ranges` that are not on `node`, from the text of numa_maps(5).
fn bytes_elsewhere(maps: &str, ranges: &[Range<usize>], node: usize) -> u64 {
    let of_mapping = |line: &str| {
        let (start, fields) = line.split_once(' ')?;
        let start = usize::from_str_radix(start, 16).ok()?;
        ranges.iter().find(|range| range.contains(&start))?;
        let fields = || fields.split(' ').filter_map(|field| field.split_once('='));
        let page_kibibytes: u64 = fields().find(|&(name, _)| name == "kernelpagesize_kB")?.1.parse().ok()?;
        let remote_pages = |(name, pages): (&str, &str)| {
            name.strip_prefix('N')?.parse().ok().filter(|&number: &usize| number != node)?;
            pages.parse::<u64>().ok()
        };
        Some(fields().filter_map(remote_pages).sum::<u64>() * page_kibibytes * 1024)
    };
    maps.lines().filter_map(of_mapping).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_pages_of_the_heap_on_other_nodes_are_remote() {
        let maps = "1000 default anon=9 dirty=9 N0=9 kernelpagesize_kB=4\n\
                    2000 prefer:1 anon=17 dirty=17 N0=3 N1=10 N2=4 kernelpagesize_kB=4\n\
                    3000 prefer:1\n\
                    4000 prefer:1 huge anon=1 N0=1 kernelpagesize_kB=2048\n\
                    5000 default file=/N0=5 mapped=2 N0=2 kernelpagesize_kB=4\n";
        assert_eq!(bytes_elsewhere(maps, &[0x2000..0x3000, 0x4000..0x5000], 1), (7 * 4 + 2048) << 10);
        assert_eq!(bytes_elsewhere(maps, &[0x1000..0x2000, 0x5000..0x6000], 0), 0);
    }

    #[test]
    fn every_allowed_core_is_on_its_node() {
        for core in &Resources::of_host().cores {
            assert!(Node::of_core(*core).cores.contains(core));
        }
    }
}
