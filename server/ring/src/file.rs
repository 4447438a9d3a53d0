//! File operations. Each owns the memory that the kernel accesses, and completes once, after all its parts.
#![allow(unsafe_code)]

use crate::raw::system_call;
use crate::token::Kind;
use io_uring::squeue::{Entry, Flags};
use io_uring::{opcode, types};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd};
use std::sync::Arc;

/// A buffer alignment that satisfies `O_DIRECT` on any device.
const ALIGNMENT: usize = 4096;
/// Larger reads and writes are split into pieces, because the ring's thread copies the data of a write.
const PIECE_BYTES_MAX: usize = 1 << 20;
const CREATE_MODE: libc::mode_t = 0o600;
const PUNCH_MODE: i32 = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
/// Workers per ring, started on demand. There are enough that a sync never waits behind slow reads.
pub(crate) const WORKERS_MAX: u32 = 64;

/// How a write becomes durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FlushForm {
    /// An `fdatasync` is linked after the write. It also covers earlier writes.
    Linked,
    /// The write uses `RWF_DSYNC`, which covers only its own bytes.
    Dsync,
}

/// An operation for [`crate::Ring::call`].
#[derive(Debug)]
pub enum FileCall {
    /// Opens `name` in a directory, with the flags of open(2). A new file is accessible only to its owner.
    Open { name: CString, flags: i32 },
    /// Removes `name` from a directory.
    Unlink { name: CString },
    /// Writes all bytes: in place if they start at a multiple of 4096, and otherwise from an aligned copy.
    Write { offset: u64, bytes: Vec<u8>, flush: Option<FlushForm> },
    /// Reads `bytes` bytes, or fewer at the end of the file.
    Read { offset: u64, bytes: usize },
    /// Calls fdatasync(2).
    SyncData,
    /// Calls fsync(2).
    SyncAll,
    /// Punches a hole: frees the range without changing the file's size.
    Punch { offset: u64, bytes: u64 },
}

/// The result of a [`FileCall`].
#[derive(Debug)]
pub enum FileOutcome {
    Opened(File),
    /// The call succeeded. For a read, this holds the bytes.
    Done(Vec<u8>),
    /// The call failed. For a write, this returns the caller's bytes.
    Failed(io::Error, Vec<u8>),
    /// A sync failed, so the state of the data on disk is unknown.
    SyncFailed(io::Error),
}

/// A file call in flight. It may move, because the kernel points only into its heap buffers.
pub(crate) struct FileOperation {
    pub file: Arc<File>,
    /// Holds the piece that is being written, unless the caller's bytes are aligned.
    pub staging: Vec<u8>,
    call: FileCall,
    pub is_urgent: bool,
    /// How fallocate(2) treats the range of a [`FileCall::Punch`].
    range_mode: i32,
    read: Vec<u8>,
    written: usize,
    /// The results of the call and of its linked sync. Each is `None` until the kernel completes it.
    results: [Option<i32>; 2],
}

impl FileOperation {
    pub fn new(file: Arc<File>, call: FileCall, is_urgent: bool, staging: Vec<u8>) -> FileOperation {
        FileOperation {
            file,
            staging,
            call,
            is_urgent,
            range_mode: PUNCH_MODE,
            read: Vec::new(),
            written: 0,
            results: [None; 2],
        }
    }

    pub fn allocation(file: Arc<File>, offset: u64, bytes: u64) -> FileOperation {
        let punch = FileOperation::new(file, FileCall::Punch { offset, bytes }, false, Vec::new());
        FileOperation { range_mode: libc::FALLOC_FL_KEEP_SIZE, ..punch }
    }

    /// The submission entry for the remaining work, and the sync linked after it, if any.
    pub fn entries(&mut self, ticket: u32) -> (Entry, Option<Entry>) {
        let file = types::Fd(self.file.as_raw_fd());
        let (entry, linked) = match &self.call {
            FileCall::Open { name, flags } => (
                opcode::OpenAt::new(file, name.as_ptr())
                    .flags(flags | libc::O_CLOEXEC)
                    .mode(CREATE_MODE)
                    .build(),
                None,
            ),
            FileCall::Unlink { name } => (opcode::UnlinkAt::new(file, name.as_ptr()).build(), None),
            FileCall::Write { offset, bytes, flush } => {
                let (piece, flush) = next_piece(&mut self.staging, &bytes[self.written..], *flush);
                write(file, offset + self.written as u64, piece, flush)
            }
            FileCall::Read { offset, bytes } => {
                let had = self.read.len();
                let piece = (bytes - had).min(PIECE_BYTES_MAX);
                self.read.reserve(piece);
                let room = self.read.spare_capacity_mut().as_mut_ptr().cast();
                (opcode::Read::new(file, room, piece as u32).offset(offset + had as u64).build(), None)
            }
            FileCall::SyncData => (sync_data(file), None),
            FileCall::SyncAll => (opcode::Fsync::new(file).build(), None),
            FileCall::Punch { offset, bytes } => {
                (opcode::Fallocate::new(file, *bytes).offset(*offset).mode(self.range_mode).build(), None)
            }
        };
        self.results = [None, linked.is_none().then_some(0)];
        let entry = entry.flags(if self.is_urgent { Flags::empty() } else { Flags::ASYNC });
        (
            entry.user_data(Kind::File.token(ticket)),
            linked.map(|sync| sync.user_data(Kind::LinkedSync.token(ticket))),
        )
    }

