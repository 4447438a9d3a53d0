//! Passes sockets to libraries that accept only a raw descriptor.
#![allow(unsafe_code)]

use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};

/// Converts an owned descriptor into a type that implements `FromRawFd` but not `From<OwnedFd>`.
pub fn adopt<T: FromRawFd>(descriptor: OwnedFd) -> T {
    // SAFETY: the descriptor is open and has no other owner, which is all that the trait requires.
    unsafe { T::from_raw_fd(descriptor.into_raw_fd()) }
}
