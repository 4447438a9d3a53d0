//! The production platform: io_uring or epoll, lock-free queues between threads, and the system clock.

use super::channels::mesh::MeshEndpoint;
use super::os::clock::{Clock, unix_nanos};
use super::os::pinning::Pin;
use super::os::thread_times::{ThreadStatistics, ThreadTimes};
use super::platform::{Platform, Ring, Transport};
use super::storage::Disk;
use super::transport::shm::{Buffer, Sessions, map_buffer};
use super::transport::sockets;
use super::workers::verification_pool::PoolEndpoint;
use ringbolt_ring::{Chunk, Completion, Doorbell, FileOutcome, Slot, Wait};
use ringbolt_shard::Nanos;
use ringbolt_shard::metrics::Counters;
use ringbolt_streams::{Done, Operation};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

#[derive(Debug)]
pub struct Linux {
    clock: Clock,
    nonce_key: RandomState,
    nonces: u64,
    thread: ThreadStatistics,
}

impl Linux {
    pub fn new(clock: Clock) -> Linux {
        Linux { clock, nonce_key: RandomState::new(), nonces: 0, thread: ThreadStatistics::open() }
    }
}

impl Platform for Linux {
    type Ring = LinuxRing;
    type Mesh = MeshEndpoint<Doorbell>;
    type Offload = PoolEndpoint;

    #[inline]
    fn now(&self) -> Nanos {
        self.clock.now()
    }

    fn unix_epoch_nanos(&self) -> u64 {
        unix_nanos().saturating_sub(self.clock.now().0)
    }

    fn take_sleep(&mut self) -> u64 {
        self.clock.take_sleep()
    }

    fn share_agreed_time(&self, now: Nanos, unix_nanos: u64) {
        self.clock.share_agreed_time(now, unix_nanos);
    }

    fn thread_times(&self) -> ThreadTimes {
        self.thread.read()
    }

    fn yield_cpu(&self) {
        std::thread::yield_now();
    }

    /// Two keyed hashes (SipHash) of a count.
    fn nonce(&mut self) -> u128 {
        self.nonces += 1;
        let half = |side: u8| u128::from(self.nonce_key.hash_one((self.nonces, side)));
        half(0) << 64 | half(1)
    }
}

/// A ring, the listeners it accepts from, and the files of streams.
#[derive(Debug)]
pub struct LinuxRing {
    ring: ringbolt_ring::Ring,
    /// By number; `None` once closed.
    listeners: Vec<Option<OwnedFd>>,
    /// Present if there is a Unix listener.
    shm: Option<Sessions>,
    disk: Option<Disk>,
    pin: Pin,
}

impl LinuxRing {
    pub fn new(
        ring: ringbolt_ring::Ring,
        listeners: Vec<OwnedFd>,
        shm: Option<Sessions>,
        disk: Option<Disk>,
        pin: Pin,
    ) -> LinuxRing {
        LinuxRing { ring, listeners: listeners.into_iter().map(Some).collect(), shm, disk, pin }
    }

    /// Returns the sessions if the slot is one of them. Otherwise it stays a plain socket from now on.
    #[inline]
    fn decide(&mut self, slot: Slot) -> Option<&mut Sessions> {
        self.shm.as_mut().and_then(|shm| shm.decide(slot).then_some(shm))
    }
}

impl Transport for LinuxRing {
    type Buffer = Buffer;

    #[inline]
    fn next(&mut self) -> Option<Completion<Buffer>> {
        match &mut self.shm {
            Some(shm) => shm.next(&mut self.ring),
            None => Some(map_buffer(self.ring.next()?, Buffer::Socket)),
        }
    }

    #[inline]
    fn bytes<'b>(&'b self, buffer: &'b Buffer) -> &'b [u8] {
        match buffer {
            Buffer::Socket(buffer) => self.ring.bytes(buffer),
            Buffer::Scratch(bytes) => {
                &self.shm.as_ref().expect("it made the buffer").scratch[..*bytes as usize]
            }
        }
    }

