//! A heap whose pages are on one NUMA node.
//!
//! First touch alone does not keep a thread's memory local: the allocator passes freed pages from one thread
//! to another. Threads that enter a node's heap exchange pages only with each other.
#![allow(unsafe_code)]

use crate::allocator::THREAD_HEAP;
use libmimalloc_sys as mi;
use std::io;
use std::ops::Range;
use std::ptr::{self, NonNull};

/// The allocator manages memory in units of this size. One unit on each side of a heap stays inaccessible,
/// so that the kernel never merges its mapping with another.
const UNIT_BYTES: usize = 32 << 20;
/// The size of a node mask. Linux supports 1024 nodes.
const MASK_WORDS: usize = 16;

/// The heap lives until the process exits.
#[derive(Debug)]
pub struct NodeHeap {
    heap: NonNull<mi::mi_heap_t>,
    addresses: Range<usize>,
}

// SAFETY: any thread may allocate from a mimalloc heap, at the same time as others.
unsafe impl Send for NodeHeap {}
// SAFETY: as for `Send`.
unsafe impl Sync for NodeHeap {}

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
        let mut arena = ptr::null_mut();
        // SAFETY: the range is zeroed, accessible and never unmapped, and nothing else refers to it.
        let heap = unsafe {
            mi::mi_manage_os_memory_ex(start, bytes, true, false, true, -1, true, &raw mut arena)
                .then(|| mi::mi_heap_new_in_arena(arena))
        };
        let heap = heap.and_then(NonNull::new).ok_or(io::ErrorKind::OutOfMemory)?;
        Ok(NodeHeap { heap, addresses: start.addr()..start.addr() + bytes })
    }

    pub fn addresses(&self) -> Range<usize> {
        self.addresses.clone()
    }

    /// Makes the calling thread allocate from this heap.
    pub fn enter(&self) {
        THREAD_HEAP.set(self.heap.as_ptr());
    }

    /// Makes the calling thread allocate from the common heap again.
    pub fn leave() {
        THREAD_HEAP.set(ptr::null_mut());
    }
}

/// Asks the kernel to take a range's pages from `node` while that has free memory. A policy that the operator
/// gave the process stays in force. Containers often forbid these calls, and first touch then decides.
fn prefer_node(start: *mut libc::c_void, bytes: usize, node: usize) {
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
            assert!(!beyond.is_null() && !is_inside(beyond));
            NodeHeap::leave();
            let common = Allocator.alloc(small);
            assert!(!is_inside(common));
            for (block, layout) in [(second, aligned), (grown, huge), (beyond, huge), (common, small)] {
                Allocator.dealloc(block, layout);
            }
        }
    }
}
