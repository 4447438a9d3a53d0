//! The ring's methods for sockets, and the decoding of raw completions.

use crate::address::Address;
use crate::completion::{AcceptOutcome, Completion, ReceiveOutcome};
use crate::connect::ConnectOperation;
use crate::doorbell::Doorbell;
use crate::raw::RawCompletion;
use crate::rights::Rights;
use crate::ring::{Driver, Ring, dispatch};
use crate::send::{Chunk, SendOperation};
use crate::slot::Slot;
use crate::token::Kind;
use std::io;
use std::os::fd::{BorrowedFd, OwnedFd};

/// Maximum number of idle send operations kept for reuse.
const IDLE_SENDS_MAX: usize = 1024;

impl Ring {
    /// Puts a descriptor into the table at `slot`. With [direct descriptors](crate::has_direct_descriptors)
    /// the original is closed, and no longer counts against RLIMIT_NOFILE.
    pub fn install(&mut self, slot: Slot, descriptor: OwnedFd) -> io::Result<()> {
        assert!(slot.0 < self.slots(), "slot {} lies outside the table", slot.0);
        dispatch!(self.install(slot, descriptor))
    }

    /// Moves a connected socket into a free slot. Unlike [`Ring::install`], this cannot collide with accepts.
    /// It completes once, as [`Completion::Accepted`] with `ticket` in place of the listener's number.
    pub fn adopt(&mut self, ticket: u32, descriptor: OwnedFd) -> io::Result<()> {
        dispatch!(self.adopt(ticket, descriptor))
    }

    /// Accepts connections into free slots until it is cancelled. `listener` is a number that the caller
    /// chooses to identify the completions.
    pub fn accept(&mut self, listener: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        dispatch!(self.accept(listener, descriptor))
    }

    /// Cancels [`Ring::accept`], which then reports [`AcceptOutcome::Ended`].
    pub fn cancel_accept(&mut self, listener: u32) -> io::Result<()> {
        dispatch!(self.cancel(Kind::Accept, listener))
    }

    /// Waits once for a connection in a listener's backlog, for a caller that accepts it as an ordinary
    /// descriptor. The ring then reports [`Completion::Doorbell`], and [`Ring::next_backlog`] returns
    /// `listener`. The descriptor must stay open until then, or until [`Ring::cancel_backlog`].
    pub fn watch_backlog(&mut self, listener: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        dispatch!(self.watch_backlog(listener, descriptor))
    }

    /// Cancels [`Ring::watch_backlog`]. The listener may still be reported once.
    pub fn cancel_backlog(&mut self, listener: u32) -> io::Result<()> {
        dispatch!(self.cancel(Kind::Backlog, listener))
    }

    /// The next listener for which [`Ring::watch_backlog`] has completed.
    #[inline]
    pub fn next_backlog(&mut self) -> Option<u32> {
        self.backlogs.pop_front()
    }

    /// Looks up the peer address of an accepted connection, and completes with [`Completion::Peer`]. A slot
    /// has at most one look-up in flight. The peer of a Unix socket has no address.
    pub fn look_up_peer(&mut self, slot: Slot) -> io::Result<()> {
        dispatch!(self.look_up_peer(slot))
    }

    /// Cancels [`Ring::look_up_peer`] if it is still in flight. It then completes without an address.
    pub fn cancel_look_up(&mut self, slot: Slot) -> io::Result<()> {
        dispatch!(self.cancel(Kind::Peer, slot.0))
    }

    /// Makes each [`Ring::receive`] end with the buffer that brings its total to `bytes`. Returns whether the
    /// backend supports this, which needs epoll or Linux 6.17 or newer. Call it before any other operation.
    ///
    /// Without that support, the ring cancels a receive that has left data behind 32 times. The caller gets
    /// [`ReceiveOutcome::Cancelled`] and receives again, which also finds a reset that the kernel has missed.
    pub fn limit_receives(&mut self, bytes: u32) -> io::Result<bool> {
        let outside = Slot(self.slots());
        let is_known = match &mut self.driver {
            Driver::Uring(uring) => uring.can_limit_receives(outside)?,
            Driver::Epoll(_) => true,
        };
        self.receive_bytes_max = if is_known { bytes } else { 0 };
        Ok(is_known)
    }

