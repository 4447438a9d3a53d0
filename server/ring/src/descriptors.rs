//! RLIMIT_NOFILE, which also bounds a ring's table of direct descriptors.
#![allow(unsafe_code)]

use std::io;

/// Raises the soft limit on open files to the hard limit.
pub fn raise_descriptor_limit() -> io::Result<()> {
    let mut limit = current()?;
    limit.rlim_cur = limit.rlim_max;
    // SAFETY: the pointer is to a valid struct, and the call changes only this process's limit.
    match unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// The soft limit on open files, which is also the maximum size of a ring's table of direct descriptors.
pub fn descriptor_limit() -> u32 {
    current().map_or(1024, |limit| u32::try_from(limit.rlim_cur).unwrap_or(u32::MAX))
}

fn current() -> io::Result<libc::rlimit> {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: writes one rlimit to a local.
    match unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) } {
        0 => Ok(limit),
        _ => Err(io::Error::last_os_error()),
    }
}
