//! Asks the kernel whether the peer of a Unix socket has read all that was sent. rustix has no safe function
//! for that, and this crate is the one below the `ringbolt` command that may have unsafe code.
#![allow(unsafe_code)]

use rustix::ioctl::{Getter, Opcode, ioctl};
use std::ffi::c_int;
use std::io;
use std::os::fd::AsFd;

/// Whether data that was sent on a Unix socket still waits in the peer's queue. That queue is also empty once
/// the peer has closed, which gives the socket an error if data was left.
pub fn has_unread_output(socket: impl AsFd) -> io::Result<bool> {
    // SAFETY: `TIOCOUTQ`, which is `SIOCOUTQ` for a socket, writes one `int` and reads nothing.
    let bytes = unsafe { ioctl(socket, Getter::<{ libc::TIOCOUTQ as Opcode }, c_int>::new()) }?;
    Ok(bytes > 0)
}
