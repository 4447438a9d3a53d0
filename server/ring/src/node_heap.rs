//! A heap whose pages are on one NUMA node.
//!
//! First touch alone does not keep a thread's memory local: the allocator passes freed pages from one thread
//! to another. Threads that enter a node's heap exchange pages only with each other.
#![allow(unsafe_code)]

use libmimalloc_sys as mi;
use std::cell::Cell;
use std::ffi::c_void;
use std::io;
use std::ops::Range;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// The allocator manages memory in units of this size. One unit on each side of a heap stays inaccessible,
/// so that the kernel never merges its mapping with another.
const UNIT_BYTES: usize = 32 << 20;
/// The size of a node mask. Linux supports 1024 nodes.
const MASK_WORDS: usize = 16;
/// mimalloc refuses an arena near 16 GiB. A process has at most 160 arenas, so they are created on demand.
const ARENA_BYTES: usize = 12 << 30;

thread_local! {
    /// The heap of the arena that last had space for this thread, or null for the common heap.
    pub(crate) static THREAD_HEAP: Cell<*mut mi::mi_heap_t> = const { Cell::new(ptr::null_mut()) };
    pub(crate) static THREAD_ARENAS: Cell<Option<&'static Arenas>> = const { Cell::new(None) };
}

/// The heap lives until the process exits.
#[derive(Debug)]
pub struct NodeHeap {
    arenas: &'static Arenas,
}

/// A node's address range, divided into arenas with one mimalloc heap each.
#[derive(Debug)]
pub(crate) struct Arenas {
    start: *mut c_void,
    bytes: usize,
    /// `None` if mimalloc has refused the arena.
    heaps: Vec<OnceLock<Option<NonNull<mi::mi_heap_t>>>>,
    has_overflowed: AtomicBool,
}

// SAFETY: any thread may allocate from a mimalloc heap, at the same time as others.
unsafe impl Sync for Arenas {}

impl Arenas {
    /// Creates the arena on first use. This runs inside the global allocator, so it must not call that.
    fn heap(&self, index: usize) -> Option<*mut mi::mi_heap_t> {
        let create = || {
            let start = self.start.wrapping_byte_add(index * ARENA_BYTES);
            let bytes = ARENA_BYTES.min(self.bytes - index * ARENA_BYTES);
            let mut arena = ptr::null_mut();
            // SAFETY: the range is zeroed, accessible and never unmapped, and nothing else refers to it.
            let heap = unsafe {
                mi::mi_manage_os_memory_ex(start, bytes, true, false, true, -1, true, &raw mut arena)
                    .then(|| mi::mi_heap_new_in_arena(arena))
            };
            heap.and_then(NonNull::new)
        };
        self.heaps.get(index)?.get_or_init(create).map(NonNull::as_ptr)
    }

    pub(crate) fn created_heaps(&self) -> impl Iterator<Item = *mut mi::mi_heap_t> {
        self.heaps.iter().map_while(|heap| heap.get()?.map(NonNull::as_ptr))
    }

    /// Allocates from the first other arena that has space, and moves the thread there, or returns null.
    #[cold]
    pub(crate) fn allocate(
        &self,
        bytes: usize,
        from: impl Fn(*mut mi::mi_heap_t) -> *mut c_void,
    ) -> *mut c_void {
        // A block that fits no arena must not create them all.
        let count = if bytes <= ARENA_BYTES / 2 { self.heaps.len() } else { 0 };
        for heap in (0..count).map_while(|index| self.heap(index)).filter(|&heap| heap != THREAD_HEAP.get()) {
            let block = from(heap);
            if !block.is_null() {
                THREAD_HEAP.set(heap);
                return block;
            }
        }
        self.has_overflowed.store(true, Ordering::Relaxed);
        ptr::null_mut()
    }
}

impl NodeHeap {
    /// Reserves address space for `bytes`. Allocations beyond that use the common heap.
    pub fn new(node: usize, bytes: usize) -> io::Result<NodeHeap> {
        let bytes = bytes.next_multiple_of(UNIT_BYTES);
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE;
        // SAFETY: an anonymous mapping at an address that the kernel chooses.
        let mapping =
            unsafe { libc::mmap(ptr::null_mut(), bytes + 3 * UNIT_BYTES, libc::PROT_NONE, flags, -1, 0) };
        if mapping == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let start = mapping.map_addr(|address| address.next_multiple_of(UNIT_BYTES) + UNIT_BYTES);
        // SAFETY: the range is inside the new mapping.
        if unsafe { libc::mprotect(start, bytes, libc::PROT_READ | libc::PROT_WRITE) } != 0 {
            return Err(io::Error::last_os_error());
        }
        prefer_node(start, bytes, node);
        let heaps = vec![OnceLock::new(); bytes.div_ceil(ARENA_BYTES)];
        let arenas = Arenas { start, bytes, heaps, has_overflowed: AtomicBool::new(false) };
        arenas.heap(0).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(NodeHeap { arenas: Box::leak(Box::new(arenas)) })
    }

