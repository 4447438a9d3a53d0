//! The production platform: io_uring or epoll, lock-free queues between threads, and the system clock.

use super::channels::mesh::MeshEndpoint;
use super::os::clock::{Clock, unix_nanos};
use super::os::pinning::Pin;
use super::platform::{Platform, Ring, Transport};
use super::storage::Disk;
use super::workers::verification_pool::PoolEndpoint;
use ringbolt_ring::{Chunk, Completion, Doorbell, FileOutcome, ReceivedBuffer, Slot, Wait};
use ringbolt_shard::Nanos;
use ringbolt_streams::{Done, Operation};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::fd::{AsFd, OwnedFd};

#[derive(Debug)]
pub struct Linux {
    clock: Clock,
    nonce_key: RandomState,
    nonces: u64,
}

impl Linux {
    pub fn new(clock: Clock) -> Linux {
        Linux { clock, nonce_key: RandomState::new(), nonces: 0 }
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
    disk: Option<Disk>,
    pin: Pin,
}

impl LinuxRing {
    pub fn new(
        ring: ringbolt_ring::Ring,
        listeners: Vec<OwnedFd>,
        disk: Option<Disk>,
        pin: Pin,
    ) -> LinuxRing {
        LinuxRing { ring, listeners: listeners.into_iter().map(Some).collect(), disk, pin }
    }
}

impl Transport for LinuxRing {
    type Buffer = ReceivedBuffer;

    #[inline]
    fn next(&mut self) -> Option<Completion> {
        self.ring.next()
    }

    #[inline]
    fn bytes<'b>(&'b self, buffer: &'b ReceivedBuffer) -> &'b [u8] {
        self.ring.bytes(buffer)
    }

    #[inline]
    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut ReceivedBuffer) -> &'b mut [u8] {
        self.ring.bytes_mut(buffer)
    }

    #[inline]
    fn recycle(&mut self, buffer: ReceivedBuffer) {
        self.ring.recycle(buffer);
    }

    #[inline]
    fn receive(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.receive(slot)
    }

    fn receive_quota(&mut self, slot: Slot, buffers: u16) -> io::Result<()> {
        self.ring.receive_ration(slot, buffers)
    }

    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.cancel_receive(slot)
    }

    #[inline]
    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()> {
        self.ring.send(slot, chunks)
    }

    fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.shut_down(slot)
    }

    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.shut_down_writes(slot)
    }

    fn close(&mut self, slot: Slot) -> io::Result<()> {
        self.ring.close(slot)
    }
}

impl Ring for LinuxRing {
    #[inline]
    fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        self.ring.turn(wait)
    }

    fn tick(&mut self) {
        self.pin.follow_monitor(&mut self.ring);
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
    }

    fn accept(&mut self, listener: u32) -> io::Result<()> {
        match &self.listeners[listener as usize] {
            Some(descriptor) => self.ring.accept(listener, descriptor.as_fd()),
            None => Ok(()),
        }
    }

    fn adopt(&mut self, number: u32, socket: OwnedFd) -> io::Result<()> {
        self.ring.adopt(number, socket)
    }

    fn close_listener(&mut self, listener: u32) -> io::Result<()> {
        // Closing refuses the backlog, but an accept in flight keeps the socket open until it is cancelled.
        self.listeners[listener as usize] = None;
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
    }

    fn begin_disk(&mut self, operation: Operation) -> io::Result<()> {
        self.disk.as_mut().expect("streams come with a disk").begin(&mut self.ring, operation)
    }

    fn advance_disk(&mut self, ticket: u32, outcome: FileOutcome) -> io::Result<Option<Done>> {
        self.disk.as_mut().expect("file completions need a disk").advance(&mut self.ring, ticket, outcome)
    }
}
