//! Memory that the allocator holds although nobody uses it.
#![allow(unsafe_code)]

/// Hands pages in which the calling thread has nothing any more back to the allocator.
pub fn collect_free_pages() {
    // SAFETY: it may be called at any time, by any thread.
    unsafe { libmimalloc_sys::mi_collect(false) }
}

/// Gives pages that no thread has back to the system; takes a time that grows with how many they are.
pub fn purge_free_pages() {
    // SAFETY: both may be called at any time, by any thread. Nothing is collected by one without a heap.
    unsafe {
        libmimalloc_sys::mi_thread_init();
        libmimalloc_sys::mi_collect(true);
    }
}