    pub fn addresses(&self) -> Range<usize> {
        self.arenas.start.addr()..self.arenas.start.addr() + self.arenas.bytes
    }

    /// Whether an allocation has found no space here, and has used the common heap.
    pub fn has_overflowed(&self) -> bool {
        self.arenas.has_overflowed.load(Ordering::Relaxed)
    }

    /// Makes the calling thread allocate from this heap.
    pub fn enter(&self) {
        THREAD_ARENAS.set(Some(self.arenas));
        THREAD_HEAP.set(self.arenas.heap(0).unwrap_or_default());
    }

    /// Makes the calling thread allocate from the common heap again.
    pub fn leave() {
        THREAD_ARENAS.set(None);
        THREAD_HEAP.set(ptr::null_mut());
    }
}

/// Asks the kernel to take a range's pages from `node` while that has free memory. A policy that the operator
/// gave the process stays in force. Containers often forbid these calls, and first touch then decides.
fn prefer_node(start: *mut c_void, bytes: usize, node: usize) {
    let (mut policy, mut mask) = (-1, [0u64; MASK_WORDS]);
    let Some(word) = mask.get_mut(node / 64) else { return };
    *word = 1 << (node % 64);
    // SAFETY: the first call writes one integer. The second reads the mask, and changes no memory's content.
    unsafe {
        libc::syscall(libc::SYS_get_mempolicy, &raw mut policy, 0usize, 0usize, 0usize, 0usize);
        if policy == libc::MPOL_DEFAULT {
            let (mode, bits) = (libc::MPOL_PREFERRED as usize, 64 * MASK_WORDS);
            libc::syscall(libc::SYS_mbind, start, bytes, mode, mask.as_ptr(), bits, 0usize);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Allocator;
    use std::alloc::{GlobalAlloc, Layout};

    #[test]
    fn a_heap_of_terabytes_grows_beyond_one_arena_and_reuses_its_space() {
        let heap = NodeHeap::new(0, 4 << 40).expect("address space");
        let layout = Layout::from_size_align(1 << 30, 8).expect("a layout");
        let used = heap.addresses().start..heap.addresses().start + (32 << 30);
        heap.enter();
        for _ in 0..3 {
            // SAFETY: the layout is not empty, and each block is freed once and never accessed.
            unsafe {
                for block in [(); 20].map(|()| Allocator.alloc(layout)) {
                    assert!(used.contains(&block.addr()));
                    Allocator.dealloc(block, layout);
                }
            }
            crate::allocator::collect_free_pages();
        }
        NodeHeap::leave();
        assert!(!heap.has_overflowed());
    }

    #[test]
    fn a_thread_allocates_from_its_heap_and_from_the_common_one_when_that_is_full() {
        let heap = NodeHeap::new(0, 2 * UNIT_BYTES).expect("address space");
        let is_inside = |block: *mut u8| heap.addresses().contains(&block.addr());
        let layout = |size, align| Layout::from_size_align(size, align).expect("a layout");
        let (small, aligned, huge) = (layout(48, 8), layout(640, 4096), layout(4 * UNIT_BYTES, 8));
        heap.enter();
        // SAFETY: no layout is empty, and each block is accessed within its size and freed once.
        unsafe {
            let (first, second) = (Allocator.alloc(small), Allocator.alloc_zeroed(aligned));
            assert!(is_inside(first) && is_inside(second) && second.addr().is_multiple_of(4096));
            first.write(7);
            let grown = Allocator.realloc(first, small, huge.size());
            assert!(!grown.is_null() && !is_inside(grown) && grown.read() == 7);
            let beyond = Allocator.alloc(huge);
            assert!(!beyond.is_null() && !is_inside(beyond) && heap.has_overflowed());
            NodeHeap::leave();
            let common = Allocator.alloc(small);
            assert!(!is_inside(common));
            for (block, layout) in [(second, aligned), (grown, huge), (beyond, huge), (common, small)] {
                Allocator.dealloc(block, layout);
            }
        }
    }
}
