//! The submission and completion queues: set-up, waiting and teardown.
#![allow(unsafe_code)]

use super::peer::Peers;
use super::table::OrdinaryTable;
use crate::buffers::BufferRing;
use crate::file::FileOperation;
use crate::raw::{RawCompletion, Wait};
use crate::slot::Slot;
use crate::token::Kind;
use io_uring::types::{CancelBuilder, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, squeue};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd};
use std::time::Duration;

/// `IORING_ENTER_GETEVENTS`: run the deferred completions of this thread.
const ENTER_GETEVENTS: u32 = 1;
const ENTRIES_MIN: u32 = 32;

pub(crate) struct Uring {
    pub(super) io: IoUring,
    pub(super) peers: Peers,
    /// The sockets, unless they are direct descriptors.
    pub(super) ordinary: Option<OrdinaryTable>,
    /// Sockets on their way into the table, by ticket. The kernel replaces the boxed descriptor number with
    /// the slot.
    pub(super) adoptions: BTreeMap<u32, (Box<i32>, OwnedFd)>,
    /// By slot, for the receive that is armed. Counted only if the kernel cannot limit a receive.
    pub(super) partial_reads: Option<Vec<u8>>,
    /// By ticket.
    pub(super) files: Vec<Option<FileOperation>>,
    /// The size of the kernel's table of direct descriptors.
    direct_slots: u32,
    /// The number of operations that the kernel has not completed yet.
    pub(super) in_flight: usize,
}

impl Uring {
    /// `buffers` must stay mapped until [`Uring::quiesce`] has succeeded.
    pub fn new(
        entries: u32,
        completion_entries: u32,
        slots: u32,
        is_direct: bool,
        buffers: &BufferRing,
    ) -> io::Result<Uring> {
        let build = |shift: u32| {
            IoUring::builder()
                .setup_clamp()
                .setup_cqsize(completion_entries >> shift)
                .setup_submit_all()
                .setup_single_issuer()
                .setup_coop_taskrun()
                .setup_taskrun_flag()
                .setup_defer_taskrun()
                .dontfork()
                .build(entries >> shift)
        };
        // Linux 6.14 to 7.2 charges the queues to RLIMIT_MEMLOCK, which all processes of a user share.
        // Smaller queues only cost more system calls.
        let mut shift = 0;
        let io = loop {
            match build(shift) {
                Err(error)
                    if error.kind() == io::ErrorKind::OutOfMemory && entries >> shift > ENTRIES_MIN =>
                {
                    shift += 1;
                }
                built => break built?,
            }
        };
        // A held lock is always a direct descriptor.
        let direct_slots = if is_direct { slots } else { 1 };
        io.submitter().register_files_sparse(direct_slots)?;
        buffers.register(&io)?;
        Ok(Uring {
            io,
            peers: Peers::default(),
            ordinary: (!is_direct).then(|| OrdinaryTable::new(slots)),
            adoptions: BTreeMap::new(),
            partial_reads: None,
            files: Vec::new(),
            direct_slots,
            in_flight: 0,
        })
    }

