//! File operations as submission entries.

use super::queue::Uring;
use crate::file::{FileOperation, FileOutcome, WORKERS_MAX};
use crate::raw::RawCompletion;
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::{opcode, squeue, types};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, IntoRawFd, OwnedFd};

impl Uring {
    pub fn call(&mut self, ticket: u32, operation: FileOperation) -> io::Result<()> {
        let index = ticket as usize;
        if self.files.len() <= index {
            self.files.resize_with(index + 1, || None);
        }
        assert!(self.files[index].is_none(), "one call at a time per ticket");
        self.files[index] = Some(operation);
        self.queue_call(ticket)
    }

    /// Returns `None` while parts of the call are outstanding.
    pub fn finish_call(&mut self, raw: RawCompletion) -> Option<(FileOperation, FileOutcome)> {
        let operation = self.files[raw.index as usize].as_mut().expect("a call completes once");
        let results = operation.note(raw.kind, raw.result)?;
        let Some(outcome) = operation.outcome(results) else {
            self.queue_call(raw.index).expect("the submission queue takes an entry after an enter");
            return None;
        };
        Some((self.files[raw.index as usize].take()?, outcome))
    }

    pub fn close_file(&mut self, file: File) -> io::Result<()> {
        let descriptor = file.into_raw_fd();
        let close = opcode::Close::new(types::Fd(descriptor)).build().flags(squeue::Flags::ASYNC);
        self.queue(&close.user_data(Kind::Release.token(descriptor as u32)))
    }

    pub fn hold(&mut self, slot: Slot, lock: OwnedFd) -> io::Result<()> {
        let Some(table) = &mut self.ordinary else { return self.install(slot, lock) };
        table.reserve(slot);
        // A kill closes ordinary descriptors before the ring's writes have ended.
        self.io.submitter().register_files_update(0, &[lock.as_raw_fd()]).map(drop)
    }

    pub fn set_worker_affinity(&mut self, cores: &libc::cpu_set_t) -> io::Result<()> {
        self.io.submitter().register_iowq_max_workers(&mut [WORKERS_MAX, 0])?;
        self.io.submitter().register_iowq_aff(cores)
    }

    fn queue_call(&mut self, ticket: u32) -> io::Result<()> {
        let (entry, linked) = self.files[ticket as usize].as_mut().expect("a call").entries(ticket);
        // Both entries must be in one submission. Otherwise the link breaks, and the sync could overtake its
        // write.
        self.make_room(2)?;
        self.queue(&entry)?;
        linked.map_or(Ok(()), |linked| self.queue(&linked))
    }
}
