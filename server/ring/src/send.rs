//! Sends in flight: the ring owns the bytes until the kernel is done with them.
#![allow(unsafe_code)]

use crate::buffers::LentBuffer;
use crate::raw::system_call;
use crate::rights::Rights;
use crate::uring::Target;
use bytes::Bytes;
use io_uring::{opcode, squeue};
use std::os::fd::{AsRawFd, BorrowedFd};

/// Maximum number of chunks in one send. The kernel's limit is `UIO_MAXIOV`, which is 1024.
pub(crate) const CHUNKS_MAX: usize = 256;
/// Without `MSG_WAITALL`: short sends show the caller that a slow peer is still reading.
const FLAGS: i32 = libc::MSG_NOSIGNAL;

/// Bytes to send.
#[derive(Debug)]
pub enum Chunk {
    /// A buffer that the caller owns, and gets back for reuse.
    Owned(Vec<u8>),
    /// Bytes shared with other connections.
    Shared(Bytes),
    /// A received buffer, sent without copying it.
    Received(LentBuffer),
}

impl Chunk {
    pub fn bytes(&self) -> &[u8] {
        match self {
            Chunk::Owned(bytes) => bytes,
            Chunk::Shared(bytes) => bytes,
            Chunk::Received(buffer) => buffer.bytes(),
        }
    }
}

/// One send in flight. Its owner boxes it, because the kernel holds pointers into it.
pub(crate) struct SendOperation {
    chunks: Vec<Chunk>,
    vectors: Vec<libc::iovec>,
    message: libc::msghdr,
    rights: Option<Rights>,
    total_bytes: usize,
    sent_bytes: usize,
}

// SAFETY: the raw pointers refer only to memory this value owns.
unsafe impl Send for SendOperation {}

impl SendOperation {
    pub(crate) fn new() -> SendOperation {
        SendOperation {
            chunks: Vec::new(),
            vectors: Vec::new(),
            // SAFETY: an all-zero msghdr is a valid empty one.
            message: unsafe { std::mem::zeroed() },
            rights: None,
            total_bytes: 0,
            sent_bytes: 0,
        }
    }

    pub(crate) fn load(&mut self, chunks: Vec<Chunk>) {
        assert!(self.chunks.is_empty(), "one send at a time a connection");
        assert!(!chunks.is_empty() && chunks.len() <= CHUNKS_MAX, "1..=256 chunks a send");
        self.total_bytes = chunks.iter().map(|chunk| chunk.bytes().len()).sum();
        self.sent_bytes = 0;
        self.chunks = chunks;
    }

    pub(crate) fn attach(&mut self, rights: Rights) {
        self.rights.insert(rights).attach_to(&mut self.message);
    }

    /// Removes the descriptors, which were sent with the first bytes. Call it after each completion.
    #[inline]
    pub(crate) fn detach(&mut self) {
        (self.rights, self.message.msg_controllen) = (None, 0);
    }

    pub(crate) fn unload(&mut self) -> Vec<Chunk> {
        self.vectors.clear();
        std::mem::take(&mut self.chunks)
    }

    pub(crate) fn advance(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
        assert!(self.sent_bytes <= self.total_bytes, "the kernel sent more than it was given");
    }

    pub(crate) fn sent_bytes(&self) -> usize {
        self.sent_bytes
    }

    pub(crate) fn done(&self) -> bool {
        self.sent_bytes == self.total_bytes
    }

    /// Selects the next `portion` bytes to send.
    pub(crate) fn prepare(&mut self, portion: u32) {
        let (mut skip, mut room) = (self.sent_bytes, portion as usize);
        self.vectors.clear();
        for chunk in &self.chunks {
            let bytes = chunk.bytes();
            if skip >= bytes.len() {
                skip -= bytes.len();
                continue;
            }
            let rest = &bytes[skip..bytes.len().min(skip + room)];
            (skip, room) = (0, room - rest.len());
            let iov_base = rest.as_ptr().cast_mut().cast();
            self.vectors.push(libc::iovec { iov_base, iov_len: rest.len() });
            if room == 0 {
                break;
            }
        }
        self.message.msg_iov = self.vectors.as_mut_ptr();
        self.message.msg_iovlen = self.vectors.len();
    }

    /// Sends the prepared bytes with a system call.
    pub(crate) fn perform(&self, socket: BorrowedFd<'_>) -> i32 {
        // SAFETY: the vectors point into the chunks, which this operation owns.
        system_call(|| unsafe {
            match self.vectors[..] {
                [only] if self.rights.is_none() => {
                    libc::send(socket.as_raw_fd(), only.iov_base, only.iov_len, FLAGS)
                }
                _ => libc::sendmsg(socket.as_raw_fd(), &raw const self.message, FLAGS),
            }
        })
    }

    /// The submission for the prepared bytes. The operation must stay where it is until it completes.
    pub(crate) fn entry(&self, Target { number, flags }: Target) -> squeue::Entry {
        if let [only] = self.vectors[..]
            && self.rights.is_none()
        {
            let send = opcode::Send::new(number, only.iov_base.cast(), only.iov_len as u32).flags(FLAGS);
            return send.build().flags(flags);
        }
        let message = std::ptr::from_ref(&self.message);
        opcode::SendMsg::new(number, message).flags(FLAGS as u32).build().flags(flags)
    }
}
