//! The platform a simulated shard's loop stands on.

use super::network::{Buffer, Kernel, Network, Sides};
use crate::io::mesh::{Bell, MeshEndpoint};
use crate::io::platform::{Mesh, Offload, Platform, Ring, SUBMITTED_MAX, Transport, WorkKind};
use ringbolt_ring::{Chunk, Completion, FileOutcome, Slot, Wait};
use ringbolt_shard::MeshBatch;
use ringbolt_shard::auth::{Verdict, Verification};
use ringbolt_shard::{ConnectionId, Nanos, ShardId};
use ringbolt_streams::{Done, Operation};
use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::io;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Debug)]
pub struct Simulated {
    pub(super) network: Rc<RefCell<Network>>,
    pub(super) nonces: u128,
}

impl Platform for Simulated {
    type Ring = SimRing;
    type Mesh = SimMesh;
    type Offload = SimOffload;

    fn now(&self) -> Nanos {
        self.network.borrow().now
    }

    fn unix_epoch_nanos(&self) -> u64 {
        self.network.borrow().unix_epoch_nanos
    }

    fn nonce(&mut self) -> u128 {
        self.nonces += 1;
        self.nonces
    }
}

/// A shard's ring.
#[derive(Debug)]
pub struct SimRing {
    pub(super) network: Rc<RefCell<Network>>,
    pub(super) shard: usize,
}

/// An accepted connection without a slot.
#[derive(Debug)]
pub struct SimSocket {
    network: Rc<RefCell<Network>>,
    /// `None` once a ring has it.
    wire: Option<usize>,
}

impl Drop for SimSocket {
    fn drop(&mut self) {
        if let Some(wire) = self.wire {
            self.network.borrow_mut().wires[wire].server_ended = true;
        }
    }
}

impl SimRing {
    fn kernel(&self) -> RefMut<'_, Kernel> {
        RefMut::map(self.network.borrow_mut(), |network| &mut network.kernels[self.shard])
    }
}

impl Transport for SimRing {
    type Buffer = Buffer;

    fn next(&mut self) -> Option<Completion<Buffer>> {
        self.kernel().completions.pop_front()
    }

    fn bytes<'b>(&'b self, buffer: &'b Buffer) -> &'b [u8] {
        &buffer.0
    }

    fn bytes_mut<'b>(&'b mut self, buffer: &'b mut Buffer) -> &'b mut [u8] {
        &mut buffer.0
    }

    fn recycle(&mut self, _buffer: Buffer) {
        self.kernel().buffers_lent -= 1;
        self.kernel().provide_buffers();
    }

    fn receive(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().receive(slot, None);
        Ok(())
    }

    fn receive_quota(&mut self, slot: Slot, buffers: u16) -> io::Result<()> {
        self.kernel().receive(slot, Some(buffers));
        Ok(())
    }

    fn cancel_receive(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().cancel_receive(slot);
        Ok(())
    }

    fn send(&mut self, slot: Slot, chunks: Vec<Chunk>) -> io::Result<()> {
        self.kernel().send(slot, chunks);
        Ok(())
    }

    fn shut_down(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().shut_down(slot, Sides::Both);
        Ok(())
    }

    fn shut_down_writes(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().shut_down(slot, Sides::Writes);
        Ok(())
    }

    fn close(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().close(slot);
        Ok(())
    }
}

impl Ring for SimRing {
    type Socket = SimSocket;

    fn turn(&mut self, wait: Wait) -> io::Result<bool> {
        let Network { now, call_nanos, .. } = *self.network.borrow();
        if matches!(wait, Wait::Poll) {
            self.network.borrow_mut().now = Nanos(now.0 + call_nanos);
        }
        let mut kernel = self.kernel();
        if let Wait::Block(limit) = wait {
            let until = limit.map_or(u64::MAX, |limit| now.0 + limit.as_nanos() as u64);
            kernel.asleep_until = Some(Nanos(until));
        }
        Ok(!kernel.completions.is_empty())
    }

