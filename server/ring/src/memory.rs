//! Anonymous, page-aligned memory for I/O buffers, in huge pages if the host has them. The calling thread
//! prefaults the memory, which places it on that thread's NUMA node (first touch).
//!
//! A successful mapping of reserved huge pages promises little. The pages may come from another node, and a
//! cgroup may refuse them at the first access, which raises SIGBUS. A region takes them only if its own node
//! has enough and the kernel has really provided them.
#![allow(unsafe_code)]

use std::ptr::{self, NonNull};
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

const HUGE_PAGE_BYTES: usize = 2 << 20;
/// The smallest page size of any supported machine.
const PAGE_BYTES: usize = 4096;

/// The kind of pages that back a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegionBacking {
    /// Reserved pages of 2 MiB, as in `vm.nr_hugepages`.
    HugePages,
    /// Ordinary pages. A region of 1 MiB or more requests transparent huge pages (`MADV_HUGEPAGE`).
    Pages,
}

/// A memory mapping that is unmapped when this value is dropped.
#[derive(Debug)]
pub struct Region {
    start: NonNull<u8>,
    bytes: usize,
    mapping: Mapping,
    backing: RegionBacking,
    locked: bool,
}

// SAFETY: the mapping is private to this value and tied to no thread.
unsafe impl Send for Region {}
// SAFETY: a shared reference exposes only the address. Ownership of the buffers in the region controls access
// to its bytes.
unsafe impl Sync for Region {}

impl Region {
    /// Maps and prefaults at least `bytes`. If huge pages are unavailable, it uses ordinary pages.
    ///
    /// Call it on the pinned thread that will use the memory: the first touch decides the NUMA node.
    pub fn new(bytes: usize, huge_pages: bool) -> io::Result<Region> {
        assert!(bytes > 0, "an empty region has no use");
        let large_enough = bytes * 2 >= HUGE_PAGE_BYTES;
        let huge_bytes = bytes.next_multiple_of(HUGE_PAGE_BYTES);
        let huge = (huge_pages && large_enough).then(|| map_local_huge_pages(huge_bytes)).flatten();
        let (start, mapped, mapping, backing) = match huge {
            Some(mapping) => (mapping.start, huge_bytes, mapping, RegionBacking::HugePages),
            None => {
                let mapped = bytes.next_multiple_of(PAGE_BYTES);
                let (start, mapping) = map_apart(mapped)?;
                if large_enough {
                    // SAFETY: the advice applies to the new mapping. A failure has no effect.
                    unsafe { libc::madvise(start.as_ptr().cast(), mapped, libc::MADV_HUGEPAGE) };
                }
                (start, mapped, mapping, RegionBacking::Pages)
            }
        };
        // SAFETY: the advice applies to the new mapping. It keeps received data, which includes passwords,
        // out of core dumps.
        unsafe { libc::madvise(start.as_ptr().cast(), mapped, libc::MADV_DONTDUMP) };
        for page in (0..mapped).step_by(PAGE_BYTES) {
            // SAFETY: the address is inside the mapping, which nothing else refers to yet.
            unsafe { start.as_ptr().add(page).write_volatile(0) };
        }
        // SAFETY: the range is the new mapping. RLIMIT_MEMLOCK may make the call fail, which `locked`
        // reports.
        let locked = unsafe { libc::mlock(start.as_ptr().cast(), mapped) } == 0;
        Ok(Region { start, bytes: mapped, mapping, backing, locked })
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn backing(&self) -> RegionBacking {
        self.backing
    }

    /// Whether the region is locked in memory, and so cannot be swapped out.
    pub fn locked(&self) -> bool {
        self.locked
    }

    /// Keeps the memory mapped until the process exits.
    pub(crate) fn leak(&mut self) {
        self.mapping.bytes = 0;
    }

    pub(crate) fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }
}

/// An address range that is unmapped when this value is dropped.
#[derive(Debug)]
struct Mapping {
    start: NonNull<u8>,
    bytes: usize,
}

impl Mapping {
    fn new(bytes: usize, protection: i32, extra_flags: i32) -> io::Result<Mapping> {
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | extra_flags;
        // SAFETY: an anonymous mapping at an address the kernel chooses.
        let start = unsafe { libc::mmap(ptr::null_mut(), bytes, protection, flags, -1, 0) };
        let start = NonNull::new(start.cast::<u8>()).filter(|_| start != libc::MAP_FAILED);
        start.map(|start| Mapping { start, bytes }).ok_or_else(io::Error::last_os_error)
    }