    #[inline]
    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut Buffer) -> &'b mut [u8] {
        match buffer {
            Buffer::Socket(buffer) => self.ring.bytes_mut(buffer),
            Buffer::Scratch(_) => unreachable!("a Unix socket has no layer"),
        }
    }

    #[inline]
    fn recycle(&mut self, buffer: Buffer) {
        if let Buffer::Socket(buffer) = buffer {
            self.ring.recycle(buffer);
        }
    }

    #[inline]
    fn receive(&mut self, slot: Slot) -> io::Result<()> {
        match &mut self.shm {
            Some(shm) if shm.contains(slot) => shm.receive(slot, u64::MAX),
            _ => self.ring.receive(slot)?,
        }
        Ok(())
    }

    fn receive_quota(&mut self, slot: Slot, buffers: u16) -> io::Result<()> {
        match &mut self.shm {
            Some(shm) if shm.contains(slot) => shm.receive(slot, buffers.into()),
            _ => self.ring.receive_ration(slot, buffers)?,
        }
        Ok(())
    }

    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()> {
        match &mut self.shm {
            Some(shm) if shm.contains(slot) => shm.cancel_receive(slot),
            _ => self.ring.cancel_receive(slot)?,
        }
        Ok(())
    }

    #[inline]
    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()> {
        match self.decide(slot) {
            Some(shm) => shm.send(slot, chunks),
            None => self.ring.send(slot, chunks)?,
        }
        Ok(())
    }

    fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        match self.decide(slot) {
            Some(shm) => shm.shut_down(slot),
            None => self.ring.shut_down(slot)?,
        }
        Ok(())
    }

    /// The end of a session's socket is also the end of its ring.
    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.shut_down_writes(slot)
    }

    fn close(&mut self, slot: Slot) -> io::Result<()> {
        match self.decide(slot) {
            Some(shm) => shm.close(slot),
            None => self.ring.close(slot)?,
        }
        Ok(())
    }
}

impl Ring for LinuxRing {
    type Socket = OwnedFd;

    #[inline]
    fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        match &mut self.shm {
            Some(shm) => shm.turn(&mut self.ring, wait),
            None => self.ring.turn(wait),
        }
    }

    fn tick(&mut self) {
        self.pin.follow_monitor(&mut self.ring);
        self.shm.iter_mut().for_each(Sessions::tick);
    }

    fn report(&self, counters: &mut Counters) {
        self.shm.iter().for_each(|shm| shm.report(counters));
    }

    fn limit_buffers(&mut self, max: u16) {
        self.ring.limit_buffers(max);
    }

    fn buffers_total(&self) -> u16 {
        self.ring.buffers_total()
    }

    fn buffers_free(&self) -> u16 {
        self.ring.buffers_free()
    }

    fn buffers_provided(&self) -> u16 {
        self.ring.buffers_provided()
    }

    fn set_fill(&mut self, bytes: u32) {
        self.ring.set_fill(bytes);
        self.shm.iter_mut().for_each(|shm| shm.fill_bytes = bytes as usize);
    }

    fn accept(&mut self, listener: u32) -> io::Result<()> {
        match &self.listeners[listener as usize] {
            Some(descriptor) => self.ring.accept(listener, descriptor.as_fd()),
            None => Ok(()),
        }
    }

    fn watch_backlog(&mut self, listener: u32) -> io::Result<()> {
        match &self.listeners[listener as usize] {
            Some(descriptor) => self.ring.watch_backlog(listener, descriptor.as_fd()),
            None => Ok(()),
        }
    }

    #[inline]
    fn next_backlog(&mut self) -> Option<u32> {
        self.ring.next_backlog()
    }

    fn accept_socket(&mut self, listener: u32) -> io::Result<Option<(OwnedFd, Option<usize>)>> {
        self.listeners[listener as usize].as_ref().map_or(Ok(None), sockets::accept)
    }

    fn adopt_accepted(&mut self, number: u32, socket: OwnedFd) -> io::Result<()> {
        self.ring.adopt(number, socket)
    }

    fn allow_shm(&mut self, slot: Slot) {
        self.shm.iter_mut().for_each(|shm| shm.expect_preamble(slot));
    }

    fn adopt(&mut self, number: u32, socket: OwnedFd) -> io::Result<()> {
        self.ring.adopt(number, socket)
    }

    fn close_listener(&mut self, listener: u32) -> io::Result<()> {
        // Closing refuses the backlog, but an operation in flight keeps the socket open until its cancel.
        self.listeners[listener as usize] = None;
        self.ring.cancel_backlog(listener)?;
        self.ring.cancel_accept(listener)
    }

    fn look_up_peer(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.look_up_peer(slot)
    }

    fn cancel_look_up(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.cancel_look_up(slot)
    }

    fn set_transfer_sizes(&mut self, receive_bytes: u32, send_bytes: u32) {
        self.ring.set_portions(receive_bytes, send_bytes);
        self.shm.iter_mut().for_each(|shm| shm.set_send_bytes(send_bytes));
    }

    fn begin_disk(&mut self, operation: Operation) -> io::Result<()> {
        self.disk.as_mut().expect("streams come with a disk").begin(&mut self.ring, operation)
    }

    fn advance_disk(&mut self, ticket: u32, outcome: FileOutcome) -> io::Result<Option<Done>> {
        self.disk.as_mut().expect("file completions need a disk").advance(&mut self.ring, ticket, outcome)
    }
}
