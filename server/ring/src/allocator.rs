//! The global allocator, and functions that release its unused memory.
#![allow(unsafe_code)]

use crate::node_heap::{THREAD_ARENAS, THREAD_HEAP};
use libmimalloc_sys as mi;
use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;
use std::ptr;
use std::time::Duration;

/// The minimum alignment of every mimalloc block.
const WORD_BYTES: usize = size_of::<usize>();

/// Allocates from the thread's own heap if it has one with space, and otherwise from the common heap.
#[inline]
fn allocate(
    bytes: usize,
    own: impl Fn(*mut mi::mi_heap_t) -> *mut c_void,
    common: impl FnOnce() -> *mut c_void,
) -> *mut u8 {
    let heap = THREAD_HEAP.get();
    if heap.is_null() {
        return common().cast();
    }
    let mut block = own(heap);
    if block.is_null() {
        block = THREAD_ARENAS.get().map_or(ptr::null_mut(), |arenas| arenas.allocate(bytes, own));
    }
    if block.is_null() { common() } else { block }.cast()
}

/// mimalloc as a global allocator.
///
/// It requests an alignment only where a block might lack it. The `mimalloc` crate always requests one, and
/// mimalloc 3 then rounds a size that is not a power of two up to the next block size, such as 640 to 768
/// bytes.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: every result is null, or a mimalloc block with at least the layout's size and alignment.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: mimalloc accepts any size, a layout's alignment is a power of two, and no heap is deleted.
        unsafe {
            if align <= WORD_BYTES {
                allocate(size, move |heap| mi::mi_heap_malloc(heap, size), || mi::mi_malloc(size))
            } else {
                allocate(
                    size,
                    move |heap| mi::mi_heap_malloc_aligned(heap, size, align),
                    || mi::mi_malloc_aligned(size, align),
                )
            }
        }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: as in `alloc`.
        unsafe {
            allocate(
                size,
                move |heap| mi::mi_heap_zalloc_aligned(heap, size, align),
                || mi::mi_zalloc_aligned(size, align),
            )
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        let (block, align) = (block.cast(), layout.align());
        // SAFETY: the caller got the block from this allocator, and a failed call leaves it as it was.
        // mimalloc's functions already ignore an alignment of up to one word.
        unsafe {
            allocate(
                size,
                move |heap| mi::mi_heap_realloc_aligned(heap, block, size, align),
                || mi::mi_realloc_aligned(block, size, align),
            )
        }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _layout: Layout) {
        // SAFETY: the caller got the block from this allocator.
        unsafe { mi::mi_free(block.cast()) }
    }
}

/// `mi_option_arena_reserve`, in KiB, which the bindings do not name.
const ARENA_RESERVE: mi::mi_option_t = 23;
const SMALLEST_ARENA_KIBIBYTES: std::ffi::c_long = 32 << 10;

/// Keeps the allocators from reserving address space far ahead of its use, for a process whose RLIMIT_AS or
/// RLIMIT_DATA counts that space. Call it before the first allocation, and before other threads start.
#[doc(hidden)]
pub fn reserve_sparingly() {
    // SAFETY: both calls only set an option, and no other thread reads it yet.
    unsafe {
        mi::mi_option_set(ARENA_RESERVE, SMALLEST_ARENA_KIBIBYTES);
        // The C library would reserve 64 MiB for each thread.
        #[cfg(target_env = "gnu")]
        libc::mallopt(libc::M_ARENA_MAX, 1);
    }
}

/// `mi_option_purge_delay`, in milliseconds, which the bindings do not name.
const PURGE_DELAY: mi::mi_option_t = 15;

/// Sets how long free pages wait for [`purge_free_pages`] before the allocator purges them by itself, unless
/// `MIMALLOC_PURGE_DELAY` is set. Call it before other threads start.
#[doc(hidden)]
pub fn delay_purges(delay: Duration) {
    // SAFETY: this only sets an option, and no other thread reads it yet.
    unsafe { mi::mi_option_set_default(PURGE_DELAY, delay.as_millis() as std::ffi::c_long) }
}

/// Returns the calling thread's empty pages to the allocator.
pub fn collect_free_pages() {
    // SAFETY: any thread may call these functions at any time, and no heap is deleted.
    unsafe {
        match THREAD_ARENAS.get() {
            Some(arenas) => arenas.created_heaps().for_each(|heap| mi::mi_heap_collect(heap, false)),
            None => mi::mi_collect(false),
        }
    }
}

/// Returns pages that no thread owns to the operating system. The time taken grows with their number.
pub fn purge_free_pages() {
    // SAFETY: any thread may call both functions at any time. The first gives the thread a heap, without
    // which the second collects nothing.
    unsafe {
        mi::mi_thread_init();
        mi::mi_collect(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_for_the_size_of_arenas_has_its_number() {
        // SAFETY: this only reads an option. No other has the default of 1 GiB.
        assert_eq!(unsafe { mi::mi_option_get(ARENA_RESERVE) }, 1 << 20);
    }

    #[test]
    fn the_option_for_the_delay_of_purges_has_its_number() {
        // SAFETY: this only reads an option. Its neighbours have the default 0.
        assert_eq!(unsafe { mi::mi_option_get(PURGE_DELAY) }, 1000);
    }

    #[test]
    fn blocks_are_aligned_and_no_larger_than_their_class() {
        for (size, align) in [(48, 8), (640, 8), (1280, 1), (24, 16), (48, 64), (640, 4096)] {
            let layout = Layout::from_size_align(size, align).expect("a layout");
            // SAFETY: no layout is empty, and each block is only measured and then freed once.
            unsafe {
                for block in [(); 100].map(|()| Allocator.alloc(layout)) {
                    assert!(block.addr().is_multiple_of(align));
                    assert!(align > WORD_BYTES || mi::mi_usable_size(block.cast()) == size, "{size}");
                    Allocator.dealloc(block, layout);
                }
            }
        }
    }
}