    fn begin_disk(&mut self, operation: Operation) -> io::Result<()> {
        self.kernel().disk_operations.push(operation);
        Ok(())
    }

    fn advance_disk(&mut self, _: u32, _: FileOutcome) -> io::Result<Option<Done>> {
        Ok(self.kernel().disk_results.pop_front())
    }

    fn limit_buffers(&mut self, most: u16) {
        let mut kernel = self.kernel();
        kernel.buffers_usable = most.min(kernel.buffers);
        kernel.provide_buffers();
    }

    fn buffers_total(&self) -> u16 {
        self.kernel().buffers_usable
    }

    fn buffers_free(&self) -> u16 {
        let kernel = self.kernel();
        kernel.buffers_usable.saturating_sub(kernel.buffers_lent)
    }

    fn buffers_provided(&self) -> u16 {
        self.kernel().buffers_free
    }

    fn set_fill(&mut self, bytes: u32) {
        self.kernel().fill_bytes = bytes as usize;
    }

    fn accept(&mut self, listener: u32) -> io::Result<()> {
        self.kernel().accept(listener);
        Ok(())
    }

    fn watch_backlog(&mut self, listener: u32) -> io::Result<()> {
        self.kernel().watch_backlog(listener);
        Ok(())
    }

    fn next_backlog(&mut self) -> Option<u32> {
        self.kernel().backlogs.pop_front()
    }

    fn accept_socket(&mut self, listener: u32) -> io::Result<Option<(SimSocket, Option<usize>)>> {
        let Some(wire) = self.kernel().accept_wire(listener)? else { return Ok(None) };
        let socket = SimSocket { network: Rc::clone(&self.network), wire: Some(wire) };
        Ok(Some((socket, self.network.borrow().wires[wire].cpu)))
    }

    fn adopt_accepted(&mut self, number: u32, mut socket: SimSocket) -> io::Result<()> {
        self.kernel().adopt(number, socket.wire.take().expect("a socket is adopted once"));
        Ok(())
    }

    fn close_listener(&mut self, listener: u32) -> io::Result<()> {
        let refused = self.kernel().close_listener(listener);
        let mut network = self.network.borrow_mut();
        refused.into_iter().for_each(|wire| network.wires[wire].server_ended = true);
        Ok(())
    }

    fn look_up_peer(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().look_up_peer(slot);
        Ok(())
    }

    fn cancel_look_up(&mut self, slot: Slot) -> io::Result<()> {
        self.kernel().cancel_look_up(slot);
        Ok(())
    }

    /// Its kernel takes portions of any size as it is.
    fn set_transfer_sizes(&mut self, _receive_bytes: u32, _send_bytes: u32) {}
}

/// A doorbell that is heard when the caller wants it to be.
#[derive(Debug, Default)]
pub struct SimBell {
    rung: AtomicBool,
}

impl SimBell {
    pub fn is_rung(&self) -> bool {
        self.rung.load(Ordering::Relaxed)
    }

    pub(super) fn silence(&self) {
        self.rung.store(false, Ordering::Relaxed);
    }
}

impl Bell for SimBell {
    fn ring(&self) {
        self.rung.store(true, Ordering::Relaxed);
    }
}

/// What a server does wrong on purpose, once, to see that an oracle notices.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sabotage {
    LoseABatch,
    /// It comes in after the next one.
    DelayABatch,
    /// A shard that sleeps is not woken.
    ForgetAWake,
}

/// The real mesh, which a test may have do wrong.
#[derive(Debug)]
pub struct SimMesh {
    pub(super) ends: MeshEndpoint<SimBell>,
    pub(super) sabotage: Rc<Cell<Option<Sabotage>>>,
    /// A batch that comes in later, or once more.
    pub(super) kept: VecDeque<(ShardId, MeshBatch)>,
}

