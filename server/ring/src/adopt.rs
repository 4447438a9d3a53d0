//! Sockets for libraries that take nothing but a raw descriptor.
#![allow(unsafe_code)]

use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};

/// What `From<OwnedFd>` would do.
pub fn adopt<T: FromRawFd>(descriptor: OwnedFd) -> T {
    // SAFETY: it is open, and nobody else owns it, which is all that the trait asks for.
    unsafe { T::from_raw_fd(descriptor.into_raw_fd()) }
}
