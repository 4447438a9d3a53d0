//! The table of sockets and listeners, and the turn that serves the ready ones.

use super::poller::Poller;
use super::socket::Socket;
use super::workers::{Job, Workers};
use crate::buffers::BufferRing;
use crate::completion::Completion;
use crate::connect::ConnectOperation;
use crate::doorbell::Doorbell;
use crate::file::{FileOperation, FileOutcome};
use crate::raw::{RawCompletion, Wait, negated};
use crate::send::SendOperation;
use crate::slot::{FreeSlots, Slot};
use crate::token::Kind;
use socket2::SockRef;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

const EVENTS_PER_TURN: usize = 256;
const ACCEPTS_PER_TURN: usize = 32;
const CONNECT_RETRY: Duration = Duration::from_millis(1);

pub(crate) struct Epoll {
    poller: Poller,
    events: Vec<libc::epoll_event>,
    /// By slot.
    sockets: Vec<Option<Socket>>,
    free_slots: FreeSlots,
    /// Duplicates of the listeners that are accepting, by number. They are level-triggered.
    listeners: BTreeMap<u32, socket2::Socket>,
    /// Readable sockets with an armed receive, oldest first.
    to_read: VecDeque<Slot>,
    to_connect: Vec<Slot>,
    /// Completions that the next turn makes visible.
    done: Vec<RawCompletion>,
    visible: VecDeque<RawCompletion>,
    /// One for each completion of `Kind::File`, in the same order.
    file_results: VecDeque<(FileOperation, FileOutcome)>,
    workers: Workers,
    /// Declared after `workers`, so it is closed after their last write.
    held: Option<OwnedFd>,
}

