//! Finds out whether this kernel's direct descriptors are fit for sockets.
//!
//! Distributions backport changes, so a version number does not tell. The probe repeats on two pipes what a
//! server does: it closes one direct descriptor while an older operation on another one still waits.
#![allow(unsafe_code)]

use super::queue::Uring;
use crate::raw::{checked, system_call};
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::types::Fixed;
use io_uring::{Probe, opcode};
use std::io;
use std::os::fd::AsRawFd;

/// A sound kernel frees the pipe within the submitting call. The wait only covers a child process that
/// another thread has forked, and that holds a copy of the pipe until it runs its program.
const RELEASE_MILLIS_MAX: i32 = 20;

/// In a debug build, this environment variable gives every ring ordinary descriptors.
const FORCE_ORDINARY: &str = "RINGBOLT_ORDINARY_DESCRIPTORS";

impl Uring {
    /// Call this on a new ring with two direct descriptors, and then drop the ring.
    pub fn has_sound_direct_descriptors(&mut self) -> io::Result<bool> {
        if cfg!(debug_assertions) && std::env::var_os(FORCE_ORDINARY).is_some() {
            return Ok(false);
        }
        let mut operations = Probe::new();
        self.io.submitter().register_probe(&mut operations)?;
        // Without this operation, nothing can tell the peer of a direct descriptor.
        Ok(operations.is_supported(opcode::FixedFdInstall::CODE)
            && self.frees_behind_a_waiting_operation()?)
    }

    fn frees_behind_a_waiting_operation(&mut self) -> io::Result<bool> {
        let (staying, _silent_peer) = io::pipe()?;
        let (peer, leaving) = io::pipe()?;
        self.install(Slot(0), staying.into())?;
        self.install(Slot(1), leaving.into())?;
        let wait = opcode::PollAdd::new(Fixed(0), libc::POLLIN as u32);
        self.queue(&wait.build().user_data(Kind::Backlog.token(0)))?;
        self.close(Slot(1))?;
        self.enter()?;
        let mut hang_up = libc::pollfd { fd: peer.as_raw_fd(), events: 0, revents: 0 };
        // SAFETY: the pointer is to one valid struct.
        let ready = system_call(|| unsafe { libc::poll(&raw mut hang_up, 1, RELEASE_MILLIS_MAX) as isize });
        Ok(checked(ready)? == 1)
    }
}
