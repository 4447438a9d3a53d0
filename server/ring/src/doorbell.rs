//! An eventfd with which any thread can wake a thread that is waiting on its ring.
#![allow(unsafe_code)]

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, FromRawFd, OwnedFd};
use std::sync::Arc;

/// Wakes the owner of a ring. Give a clone to each thread that needs to do so.
#[derive(Clone, Debug)]
pub struct Doorbell {
    event: Arc<File>,
}

impl Doorbell {
    pub fn new() -> io::Result<Doorbell> {
        // SAFETY: no pointers are passed, and the new descriptor has no other owner.
        let event = unsafe {
            let raw = libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK);
            if raw < 0 {
                return Err(io::Error::last_os_error());
            }
            OwnedFd::from_raw_fd(raw)
        };
        Ok(Doorbell { event: Arc::new(File::from(event)) })
    }

    /// Wakes the owner. Several calls before it wakes result in one wake-up.
    pub fn ring(&self) {
        // A non-blocking eventfd write fails only if the counter is full, and then a wake-up is already
        // pending.
        let _ = (&*self.event).write(&1u64.to_ne_bytes());
    }

    pub(crate) fn silence(&self) {
        let mut count = [0u8; 8];
        // The read fails with EAGAIN if the counter is already zero, which needs no handling.
        let _ = (&*self.event).read(&mut count);
    }

    pub(crate) fn descriptor(&self) -> BorrowedFd<'_> {
        self.event.as_fd()
    }
}
