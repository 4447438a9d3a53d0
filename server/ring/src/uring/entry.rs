//! Fields of submission entries that the `io-uring` crate cannot set.
#![allow(unsafe_code)]

use io_uring::squeue;

/// Sets the field `optlen` of `struct io_uring_sqe` (io_uring_enter(2)).
pub(crate) fn with_optlen(mut entry: squeue::Entry, optlen: u32) -> squeue::Entry {
    const OFFSET: usize = 44;
    const _: () = assert!(size_of::<squeue::Entry>() == 64);
    // SAFETY: an entry is that struct, with `repr(C)`. The field is an aligned `u32`, valid for any value.
    unsafe { std::ptr::from_mut(&mut entry).byte_add(OFFSET).cast::<u32>().write(optlen) };
    entry
}
