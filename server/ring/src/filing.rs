//! The ring's methods for files.
#![allow(unsafe_code)]

use crate::completion::Completion;
use crate::file::{FileCall, FileOperation};
use crate::raw::RawCompletion;
use crate::ring::{Ring, dispatch};
use crate::slot::Slot;
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

const IDLE_STAGINGS_MAX: usize = 2;

impl Ring {
    /// Starts a file operation, which completes with [`Completion::File`]. A ticket is a small number that
    /// the caller chooses, and has at most one call in flight.
    ///
    /// With io_uring, an urgent call starts within the submitting system call unless it would block. Kernel
    /// workers run all other calls. With epoll, worker threads run all calls, urgent ones first.
    pub fn call(&mut self, ticket: u32, file: Arc<File>, call: FileCall, is_urgent: bool) -> io::Result<()> {
        let staging = if matches!(call, FileCall::Write { .. }) { self.idle_stagings.pop() } else { None };
        let operation = FileOperation::new(file, call, is_urgent, staging.unwrap_or_default());
        dispatch!(self.call(ticket, operation))
    }

    /// Like [`Ring::call`], and gives a range its blocks without changing the file's size.
    pub fn allocate(&mut self, ticket: u32, file: Arc<File>, offset: u64, bytes: u64) -> io::Result<()> {
        dispatch!(self.call(ticket, FileOperation::allocation(file, offset, bytes)))
    }

    /// Drops a reference to a file. After the last one a worker closes the file, because closing may write
    /// data or free blocks.
    pub fn release(&mut self, file: Arc<File>) -> io::Result<()> {
        let Some(file) = Arc::into_inner(file) else { return Ok(()) };
        dispatch!(self.close_file(file))
    }

    /// Keeps a file open, and therefore locked, until the ring's last write has completed, even if the
    /// process is killed. The file takes the last slot.
    pub fn hold(&mut self, lock: OwnedFd) -> io::Result<()> {
        let slot = Slot(self.slots() - 1);
        dispatch!(self.hold(slot, lock))
    }

    /// Pins the file workers to one core. Kernel workers do not inherit the affinity of the ring's thread.
    pub fn pin_workers(&mut self, core: usize) -> io::Result<()> {
        self.set_worker_affinity(&[core])
    }

    /// Restricts the workers that make file calls to these cores.
    pub fn set_worker_affinity(&mut self, cores: &[usize]) -> io::Result<()> {
        if cores.iter().any(|&core| core >= libc::CPU_SETSIZE as usize) {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // SAFETY: an all-zero set is a valid empty one, and the check above keeps each core within it.
        let set = unsafe {
            let mut set = std::mem::zeroed();
            cores.iter().for_each(|&core| libc::CPU_SET(core, &mut set));
            set
        };
        dispatch!(self.set_worker_affinity(&set))
    }

    #[inline(never)]
    pub(crate) fn called(&mut self, raw: RawCompletion) -> Option<Completion> {
        let (FileOperation { file, staging, .. }, outcome) = dispatch!(self.finish_call(raw))?;
        if staging.capacity() > 0 && self.idle_stagings.len() < IDLE_STAGINGS_MAX {
            self.idle_stagings.push(staging);
        }
        self.release(file).expect("the submission queue takes an entry after an enter");
        Some(Completion::File { ticket: raw.index, outcome })
    }
}