    fn is_resident(&self) -> bool {
        // With larger pages the kernel writes fewer entries.
        let mut pages = vec![1u8; self.bytes / PAGE_BYTES];
        // SAFETY: the vector has an entry for each page of the mapping.
        let result = unsafe { libc::mincore(self.start.as_ptr().cast(), self.bytes, pages.as_mut_ptr()) };
        result == 0 && pages.iter().all(|page| page & 1 == 1)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        if self.bytes > 0 {
            // SAFETY: this is exactly the mapping that `new` created.
            unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
        }
    }
}

/// Maps ordinary pages behind an inaccessible gap, and returns their start. The gap keeps the kernel from
/// merging the regions of different nodes, and aligns the start for transparent huge pages.
fn map_apart(bytes: usize) -> io::Result<(NonNull<u8>, Mapping)> {
    let mapping = Mapping::new(HUGE_PAGE_BYTES + bytes, libc::PROT_NONE, 0)?;
    let gap = HUGE_PAGE_BYTES - mapping.start.addr().get() % HUGE_PAGE_BYTES;
    // SAFETY: the gap is at most one huge page, so the range is inside the new mapping.
    unsafe {
        let start = mapping.start.add(gap);
        match libc::mprotect(start.as_ptr().cast(), bytes, libc::PROT_READ | libc::PROT_WRITE) {
            0 => Ok((start, mapping)),
            _ => Err(io::Error::last_os_error()),
        }
    }
}

fn map_local_huge_pages(bytes: usize) -> Option<Mapping> {
    // Two threads must not count on the same free pages.
    static TAKING: Mutex<()> = Mutex::new(());
    let _alone = TAKING.lock().unwrap_or_else(PoisonError::into_inner);
    if free_local_huge_pages().is_some_and(|pages| pages < bytes / HUGE_PAGE_BYTES) {
        return None;
    }
    // Without the size, a host whose default is 1 GiB would spend such a page on each region.
    let flags = libc::MAP_HUGETLB | libc::MAP_HUGE_2MB | libc::MAP_POPULATE;
    Mapping::new(bytes, libc::PROT_READ | libc::PROT_WRITE, flags).ok().filter(Mapping::is_resident)
}

/// The free huge pages on the calling thread's NUMA node. Sysfs tells them also in a container, which often
/// forbids the system calls for memory policies.
fn free_local_huge_pages() -> Option<usize> {
    let mut node = 0u32;
    // SAFETY: the call writes one integer.
    unsafe { libc::syscall(libc::SYS_getcpu, 0usize, &raw mut node, 0usize) };
    let path = format!("/sys/devices/system/node/node{node}/hugepages/hugepages-2048kB/free_hugepages");
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_region_is_page_aligned_and_at_least_as_large_as_asked() {
        for bytes in [1, 4096, 4097, 3 << 20] {
            let region = Region::new(bytes, false).expect("anonymous memory");
            assert!(region.bytes() >= bytes);
            assert_eq!(region.start() as usize % PAGE_BYTES, 0);
            assert_eq!(region.backing(), RegionBacking::Pages);
        }
    }

    /// The NUMA nodes that hold pages of the mapping at `start`, from the N0=… fields of numa_maps(5).
    /// Returns `None` if the kernel has no such file.
    fn nodes_of(start: usize) -> Option<Vec<u32>> {
        let maps = std::fs::read_to_string("/proc/self/numa_maps").ok()?;
        let line = maps.lines().find(|line| {
            let address = line.split(' ').next().and_then(|text| usize::from_str_radix(text, 16).ok());
            address == Some(start)
        })?;
        let field = |word: &str| word.strip_prefix('N')?.split_once('=')?.0.parse().ok();
        Some(line.split(' ').filter_map(field).collect())
    }

    /// The NUMA node of a core, from sysfs.
    fn node_of(core: usize) -> Option<u32> {
        let folder = std::fs::read_dir(format!("/sys/devices/system/cpu/cpu{core}")).ok()?;
        let names = folder.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
        names.filter_map(|name| name.strip_prefix("node")?.parse().ok()).next()
    }

    #[test]
    fn a_region_lies_on_the_node_of_the_core_that_made_it() {
        let cores = core_affinity::get_core_ids().unwrap_or_default();
        for core in [cores.first(), cores.last()].into_iter().flatten().copied() {
            let made = std::thread::spawn(move || {
                assert!(core_affinity::set_for_current(core));
                Region::new(8 << 20, false).expect("anonymous memory")
            });
            let region = made.join().expect("it is made");
            // A host without these files has no NUMA placement to check.
            if let (Some(node), Some(nodes)) = (node_of(core.id), nodes_of(region.start() as usize)) {
                assert_eq!(nodes, [node], "core {}", core.id);
            }
        }
    }

    #[test]
    fn huge_pages_fall_back_to_ordinary_ones() {
        let region = Region::new(3 << 20, true).expect("fallback");
        assert!(region.bytes() >= 3 << 20);
    }
}
