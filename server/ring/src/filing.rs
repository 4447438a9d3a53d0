//! What the ring does with files.
#![allow(unsafe_code)]

use crate::completion::Completion;
use crate::file::{FileCall, FileOperation};
use crate::ring::Ring;
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::{opcode, squeue, types};
use std::fs::File;
use std::io;
use std::os::fd::{IntoRawFd, OwnedFd};
use std::sync::Arc;

const IDLE_STAGINGS_MAX: usize = 2;
/// The kernel starts them as they are needed. Enough that a sync never waits for one behind slow reads.
const WORKERS_MAX: u32 = 64;

impl Ring {
    /// Answered by [`Completion::File`]. Tickets are small numbers; each has one call at a time. What is
    /// urgent is begun within the submitting call, unless that blocks; all else by a worker of the kernel.
    pub fn call(&mut self, ticket: u32, file: Arc<File>, call: FileCall, is_urgent: bool) -> io::Result<()> {
        let index = ticket as usize;
        if self.files.len() <= index {
            self.files.resize_with(index + 1, || None);
        }
        assert!(self.files[index].is_none(), "one call at a time a ticket");
        let staging = if matches!(call, FileCall::Write { .. }) { self.idle_stagings.pop() } else { None };
        self.files[index] = Some(FileOperation::new(file, call, is_urgent, staging.unwrap_or_default()));
        self.queue_call(ticket)
    }

    /// Lets go of a file. The last holder has a worker close it: that may write, or free its blocks.
    pub fn release(&mut self, file: Arc<File>) -> io::Result<()> {
        let Some(file) = Arc::into_inner(file) else { return Ok(()) };
        let close = opcode::Close::new(types::Fd(file.into_raw_fd())).build().flags(squeue::Flags::ASYNC);
        self.queue(&close.user_data(Kind::Release.token(0)))
    }

    /// Keeps a file open, and so locked, until the ring's last write has landed, even after a kill.
    /// It takes the last slot.
    pub fn hold(&mut self, lock: OwnedFd) -> io::Result<()> {
        let slot = Slot(self.slots() - 1);
        self.held = Some(slot);
        self.install(slot, lock)
    }

    /// The kernel's workers do not inherit the core of the thread that they work for.
    pub fn pin_workers(&mut self, core: usize) -> io::Result<()> {
        self.io().submitter().register_iowq_max_workers(&mut [WORKERS_MAX, 0])?;
        if core >= libc::CPU_SETSIZE as usize {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        // SAFETY: a set of zeroes is empty, and has a bit for that core.
        let cores = unsafe {
            let mut cores = std::mem::zeroed();
            libc::CPU_SET(core, &mut cores);
            cores
        };
        self.io().submitter().register_iowq_aff(&cores)
    }

    fn queue_call(&mut self, ticket: u32) -> io::Result<()> {
        let (entry, linked) = self.files[ticket as usize].as_mut().expect("a call").entries(ticket);
        // A link ends with the submission that it is in: the sync would overtake its write.
        self.make_room(2)?;
        self.queue(&entry)?;
        linked.map_or(Ok(()), |linked| self.queue(&linked))
    }

    #[inline(never)]
    pub(crate) fn called(&mut self, kind: Kind, ticket: u32, result: i32) -> Option<Completion> {
        let operation = self.files[ticket as usize].as_mut().expect("a call completes once");
        let results = operation.note(kind, result)?;
        let Some(outcome) = operation.outcome(results) else {
            self.queue_call(ticket).expect("the submission queue takes an entry after an enter");
            return None;
        };
        let FileOperation { file, staging, .. } = self.files[ticket as usize].take()?;
        if staging.capacity() > 0 && self.idle_stagings.len() < IDLE_STAGINGS_MAX {
            self.idle_stagings.push(staging);
        }
        self.release(file).expect("the submission queue takes an entry after an enter");
        Some(Completion::File { ticket, outcome })
    }
}
