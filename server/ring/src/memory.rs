//! Anonymous, page-aligned memory for I/O buffers, in huge pages if the host has them. The calling thread
//! prefaults the memory, which places it on that thread's NUMA node (first touch).
#![allow(unsafe_code)]

use std::io;
use std::ptr::NonNull;

const HUGE_PAGE_BYTES: usize = 2 << 20;
const PAGE_BYTES: usize = 4096;

/// The kind of pages that back a region.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegionBacking {
    /// Pages reserved in `vm.nr_hugepages`.
    HugePages,
    /// Ordinary pages. A region of 1 MiB or more requests transparent huge pages (`MADV_HUGEPAGE`).
    Pages,
}

/// A memory mapping that is unmapped when this value is dropped.
#[derive(Debug)]
pub struct Region {
    start: NonNull<u8>,
    bytes: usize,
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
        let huge = (huge_pages && large_enough)
            .then(|| map(bytes.next_multiple_of(HUGE_PAGE_BYTES), libc::MAP_HUGETLB | libc::MAP_POPULATE))
            .and_then(Result::ok);
        let (start, mapped, backing) = match huge {
            Some((start, mapped)) => (start, mapped, RegionBacking::HugePages),
            None => {
                let (start, mapped) = map(bytes.next_multiple_of(PAGE_BYTES), 0)?;
                if large_enough {
                    // SAFETY: the advice applies to the new mapping. A failure has no effect.
                    unsafe { libc::madvise(start.as_ptr().cast(), mapped, libc::MADV_HUGEPAGE) };
                }
                (start, mapped, RegionBacking::Pages)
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
        Ok(Region { start, bytes: mapped, backing, locked })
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
        self.bytes = 0;
    }

    pub(crate) fn start(&self) -> *mut u8 {
        self.start.as_ptr()
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        if self.bytes == 0 {
            return;
        }
        // SAFETY: this is exactly the mapping that `new` created.
        unsafe { libc::munmap(self.start.as_ptr().cast(), self.bytes) };
    }
}

fn map(bytes: usize, extra_flags: i32) -> io::Result<(NonNull<u8>, usize)> {
    let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | extra_flags;
    // SAFETY: an anonymous mapping at an address the kernel chooses.
    let start =
        unsafe { libc::mmap(std::ptr::null_mut(), bytes, libc::PROT_READ | libc::PROT_WRITE, flags, -1, 0) };
    if start == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    NonNull::new(start.cast::<u8>()).map(|start| (start, bytes)).ok_or_else(io::Error::last_os_error)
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
    /// Returns `None` if the kernel has no such file, or has merged the mapping with a neighbour.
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