    /// Limits the bytes that the kernel copies per operation, for operations started from now on. A receive
    /// ends after `receive_bytes`, but only if [`Ring::limit_receives`] is in effect. A send reports
    /// [`Completion::SentPart`] after `send_bytes` and continues.
    pub fn set_portions(&mut self, receive_bytes: u32, send_bytes: u32) {
        assert!(receive_bytes > 0 && send_bytes > 0, "an operation gets on");
        (self.receive_portion, self.send_portion) = (receive_bytes, send_bytes);
    }

    /// Receives into provided buffers until the stream ends, an error occurs, the receive is cancelled, the
    /// buffers run out, or its byte limit is reached.
    pub fn receive(&mut self, slot: Slot) -> io::Result<()> {
        self.receive_within(slot, self.receive_portion)
    }

    fn receive_within(&mut self, slot: Slot, bytes: u32) -> io::Result<()> {
        dispatch!(self.receive(slot, self.receive_bytes_max.min(bytes)))
    }

    /// Like [`Ring::receive`], but with a quota: it ends once it has received the capacity of `buffers`
    /// buffers. If [`Ring::limit_receives`] is not in effect, it fills only one buffer.
    pub fn receive_ration(&mut self, slot: Slot, buffers: u16) -> io::Result<()> {
        if buffers > 1 && self.receive_bytes_max > 0 {
            return self.receive_within(slot, self.buffers.buffer_bytes.saturating_mul(buffers.into()));
        }
        dispatch!(self.receive_once(slot))
    }

    /// Cancels [`Ring::receive`] or [`Ring::receive_ration`]. Bytes already received are still reported.
    pub fn cancel_receive(&mut self, slot: Slot) -> io::Result<()> {
        dispatch!(self.cancel(Kind::Receive, slot.0))
    }

    /// Sends 1 to 256 chunks in order, and returns them in [`Completion::Sent`]. A slot has at most one send
    /// in flight.
    pub fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()> {
        let operation = self.new_send(slot, chunks);
        self.send_next_portion(slot, operation)
    }

    /// Like [`Ring::send`], on a Unix socket. The peer receives the descriptors with the first byte.
    pub fn send_descriptors(
        &mut self,
        slot: Slot,
        chunks: Vec<Chunk>,
        descriptors: Vec<OwnedFd>,
    ) -> io::Result<()> {
        let mut operation = self.new_send(slot, chunks);
        operation.attach(Rights::new(descriptors));
        self.send_next_portion(slot, operation)
    }

    #[inline]
    fn new_send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> Box<SendOperation> {
        let index = slot.0 as usize;
        if self.sends.len() <= index {
            self.sends.resize_with(index + 1, || None);
        }
        assert!(self.sends[index].is_none(), "one send at a time a slot");
        let mut operation = self.idle_sends.pop().unwrap_or_else(|| Box::new(SendOperation::new()));
        operation.load(chunks);
        operation
    }

    fn send_next_portion(&mut self, slot: Slot, operation: Box<SendOperation>) -> io::Result<()> {
        let operation = self.sends[slot.0 as usize].insert(operation);
        operation.prepare(self.send_portion);
        dispatch!(self.send(slot, operation))
    }

    /// Connects an installed socket.
    pub fn connect(&mut self, slot: Slot, address: &Address) -> io::Result<()> {
        let index = slot.0 as usize;
        if self.connects.len() <= index {
            self.connects.resize_with(index + 1, || None);
        }
        assert!(self.connects[index].is_none(), "one connect at a time a slot");
        let (address, address_bytes) = address.raw();
        let operation = self.connects[index].insert(Box::new(ConnectOperation { address, address_bytes }));
        dispatch!(self.connect(slot, operation))
    }