    /// Makes the whole call with blocking system calls.
    pub fn perform(&mut self) -> FileOutcome {
        loop {
            let results = self.perform_step();
            if let Some(outcome) = self.outcome(results) {
                return outcome;
            }
        }
    }

    /// The blocking equivalent of [`FileOperation::entries`]: returns the results of both entries.
    fn perform_step(&mut self) -> (i32, i32) {
        let (file, mut needs_sync) = (self.file.as_raw_fd(), false);
        // SAFETY: the file is open, and each pointer is valid for the length that is passed with it.
        let result = system_call(|| unsafe {
            match &self.call {
                FileCall::Open { name, flags } => {
                    libc::openat(file, name.as_ptr(), flags | libc::O_CLOEXEC, CREATE_MODE) as isize
                }
                FileCall::Unlink { name } => libc::unlinkat(file, name.as_ptr(), 0) as isize,
                FileCall::Write { offset, bytes, flush } => {
                    let (piece, flush) = next_piece(&mut self.staging, &bytes[self.written..], *flush);
                    let vector =
                        libc::iovec { iov_base: piece.as_ptr().cast_mut().cast(), iov_len: piece.len() };
                    let flags = if flush == Some(FlushForm::Dsync) { libc::RWF_DSYNC } else { 0 };
                    let offset = (offset + self.written as u64) as i64;
                    let written = libc::pwritev2(file, &raw const vector, 1, offset, flags);
                    needs_sync = flush == Some(FlushForm::Linked) && written == piece.len() as isize;
                    written
                }
                FileCall::Read { offset, bytes } => {
                    let had = self.read.len();
                    let piece = (bytes - had).min(PIECE_BYTES_MAX);
                    self.read.reserve(piece);
                    let into = self.read.spare_capacity_mut().as_mut_ptr().cast();
                    libc::pread(file, into, piece, (offset + had as u64) as i64)
                }
                FileCall::SyncData => libc::fdatasync(file) as isize,
                FileCall::SyncAll => libc::fsync(file) as isize,
                FileCall::Punch { offset, bytes } => {
                    libc::fallocate(file, self.range_mode, *offset as i64, *bytes as i64) as isize
                }
            }
        });
        // SAFETY: no pointers are passed.
        (result, if needs_sync { system_call(|| unsafe { libc::fdatasync(file) as isize }) } else { 0 })
    }

    /// Records the result of one entry. Returns both results once the kernel has completed both entries.
    pub fn note(&mut self, kind: Kind, result: i32) -> Option<(i32, i32)> {
        self.results[usize::from(kind == Kind::LinkedSync)] = Some(result);
        self.results[0].zip(self.results[1])
    }

    /// Interprets the results. Returns `None` if the call needs another step.
    pub fn outcome(&mut self, (result, synced): (i32, i32)) -> Option<FileOutcome> {
        let error = |result: i32| io::Error::from_raw_os_error(-result);
        Some(match (&mut self.call, result) {
            (
                FileCall::SyncData
                | FileCall::SyncAll
                | FileCall::Write { flush: Some(FlushForm::Dsync), .. },
                ..0,
            ) => FileOutcome::SyncFailed(error(result)),
            (FileCall::Write { bytes, .. }, ..0) => FileOutcome::Failed(error(result), std::mem::take(bytes)),
            (_, ..0) => FileOutcome::Failed(error(result), Vec::new()),
            // SAFETY: the kernel has just created this descriptor, and it has no other owner.
            (FileCall::Open { .. }, _) => FileOutcome::Opened(unsafe { File::from_raw_fd(result) }),
            (FileCall::Write { bytes, .. }, _) => {
                self.written += result as usize;
                let is_short = self.written < bytes.len();
                // A short write cancels the linked sync, which is submitted again after the remaining bytes.
                if synced < 0 && !(is_short && synced == -libc::ECANCELED) {
                    return Some(FileOutcome::SyncFailed(error(synced)));
                }
                match (is_short, result) {
                    (true, 0) => FileOutcome::Failed(io::ErrorKind::WriteZero.into(), std::mem::take(bytes)),
                    (true, _) => return None,
                    (false, _) => FileOutcome::Done(Vec::new()),
                }
            }
            (FileCall::Read { bytes, .. }, _) => {
                // SAFETY: the kernel has filled `result` bytes of the spare capacity that was passed to it.
                unsafe { self.read.set_len(self.read.len() + result as usize) };
                if result > 0 && self.read.len() < *bytes {
                    return None;
                }
                FileOutcome::Done(std::mem::take(&mut self.read))
            }
            _ => FileOutcome::Done(Vec::new()),
        })
    }
}

