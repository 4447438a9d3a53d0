//! Transparent huge pages. Zeroing one stalls a shard for up to 5 ms on a virtual machine, and each takes
//! 2 MiB for a byte that is touched. Only the receive buffers get them, since those are prefaulted in full.

use super::affinity;
use crate::config::Resources;
use ringbolt_ring::Region;
use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};
use std::io;
use std::sync::LazyLock;

/// The setting inherited from the parent process.
static WERE_DISABLED: LazyLock<bool> =
    LazyLock::new(|| transparent_huge_pages_are_disabled().unwrap_or(false));

/// Disables transparent huge pages for the process.
pub fn disable() {
    LazyLock::force(&WERE_DISABLED);
    let _refused = disable_transparent_huge_pages(true);
}

/// Restores the inherited setting. A server that this process starts would otherwise inherit [`disable`].
pub fn restore() {
    let _refused = disable_transparent_huge_pages(*WERE_DISABLED);
}

/// Maps the receive buffers of the shards on `cores`, each from its own core and so on its own NUMA node.
///
/// Call this before other threads start their work. The kernel allows huge pages only for a whole process,
/// so whatever they touch meanwhile would get huge pages too.
pub fn map_receive_buffers(cores: &[usize], bytes: usize, tries_reserved: bool) -> io::Result<Vec<Region>> {
    let map = |&core: &usize| {
        let _reported_by_the_shard = affinity::set(&[core]);
        Region::new(bytes, tries_reserved)
    };
    let inherited = &Resources::of_host().cores;
    restore();
    let regions = cores.iter().map(map).collect();
    disable();
    let _refused = affinity::set(inherited);
    regions
}
