//! The allocator, and memory that it holds although nobody uses it.
#![allow(unsafe_code)]

use libmimalloc_sys as mi;
use std::alloc::{GlobalAlloc, Layout};

/// Every block of mimalloc is aligned so.
const WORD_BYTES: usize = size_of::<usize>();

/// mimalloc, asked for alignment only where its blocks may lack it. Asked always, as by its own crate,
/// version 3 gives what is no power of two the next larger block: 768 bytes for 640.
#[derive(Debug)]
pub struct Allocator;

// SAFETY: all blocks are mimalloc's, at least as large and as aligned as their layouts, or null.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let (size, align) = (layout.size(), layout.align());
        // SAFETY: any size may be asked for, and an alignment is a power of two.
        unsafe { if align <= WORD_BYTES { mi::mi_malloc(size) } else { mi::mi_malloc_aligned(size, align) } }
            .cast()
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: likewise.
        unsafe { mi::mi_zalloc_aligned(layout.size(), layout.align()) }.cast()
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller has the block from here. This function itself ignores the alignment of a word.
        unsafe { mi::mi_realloc_aligned(block.cast(), size, layout.align()) }.cast()
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, _layout: Layout) {
        // SAFETY: the caller has the block from here.
        unsafe { mi::mi_free(block.cast()) }
    }
}

/// Hands pages in which the calling thread has nothing any more back to the allocator.
pub fn collect_free_pages() {
    // SAFETY: it may be called at any time, by any thread.
    unsafe { mi::mi_collect(false) }
}

/// Gives pages that no thread has back to the system; takes a time that grows with how many they are.
pub fn purge_free_pages() {
    // SAFETY: both may be called at any time, by any thread. Nothing is collected by one without a heap.
    unsafe {
        mi::mi_thread_init();
        mi::mi_collect(true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_are_aligned_and_no_larger_than_their_class() {
        for (size, align) in [(48, 8), (640, 8), (1280, 1), (24, 16), (48, 64), (640, 4096)] {
            let layout = Layout::from_size_align(size, align).expect("a layout");
            // SAFETY: none is empty; they are only measured, and given back once.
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