/// Builds the entries for a write and its flush.
fn write(file: types::Fd, offset: u64, bytes: &[u8], flush: Option<FlushForm>) -> (Entry, Option<Entry>) {
    let write = opcode::Write::new(file, bytes.as_ptr(), bytes.len() as u32).offset(offset);
    match flush {
        None => (write.build(), None),
        Some(FlushForm::Linked) => (write.build().flags(Flags::IO_LINK), Some(sync_data(file))),
        Some(FlushForm::Dsync) => (write.rw_flags(libc::RWF_DSYNC).build(), None),
    }
}

fn sync_data(file: types::Fd) -> Entry {
    opcode::Fsync::new(file).flags(types::FsyncFlags::DATASYNC).build()
}

/// The next piece of a write, at an aligned address. A linked sync follows only the last piece.
fn next_piece<'s>(
    staging: &'s mut Vec<u8>,
    rest: &'s [u8],
    flush: Option<FlushForm>,
) -> (&'s [u8], Option<FlushForm>) {
    let piece = &rest[..rest.len().min(PIECE_BYTES_MAX)];
    let piece = if piece.as_ptr().addr().is_multiple_of(ALIGNMENT) { piece } else { stage(staging, piece) };
    (piece, flush.filter(|&form| form == FlushForm::Dsync || piece.len() == rest.len()))
}

/// Copies `bytes` to an aligned position in `staging`.
fn stage<'s>(staging: &'s mut Vec<u8>, bytes: &[u8]) -> &'s [u8] {
    staging.clear();
    staging.reserve_exact(bytes.len().next_power_of_two() + ALIGNMENT);
    let start = staging.as_ptr().align_offset(ALIGNMENT);
    staging.resize(start, 0);
    staging.extend_from_slice(bytes);
    &staging[start..]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flush() -> FileOperation {
        let call = FileCall::Write {
            offset: 0,
            bytes: [[1; 4096], [2; 4096]].concat(),
            flush: Some(FlushForm::Linked),
        };
        FileOperation::new(File::open("/dev/null").expect("it opens").into(), call, true, Vec::new())
    }

    fn answer(operation: &mut FileOperation, written: i32, synced: i32) -> Option<FileOutcome> {
        assert!(operation.entries(0).1.is_some(), "a sync is linked");
        assert_eq!(operation.note(Kind::File, written), None, "the sync is awaited");
        let results = operation.note(Kind::LinkedSync, synced).expect("both");
        operation.outcome(results)
    }

    #[test]
    fn a_short_write_goes_on_and_is_synced_behind_its_rest() {
        let mut operation = flush();
        assert!(answer(&mut operation, 4096, -libc::ECANCELED).is_none());
        assert!(matches!(answer(&mut operation, 4096, 0), Some(FileOutcome::Done(_))));
        assert_eq!(operation.written, 8192);
    }

    #[test]
    fn only_an_unaligned_piece_is_copied() {
        let bytes: Vec<u8> = (0..3 * ALIGNMENT).map(|place| (place % 251) as u8).collect();
        let start = bytes.as_ptr().align_offset(ALIGNMENT);
        for shift in [0, 1, 512] {
            let (mut staging, rest) = (Vec::new(), &bytes[start + shift..][..ALIGNMENT]);
            let (piece, _) = next_piece(&mut staging, rest, None);
            assert!(piece == rest && piece.as_ptr().addr().is_multiple_of(ALIGNMENT));
            assert_eq!(piece.as_ptr() == rest.as_ptr(), shift == 0);
        }
    }

    #[test]
    fn a_failed_sync_is_never_tried_again_nor_taken_for_a_failed_write() {
        for (written, error) in [(8192, libc::ENOSPC), (8192, libc::ECANCELED), (4096, libc::EIO)] {
            assert!(matches!(answer(&mut flush(), written, -error), Some(FileOutcome::SyncFailed(_))));
        }
        assert!(matches!(
            answer(&mut flush(), -libc::ENOSPC, -libc::ECANCELED),
            Some(FileOutcome::Failed(..))
        ));
    }
}