    /// `Poll` makes no system call when nothing is queued and the kernel flagged nothing to collect.
    #[inline]
    pub fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        if !self.io.completion().is_empty() {
            // Available completions are handled first; submissions still go out.
            return self.poll().map(|()| true);
        }
        match wait {
            Wait::Poll => self.poll()?,
            Wait::Block(None) => self.block(&SubmitArgs::new())?,
            Wait::Block(Some(limit)) => {
                let limit = Timespec::from(limit);
                self.block(&SubmitArgs::new().timespec(&limit))?;
            }
        }
        Ok(!self.io.completion().is_empty())
    }

    #[inline]
    pub fn next(&mut self) -> Option<RawCompletion> {
        let entry = self.io.completion().next()?;
        let ((kind, index), flags) = (Kind::of(entry.user_data()), entry.flags());
        let (more, mut result) = (cqueue::more(flags), entry.result());
        self.in_flight -= usize::from(!more);
        match (&mut self.ordinary, kind, result) {
            (Some(table), Kind::Accept, 0..) => result = table.accepted(result),
            (Some(table), Kind::Close, 0..) => table.closed(Slot(index)),
            (_, Kind::Release, ..0) => close_if_cancelled(index, result),
            (_, Kind::Receive, _) if self.partial_reads.is_some() => self.count_partial_read(index, flags),
            (_, Kind::Adopt, _) => result = self.adopted(index, result),
            _ => {}
        }
        Some(RawCompletion { kind, index, result, more, buffer: cqueue::buffer_select(flags) })
    }

    /// Returns the slot, or a negated error number.
    #[cold]
    fn adopted(&mut self, ticket: u32, result: i32) -> i32 {
        let (slot, descriptor) = self.adoptions.remove(&ticket).expect("an adoption completes once");
        match &mut self.ordinary {
            _ if result < 0 => result,
            Some(table) => table.adopt(descriptor),
            None => *slot,
        }
    }

    /// Cancels all operations. Returns whether the kernel has released all memory that they point at.
    pub fn quiesce(&mut self) -> bool {
        let _ = self.io.submitter().submit();
        let limit = Timespec::from(Duration::from_secs(1));
        let _ = self.io.submitter().register_sync_cancel(Some(limit), CancelBuilder::any());
        for _ in 0..64 {
            if self.in_flight == 0 {
                // Close all sockets and files now. The kernel's teardown would take tens of milliseconds.
                let _ = self.io.submitter().register_files_update(0, &vec![-1; self.direct_slots as usize]);
                return true;
            }
            let step = Timespec::from(Duration::from_millis(10));
            let _ = self.block(&SubmitArgs::new().timespec(&step));
            while self.next().is_some() {}
        }
        std::mem::forget(std::mem::take(&mut self.files));
        std::mem::forget(std::mem::take(&mut self.peers));
        std::mem::forget(self.ordinary.take());
        std::mem::forget(std::mem::take(&mut self.adoptions));
        false
    }

    pub(super) fn queue(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: whatever the entry points at is owned by this ring until its completion arrives
        // (`sends`, `connects`, `peers`, `files`, `adoptions`, the buffer region), and `Drop` waits for that.
        while unsafe { self.io.submission().push(entry) }.is_err() {
            self.enter()?;
        }
        self.in_flight += 1;
        Ok(())
    }

    /// Frees enough of the submission queue that the next `entries` entries are submitted together.
    pub(super) fn make_room(&mut self, entries: usize) -> io::Result<()> {
        let capacity = self.io.submission().capacity();
        while self.io.submission().len() + entries > capacity {
            self.enter()?;
        }
        Ok(())
    }

    fn poll(&mut self) -> io::Result<()> {
        let submission = self.io.submission();
        let idle = submission.is_empty() && !submission.taskrun() && !submission.cq_overflow();
        drop(submission);
        if idle { Ok(()) } else { self.enter() }
    }

    pub fn enter(&mut self) -> io::Result<()> {
        let queued = self.io.submission().len() as u32;
        // SAFETY: no argument pointer; the flag only asks for deferred completions.
        let entered = unsafe { self.io.submitter().enter::<()>(queued, 0, ENTER_GETEVENTS, None) };
        settle(entered)
    }

    fn block(&mut self, arguments: &SubmitArgs<'_, '_>) -> io::Result<()> {
        settle(self.io.submitter().submit_with_args(1, arguments))
    }
}

/// The kernel cancels a close that waits for a worker if the ring is dropped, or if no worker can start.
#[cold]
fn close_if_cancelled(descriptor: u32, result: i32) {
    if result == -libc::ECANCELED {
        // SAFETY: the operation owned the descriptor, and has not closed it.
        drop(unsafe { OwnedFd::from_raw_fd(descriptor as i32) });
    }
}

/// A wait that timed out, was interrupted, or found the completion queue full is not an error: the
/// caller looks at the completions next.
fn settle(entered: io::Result<usize>) -> io::Result<()> {
    match entered {
        Ok(_) => Ok(()),
        Err(error) => match error.raw_os_error() {
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
            _ => Err(error),
        },
    }
}
