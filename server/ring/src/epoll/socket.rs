//! A non-blocking socket with edge-triggered readiness, and the operations that wait for it.
#![allow(unsafe_code)]

use super::poller::Poller;
use crate::buffers::BufferRing;
use crate::connect::ConnectOperation;
use crate::raw::{RawCompletion, system_call};
use crate::send::SendOperation;
use crate::slot::Slot;
use crate::token::Kind;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::ptr::NonNull;

const READ_EVENTS: i32 = libc::EPOLLIN | libc::EPOLLRDHUP | libc::EPOLLPRI | libc::EPOLLET;
/// After these events a short read does not show that the socket is drained: the end of the stream, an
/// error or data behind an urgent mark may follow without another event.
const EXCEPTIONAL_EVENTS: i32 = libc::EPOLLRDHUP | libc::EPOLLHUP | libc::EPOLLERR | libc::EPOLLPRI;
/// Buffers that one socket fills per turn, as with io_uring.
const READS_PER_TURN: usize = 32;

pub(super) struct Socket {
    pub descriptor: OwnedFd,
    slot: Slot,
    /// Bytes after which the armed receive ends.
    pub receive: Option<u64>,
    /// The ring keeps the operation in place and unchanged until it completes.
    pub send: Option<NonNull<SendOperation>>,
    pub connect: Option<Box<ConnectOperation>>,
    /// The socket is in the driver's queue of sockets to read.
    pub is_queued: bool,
    is_readable: bool,
    is_exceptional: bool,
    watches_writes: bool,
}

impl Socket {
    pub fn register(poller: &Poller, slot: Slot, descriptor: OwnedFd) -> io::Result<Socket> {
        poller.control(libc::EPOLL_CTL_ADD, descriptor.as_fd(), READ_EVENTS, Kind::Receive.token(slot.0))?;
        Ok(Socket {
            descriptor,
            slot,
            receive: None,
            send: None,
            connect: None,
            is_queued: false,
            is_readable: false,
            is_exceptional: false,
            watches_writes: false,
        })
    }

    pub fn note_events(&mut self, events: i32) {
        self.is_exceptional = events & EXCEPTIONAL_EVENTS != 0;
        self.is_readable |= self.is_exceptional || events & libc::EPOLLIN != 0;
    }

    pub fn can_receive(&self) -> bool {
        self.is_readable && self.receive.is_some()
    }

    pub fn read(&mut self, buffers: &mut BufferRing, done: &mut Vec<RawCompletion>) {
        for _ in 0..READS_PER_TURN {
            let Some(bytes_left) = self.receive.filter(|_| self.is_readable) else { return };
            let Some((id, into)) = buffers.front() else { return self.end_receive(-libc::ENOBUFS, done) };
            let (socket, capacity) = (self.descriptor.as_raw_fd(), into.len());
            // SAFETY: the kernel writes at most `capacity` bytes of the exclusively borrowed buffer.
            let result = system_call(|| unsafe { libc::recv(socket, into.as_mut_ptr().cast(), capacity, 0) });
            if result == -libc::EAGAIN {
                self.is_readable = false;
            } else if result <= 0 {
                self.end_receive(result, done);
            } else {
                buffers.pop_front();
                self.is_readable = result as usize == capacity || self.is_exceptional;
                self.receive = bytes_left.checked_sub(result as u64).filter(|&left| left > 0);
                let (index, more) = (self.slot.0, self.receive.is_some());
                done.push(RawCompletion { kind: Kind::Receive, index, result, more, buffer: Some(id) });
            }
        }
    }

    pub fn end_receive(&mut self, result: i32, done: &mut Vec<RawCompletion>) {
        done.extend(self.receive.take().map(|_| RawCompletion::last(Kind::Receive, self.slot.0, result)));
    }

    /// Attempts the pending send, if there is one.
    pub fn write(&mut self, poller: &Poller, done: &mut Vec<RawCompletion>) -> io::Result<()> {
        let Some(operation) = self.send else { return Ok(()) };
        // SAFETY: the operation has not completed, so the ring has neither moved nor changed it.
        let result = unsafe { operation.as_ref() }.perform(self.descriptor.as_fd());
        if result == -libc::EAGAIN {
            return self.watch_writes(poller);
        }
        self.send = None;
        done.push(RawCompletion::last(Kind::Send, self.slot.0, result));
        Ok(())
    }

    /// Starts or checks the pending connect. Returns whether it must be retried without an event, as when a
    /// Unix listener's backlog is full.
    pub fn try_connect(&mut self, poller: &Poller, done: &mut Vec<RawCompletion>) -> io::Result<bool> {
        let Some(operation) = &self.connect else { return Ok(false) };
        let (socket, address) = (self.descriptor.as_raw_fd(), (&raw const operation.address).cast());
        // SAFETY: the address is valid for its stated length.
        let result =
            system_call(|| unsafe { libc::connect(socket, address, operation.address_bytes) as isize });
        match -result {
            libc::EAGAIN => return Ok(true),
            libc::EINPROGRESS | libc::EALREADY => self.watch_writes(poller)?,
            _ => {
                self.connect = None;
                done.push(RawCompletion::last(Kind::Connect, self.slot.0, result));
            }
        }
        Ok(false)
    }

    pub fn shut_down(&self, how: i32) -> i32 {
        // SAFETY: no pointers are passed.
        system_call(|| unsafe { libc::shutdown(self.descriptor.as_raw_fd(), how) as isize })
    }

    /// Closes the socket and cancels its operations.
    pub fn close(mut self, done: &mut Vec<RawCompletion>) {
        self.end_receive(-libc::ECANCELED, done);
        let pending = [self.send.map(|_| Kind::Send), self.connect.map(|_| Kind::Connect)];
        done.extend(
            pending
                .into_iter()
                .flatten()
                .map(|kind| RawCompletion::last(kind, self.slot.0, -libc::ECANCELED)),
        );
    }

    /// Not done at registration, because a Unix socket then has an event whenever its peer reads.
    fn watch_writes(&mut self, poller: &Poller) -> io::Result<()> {
        if std::mem::replace(&mut self.watches_writes, true) {
            return Ok(());
        }
        let (events, token) = (READ_EVENTS | libc::EPOLLOUT, Kind::Receive.token(self.slot.0));
        poller.control(libc::EPOLL_CTL_MOD, self.descriptor.as_fd(), events, token)
    }
}