impl Epoll {
    pub fn new(slots: u32) -> io::Result<Epoll> {
        let (poller, files_done) = (Poller::new()?, Doorbell::new()?);
        poller.control(libc::EPOLL_CTL_ADD, files_done.descriptor(), libc::EPOLLIN, Kind::File.token(0))?;
        Ok(Epoll {
            poller,
            events: vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_PER_TURN],
            sockets: Vec::new(),
            free_slots: FreeSlots::new(slots),
            listeners: BTreeMap::new(),
            to_read: VecDeque::new(),
            to_connect: Vec::new(),
            done: Vec::new(),
            visible: VecDeque::new(),
            file_results: VecDeque::new(),
            workers: Workers::new(files_done),
            held: None,
        })
    }

    pub fn turn(&mut self, wait: Wait, buffers: &mut BufferRing) -> io::Result<bool> {
        let is_idle = self.done.is_empty() && self.visible.is_empty() && self.to_read.is_empty();
        let timeout = match wait {
            Wait::Block(limit) if is_idle && self.to_connect.is_empty() => limit,
            Wait::Block(limit) if is_idle => Some(limit.unwrap_or(CONNECT_RETRY).min(CONNECT_RETRY)),
            _ => Some(Duration::ZERO),
        };
        for position in 0..self.poller.wait(&mut self.events, timeout)? {
            self.handle_event(self.events[position])?;
        }
        for slot in std::mem::take(&mut self.to_connect) {
            self.start_connect(slot)?;
        }
        for _ in 0..self.to_read.len() {
            if let Some(slot) = self.to_read.pop_front()
                && let Some(socket) = at(&mut self.sockets, slot).filter(|socket| socket.is_queued)
            {
                socket.is_queued = false;
                socket.read(buffers, &mut self.done);
                self.queue_read(slot);
            }
        }
        self.visible.extend(self.done.drain(..));
        Ok(!self.visible.is_empty())
    }

    #[inline]
    pub fn next(&mut self) -> Option<RawCompletion> {
        self.visible.pop_front()
    }

    pub fn install(&mut self, slot: Slot, descriptor: OwnedFd) -> io::Result<()> {
        SockRef::from(&descriptor).set_nonblocking(true)?;
        self.insert(slot, descriptor)
    }

    pub fn adopt(&mut self, ticket: u32, descriptor: OwnedFd) -> io::Result<()> {
        let result = self.free_slots.lowest().map_or(-libc::ENFILE, |slot| {
            self.install(slot, descriptor).map_or_else(|error| negated(&error), |()| slot.0 as i32)
        });
        self.complete(Kind::Adopt, ticket, result)
    }

    pub fn accept(&mut self, number: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        self.end_accept(number, None)?;
        let watched = SockRef::from(&descriptor).try_clone().and_then(|listener| {
            listener.set_nonblocking(true)?;
            self.poller.control(
                libc::EPOLL_CTL_ADD,
                listener.as_fd(),
                libc::EPOLLIN,
                Kind::Accept.token(number),
            )?;
            self.listeners.insert(number, listener);
            Ok(())
        });
        // A shortage of descriptors ends this operation, not the ring.
        watched.or_else(|error| self.complete(Kind::Accept, number, negated(&error)))
    }

    pub fn watch_backlog(&mut self, number: u32, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let (events, token) = (libc::EPOLLIN | libc::EPOLLONESHOT, Kind::Backlog.token(number));
        match self.poller.control(libc::EPOLL_CTL_MOD, descriptor, events, token) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.poller.control(libc::EPOLL_CTL_ADD, descriptor, events, token)
            }
            rearmed => rearmed,
        }
    }

    pub fn look_up_peer(&mut self, slot: Slot) -> io::Result<()> {
        self.complete(Kind::Peer, slot.0, 0)
    }

    pub fn finish_look_up(&mut self, slot: Slot, _result: i32) -> Option<Completion> {
        let peer = |socket: &mut Socket| SockRef::from(&socket.descriptor).peer_addr().ok()?.as_socket();
        Some(Completion::Peer { slot, address: at(&mut self.sockets, slot).and_then(peer) })
    }

    /// A `bytes_max` of 0 is no limit.
    pub fn receive(&mut self, slot: Slot, bytes_max: u32) -> io::Result<()> {
        let Some(socket) = at(&mut self.sockets, slot) else { return self.no_socket(Kind::Receive, slot) };
        socket.receive = Some(if bytes_max == 0 { u64::MAX } else { bytes_max.into() });
        self.queue_read(slot);
        Ok(())
    }

    pub fn receive_once(&mut self, slot: Slot) -> io::Result<()> {
        self.receive(slot, 1)
    }

    /// `operation` must not move or change until it completes.
    pub fn send(&mut self, slot: Slot, operation: &SendOperation) -> io::Result<()> {
        let Some(socket) = at(&mut self.sockets, slot) else { return self.no_socket(Kind::Send, slot) };
        socket.send = Some(operation.into());
        socket.write(&self.poller, &mut self.done)
    }

    pub fn connect(&mut self, slot: Slot, operation: &ConnectOperation) -> io::Result<()> {
        let Some(socket) = at(&mut self.sockets, slot) else { return self.no_socket(Kind::Connect, slot) };
        socket.connect = Some(Box::new(operation.clone()));
        self.start_connect(slot)
    }

    pub fn shut_down(&mut self, slot: Slot, how: i32) -> io::Result<()> {
        let Some(socket) = at(&mut self.sockets, slot) else { return self.no_socket(Kind::ShutDown, slot) };
        let result = socket.shut_down(how);
        // A blocked send fails now, and a full Unix socket has no event for that.
        socket.write(&self.poller, &mut self.done)?;
        self.complete(Kind::ShutDown, slot.0, result)
    }

    pub fn close(&mut self, slot: Slot) -> io::Result<()> {
        self.remove(slot);
        self.complete(Kind::Close, slot.0, 0)
    }

    pub fn watch_doorbell(&mut self, descriptor: BorrowedFd<'_>) -> io::Result<()> {
        let events = libc::EPOLLIN | libc::EPOLLET;
        self.poller.control(libc::EPOLL_CTL_ADD, descriptor, events, Kind::Doorbell.token(0))
    }

    pub fn cancel(&mut self, kind: Kind, index: u32) -> io::Result<()> {
        match (kind, at(&mut self.sockets, Slot(index))) {
            (Kind::Accept, _) => self.end_accept(index, Some(-libc::ECANCELED))?,
            (Kind::Receive, Some(socket)) => socket.end_receive(-libc::ECANCELED, &mut self.done),
            // Other operations have completed already, and a backlog's watch ends with its socket.
            _ => {}
        }
        Ok(())
    }

    pub fn call(&mut self, ticket: u32, operation: FileOperation) -> io::Result<()> {
        self.workers.submit(Job::Call(ticket, operation));
        Ok(())
    }

    pub fn finish_call(&mut self, _raw: RawCompletion) -> Option<(FileOperation, FileOutcome)> {
        self.file_results.pop_front()
    }

    pub fn close_file(&mut self, file: File) -> io::Result<()> {
        self.workers.submit(Job::Close(file));
        Ok(())
    }

    /// After a kill, the descriptor stays open until the last worker has left its system call.
    pub fn hold(&mut self, slot: Slot, lock: OwnedFd) -> io::Result<()> {
        self.free_slots.take(slot);
        self.held = Some(lock);
        Ok(())
    }

    pub fn set_worker_affinity(&mut self, cores: &libc::cpu_set_t) -> io::Result<()> {
        self.workers.set_affinity(cores)
    }

    fn handle_event(&mut self, event: libc::epoll_event) -> io::Result<()> {
        let ((kind, index), events) = (Kind::of(event.u64), event.events as i32);
        match kind {
            Kind::Accept => self.accept_waiting(index)?,
            Kind::Backlog => self.complete(kind, index, 0)?,
            Kind::Doorbell => self.done.push(RawCompletion { more: true, ..RawCompletion::last(kind, 0, 0) }),
            Kind::File => {
                for (ticket, operation, outcome) in self.workers.take_finished() {
                    self.file_results.push_back((operation, outcome));
                    self.complete(kind, ticket, 0)?;
                }
            }
            _ => {
                let Some(socket) = at(&mut self.sockets, Slot(index)) else { return Ok(()) };
                socket.note_events(events);
                if events & (libc::EPOLLOUT | libc::EPOLLERR | libc::EPOLLHUP) != 0 {
                    socket.try_connect(&self.poller, &mut self.done)?;
                    socket.write(&self.poller, &mut self.done)?;
                }
                self.queue_read(Slot(index));
            }
        }
        Ok(())
    }

    fn accept_waiting(&mut self, number: u32) -> io::Result<()> {
        for _ in 0..ACCEPTS_PER_TURN {
            let Some(listener) = self.listeners.get(&number) else { break };
            let accepted =
                listener.accept4(libc::SOCK_NONBLOCK | libc::SOCK_CLOEXEC).and_then(|(socket, _)| {
                    let slot = self.free_slots.lowest().ok_or(io::Error::from_raw_os_error(libc::ENFILE))?;
                    self.insert(slot, socket.into())
                        .map(|()| RawCompletion::last(Kind::Accept, number, slot.0 as i32))
                });
            match accepted {
                Ok(completion) => self.done.push(RawCompletion { more: true, ..completion }),
                Err(error) => match error.kind() {
                    io::ErrorKind::WouldBlock => break,
                    io::ErrorKind::ConnectionAborted | io::ErrorKind::Interrupted => {}
                    _ => return self.end_accept(number, Some(negated(&error))),
                },
            }
        }
        Ok(())
    }

    /// Stops watching a listener, and reports `result` if it was watched.
    fn end_accept(&mut self, number: u32, result: Option<i32>) -> io::Result<()> {
        let Some(listener) = self.listeners.remove(&number) else { return Ok(()) };
        self.done.extend(result.map(|result| RawCompletion::last(Kind::Accept, number, result)));
        // Closing a duplicate does not remove it from the epoll instance.
        self.poller.control(libc::EPOLL_CTL_DEL, listener.as_fd(), 0, 0)
    }

    fn start_connect(&mut self, slot: Slot) -> io::Result<()> {
        if let Some(socket) = at(&mut self.sockets, slot)
            && socket.try_connect(&self.poller, &mut self.done)?
        {
            self.to_connect.push(slot);
        }
        Ok(())
    }

    fn insert(&mut self, slot: Slot, descriptor: OwnedFd) -> io::Result<()> {
        self.remove(slot);
        let index = slot.0 as usize;
        if self.sockets.len() <= index {
            self.sockets.resize_with(index + 1, || None);
        }
        self.sockets[index] = Some(Socket::register(&self.poller, slot, descriptor)?);
        self.free_slots.take(slot);
        Ok(())
    }

    fn remove(&mut self, slot: Slot) {
        if let Some(socket) = self.sockets.get_mut(slot.0 as usize).and_then(Option::take) {
            // If the socket has a duplicate, its events would otherwise reach the slot's next socket.
            let _ = self.poller.control(libc::EPOLL_CTL_DEL, socket.descriptor.as_fd(), 0, 0);
            socket.close(&mut self.done);
            self.free_slots.release(slot);
        }
    }

    fn queue_read(&mut self, slot: Slot) {
        if let Some(socket) =
            at(&mut self.sockets, slot).filter(|socket| socket.can_receive() && !socket.is_queued)
        {
            socket.is_queued = true;
            self.to_read.push_back(slot);
        }
    }

    fn no_socket(&mut self, kind: Kind, slot: Slot) -> io::Result<()> {
        self.complete(kind, slot.0, -libc::EBADF)
    }

    fn complete(&mut self, kind: Kind, index: u32, result: i32) -> io::Result<()> {
        self.done.push(RawCompletion::last(kind, index, result));
        Ok(())
    }
}

fn at(sockets: &mut [Option<Socket>], slot: Slot) -> Option<&mut Socket> {
    sockets.get_mut(slot.0 as usize)?.as_mut()
}