impl Mesh for SimMesh {
    fn retry_overflow(&mut self, shard: ShardId) -> bool {
        self.ends.retry_overflow(shard)
    }

    fn has_capacity(&self, shard: ShardId) -> bool {
        self.ends.has_capacity(shard)
    }

    fn send(&mut self, shard: ShardId, batch: MeshBatch) {
        self.ends.send(shard, batch);
    }

    fn can_push(&self, shard: ShardId) -> bool {
        self.ends.can_push(shard)
    }

    fn receive(&mut self, from: ShardId) -> Option<MeshBatch> {
        let batch = self.ends.receive(from).or_else(|| {
            let place = self.kept.iter().position(|(sender, _)| *sender == from)?;
            self.kept.remove(place).map(|(_, batch)| batch)
        })?;
        match self.sabotage.get() {
            Some(Sabotage::LoseABatch) if batch.messages() > 0 => {
                self.sabotage.set(None);
                self.ends.receive(from)
            }
            Some(Sabotage::DelayABatch) if batch.messages() > 0 => {
                let next = self.ends.receive(from);
                if next.as_ref().is_some_and(|next| next.messages() > 0) {
                    self.sabotage.set(None);
                }
                self.kept.push_back((from, batch));
                next.or_else(|| self.kept.pop_back().map(|(_, batch)| batch))
            }
            _ => Some(batch),
        }
    }

    fn has_inbound(&self) -> bool {
        !self.kept.is_empty() || self.ends.has_inbound()
    }

    fn can_post(&self, shard: ShardId) -> bool {
        self.ends.can_post(shard)
    }

    fn post(&self, shard: ShardId, batch: &MeshBatch) -> bool {
        self.ends.post(shard, batch)
    }

    fn has_mail(&self) -> bool {
        self.ends.has_mail()
    }

    fn has_urgent_mail(&self) -> bool {
        self.ends.has_urgent_mail()
    }

    fn take_senders(&self) -> u128 {
        self.ends.take_senders()
    }

    fn take_mail(&self, from: ShardId) -> MeshBatch {
        self.ends.take_mail(from)
    }

    fn shards(&self) -> ShardId {
        self.ends.shards()
    }

    fn wake(&self, shard: ShardId) -> bool {
        if self.sabotage.get() == Some(Sabotage::ForgetAWake) {
            self.sabotage.set(None);
            return false;
        }
        self.ends.wake(shard)
    }

    fn request_capacity(&self, shard: ShardId) {
        self.ends.request_capacity(shard);
    }

    fn notify_capacity(&self, from: ShardId) {
        self.ends.notify_capacity(from);
    }

    fn prepare_to_sleep(&self) {
        self.ends.prepare_to_sleep();
    }

    fn finish_sleep(&self) {
        self.ends.finish_sleep();
    }
}

type Proofs = VecDeque<(ConnectionId, Verification)>;

/// Proofs that wait for the caller to decide them, by kind.
#[derive(Clone, Debug, Default)]
pub struct SimOffload {
    pub(super) waiting: Rc<RefCell<[Proofs; WorkKind::ALL.len()]>>,
    pub(super) outcomes: Rc<RefCell<VecDeque<(ConnectionId, Verdict)>>>,
}

impl Offload for SimOffload {
    fn submit(&mut self, id: ConnectionId, verification: Verification) {
        let waiting = &mut self.waiting.borrow_mut()[WorkKind::of(&verification) as usize];
        assert!(waiting.len() < SUBMITTED_MAX, "there is room for it");
        waiting.push_back((id, verification));
    }

    fn waiting(&self, kind: WorkKind) -> usize {
        self.waiting.borrow()[kind as usize].len()
    }

    fn hash_threads(&self) -> usize {
        1
    }

    fn is_ready(&self) -> bool {
        !self.outcomes.borrow().is_empty()
    }

    fn outcome(&mut self) -> Option<(ConnectionId, Verdict)> {
        self.outcomes.borrow_mut().pop_front()
    }
}