    /// Shuts down both directions. Sends fail, and receives report the end of the stream. A receive can miss
    /// the shutdown, so cancel it as well.
    pub fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        self.shut(slot, libc::SHUT_RDWR)
    }

    /// Shuts down the sending direction. The peer reads the end of the stream.
    pub fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()> {
        self.shut(slot, libc::SHUT_WR)
    }

    fn shut(&mut self, slot: Slot, how: i32) -> io::Result<()> {
        self.shutting.entry(slot).or_default().under_way += 1;
        dispatch!(self.shut_down(slot, how))
    }

    /// Closes the socket and frees its slot.
    ///
    /// The close waits for any shutdown in flight. The kernel runs a shutdown on another thread and looks up
    /// the slot only then, so it could otherwise shut down the slot's next connection.
    pub fn close(&mut self, slot: Slot) -> io::Result<()> {
        match self.shutting.get_mut(&slot) {
            Some(shutting) => {
                shutting.then_close = true;
                Ok(())
            }
            None => self.close_now(slot),
        }
    }

    fn close_now(&mut self, slot: Slot) -> io::Result<()> {
        dispatch!(self.close(slot))
    }

    /// Reports [`Completion::Doorbell`] whenever another thread rings the doorbell. A ring has at most one.
    pub fn listen_to(&mut self, doorbell: &Doorbell) -> io::Result<()> {
        assert!(self.doorbell.is_none(), "one doorbell a ring");
        self.doorbell = Some(doorbell.clone());
        self.arm_doorbell()
    }

    fn arm_doorbell(&mut self) -> io::Result<()> {
        let Some(doorbell) = &self.doorbell else { return Ok(()) };
        dispatch!(self.watch_doorbell(doorbell.descriptor()))
    }

    pub(crate) fn interpret(&mut self, raw: RawCompletion) -> Option<Completion> {
        let RawCompletion { kind, index, result, .. } = raw;
        let slot = Slot(index);
        let error = (result < 0).then(|| io::Error::from_raw_os_error(-result));
        match kind {
            Kind::Receive => Some(Completion::Received { slot, outcome: self.received(raw) }),
            Kind::Send => Some(self.sent(slot, result, error)),
            Kind::Accept | Kind::Adopt => {
                let outcome = match error {
                    Some(error) => AcceptOutcome::Ended(error),
                    None => AcceptOutcome::Connection(Slot(result as u32)),
                };
                Some(Completion::Accepted { listener: index, outcome, armed: raw.more })
            }
            Kind::Connect => {
                self.connects[index as usize] = None;
                Some(Completion::Connected { slot, error })
            }
            Kind::ShutDown => {
                self.shut_finished(slot);
                Some(Completion::ShutDown { slot })
            }
            Kind::Close => Some(Completion::Closed { slot }),
            Kind::Doorbell => {
                if let Some(doorbell) = &self.doorbell {
                    doorbell.silence();
                }
                if !raw.more {
                    self.arm_doorbell().expect("the submission queue takes an entry after an enter");
                }
                Some(Completion::Doorbell)
            }
            Kind::Backlog if result == -libc::ECANCELED => None,
            Kind::Backlog => {
                self.backlogs.push_back(index);
                Some(Completion::Doorbell)
            }
            Kind::Cancel | Kind::Release => None,
            Kind::File | Kind::LinkedSync => self.called(raw),
            Kind::Peer => dispatch!(self.finish_look_up(slot, result)),
        }
    }

    fn shut_finished(&mut self, slot: Slot) {
        let Some(shutting) = self.shutting.get_mut(&slot) else { return };
        shutting.under_way -= 1;
        if shutting.under_way == 0 {
            let then_close = shutting.then_close;
            self.shutting.remove(&slot);
            if then_close {
                self.close_now(slot).expect("the submission queue takes an entry after an enter");
            }
        }
    }

    fn received(&mut self, raw: RawCompletion) -> ReceiveOutcome {
        let armed = raw.more;
        match (raw.result, raw.buffer) {
            (result @ 1.., Some(id)) => {
                ReceiveOutcome::Data { buffer: self.buffers.lend(id, result as u32), armed }
            }
            (0, buffer) => {
                // At the end of the stream, the completion may still carry a buffer that the kernel had
                // selected.
                if let Some(id) = buffer {
                    let unused = self.buffers.lend(id, 0);
                    self.buffers.recycle(unused);
                }
                ReceiveOutcome::EndOfStream
            }
            (result, _) => match -result {
                libc::ENOBUFS if self.buffers.give_spare() => ReceiveOutcome::Cancelled,
                libc::ENOBUFS => ReceiveOutcome::BuffersExhausted,
                libc::ECANCELED => ReceiveOutcome::Cancelled,
                error => ReceiveOutcome::Failed(io::Error::from_raw_os_error(error)),
            },
        }
    }

    fn sent(&mut self, slot: Slot, result: i32, error: Option<io::Error>) -> Completion {
        let mut operation = self.sends[slot.0 as usize].take().expect("a send completes once");
        operation.detach();
        if error.is_none() && result > 0 {
            operation.advance(result as usize);
            if !operation.done() {
                self.send_next_portion(slot, operation)
                    .expect("the submission queue takes an entry after an enter");
                return Completion::SentPart { slot };
            }
        }
        let bytes = operation.sent_bytes();
        let chunks = operation.unload();
        if self.idle_sends.len() < IDLE_SENDS_MAX {
            self.idle_sends.push(operation);
        }
        Completion::Sent { slot, bytes, error, chunks }
    }
}
