//! A mapped memfd. Another process may write it at any time, so it is read only by atomic loads and copies.
#![allow(unsafe_code)]

use crate::layout::RING;
use rustix::fs::{SealFlags, fcntl_get_seals, fstat};
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr::{copy_nonoverlapping, null_mut};
use std::sync::atomic::AtomicU64;

/// One side's memory. It is public so that tests can play a faulty peer.
#[doc(hidden)]
#[derive(Debug)]
pub struct Region {
    start: *mut u8,
    bytes: usize,
    is_writable: bool,
}

// SAFETY: the mapping belongs to no thread.
unsafe impl Send for Region {}
// SAFETY: words are atomic, only the one `Channel` copies into a ring, and each slot has at most one `Loan`.
unsafe impl Sync for Region {}

impl Region {
    /// Fails unless the file is large enough and cannot shrink, since access beyond its end raises SIGBUS.
    pub fn map(file: BorrowedFd<'_>, bytes: usize, is_writable: bool) -> io::Result<Region> {
        let is_sealed = fcntl_get_seals(file)?.contains(SealFlags::SHRINK);
        if !is_sealed || !(RING..=fstat(file)?.st_size as usize).contains(&bytes) {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "the region is not sealed at its size"));
        }
        let protection = libc::PROT_READ | if is_writable { libc::PROT_WRITE } else { 0 };
        // SAFETY: the kernel chooses an unused address.
        let start =
            unsafe { libc::mmap(null_mut(), bytes, protection, libc::MAP_SHARED, file.as_raw_fd(), 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        Ok(Region { start: start.cast(), bytes, is_writable })
    }

    /// Writes anywhere in the region, without regard to the protocol.
    pub fn overwrite(&mut self, offset: usize, bytes: &[u8]) {
        self.copy_in(offset, bytes);
    }

    /// A word of the header. In a read-only region, only relaxed loads are allowed.
    #[inline]
    pub(crate) fn word(&self, offset: usize) -> &AtomicU64 {
        assert!(offset < RING && offset.is_multiple_of(8));
        // SAFETY: the word is aligned, and every mapping includes the header.
        unsafe { AtomicU64::from_ptr(self.start.add(offset).cast()) }
    }

    #[inline]
    pub(crate) fn pointer(&self, offset: usize, bytes: usize) -> *mut u8 {
        assert!(offset <= self.bytes && bytes <= self.bytes - offset, "the range lies outside the region");
        self.start.wrapping_add(offset)
    }

    #[inline]
    pub(crate) fn copy_in(&self, offset: usize, from: &[u8]) {
        assert!(self.is_writable);
        // SAFETY: the range is mapped and writable. Only slots have references, and it is not in one.
        unsafe { copy(from.as_ptr(), self.pointer(offset, from.len()), from.len()) }
    }

    #[inline]
    pub(crate) fn copy_out(&self, offset: usize, into: &mut [u8]) {
        // SAFETY: the range is mapped, and any bytes are valid. A peer that writes meanwhile makes the copy a
        // mix of old and new bytes. The compiler must assume that the empty assembly rewrote the copy, so it
        // cannot replace a later read of the copy with a second read of the region.
        unsafe {
            copy(self.pointer(offset, into.len()), into.as_mut_ptr(), into.len());
            std::arch::asm!("/* {0} */", in(reg) into.as_mut_ptr(), options(nostack, preserves_flags));
        }
    }

    /// Starts loading a cache line.
    #[inline]
    pub(crate) fn prefetch(&self, _offset: usize) {
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch never faults.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(self.start.wrapping_add(_offset).cast());
        }
    }
}

/// Copies in pieces. For longer ones glibc uses `rep movsb`, which halves the throughput on AMD processors.
///
/// # Safety
/// As for [`copy_nonoverlapping`].
#[inline]
unsafe fn copy(from: *const u8, to: *mut u8, bytes: usize) {
    const PIECE_BYTES: usize = 2048;
    for at in (0..bytes).step_by(PIECE_BYTES) {
        // SAFETY: the piece lies within both ranges.
        unsafe { copy_nonoverlapping(from.add(at), to.add(at), PIECE_BYTES.min(bytes - at)) }
    }
}

impl Drop for Region {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping, and all references into it borrow from this value.
        unsafe { libc::munmap(self.start.cast(), self.bytes) };
    }
}
