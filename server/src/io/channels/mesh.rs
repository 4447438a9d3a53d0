//! The mesh between shards: for each ordered pair, a lock-free SPSC queue for messages and a mailbox for
//! control records; and a doorbell to wake each shard.

use super::mailbox::Mailboxes;
use super::wakeup::{CapacityRequest, Sleeper};
use crate::io::platform::Mesh;
use ringbolt_ring::Doorbell;
use ringbolt_shard::MeshBatch;
use ringbolt_shard::ShardId;
use ringbolt_shard::limits::Limits;
use rtrb::{Consumer, Producer, PushError, RingBuffer};
use std::io;
use std::sync::Arc;

/// Wakes a shard that is waiting on its ring.
pub trait Bell {
    fn ring(&self);
}

impl Bell for Doorbell {
    fn ring(&self) {
        Doorbell::ring(self);
    }
}

/// The handle with which other threads wake a shard.
#[derive(Debug)]
pub struct ShardWaker<B> {
    sleeper: Sleeper,
    pub doorbell: B,
}

impl<B: Bell> ShardWaker<B> {
    /// Wakes the shard if it is asleep. Call this after queueing work. Returns whether the doorbell was rung.
    pub fn wake(&self) -> bool {
        let asleep = self.sleeper.must_be_woken();
        if asleep {
            self.doorbell.ring();
        }
        asleep
    }
}

/// By shard.
pub type ShardWakers<B> = Arc<Vec<ShardWaker<B>>>;

/// One shard's end of the mesh. Sending to a dropped endpoint never blocks.
#[derive(Debug)]
pub struct MeshEndpoint<B: Bell> {
    own: ShardId,
    /// By shard; `None` for this shard.
    outbound: Vec<Option<Outbound>>,
    inbound: Vec<Option<Inbound>>,
    mailboxes: Arc<Mailboxes>,
    pub wakers: ShardWakers<B>,
}

#[derive(Debug)]
struct Outbound {
    ring: Producer<MeshBatch>,
    /// A batch that did not fit in the queue.
    overflow: Option<MeshBatch>,
    /// Those of the receiver.
    mailboxes: Arc<Mailboxes>,
    capacity_request: Arc<CapacityRequest>,
}

#[derive(Debug)]
struct Inbound {
    ring: Consumer<MeshBatch>,
    capacity_request: Arc<CapacityRequest>,
}

/// Creates the endpoints of all shards.
pub fn connect<B: Bell>(
    limits: &Limits,
    bell: impl Fn() -> io::Result<B>,
) -> io::Result<Vec<MeshEndpoint<B>>> {
    let shards = limits.shards;
    let waker = |_| Ok(ShardWaker { sleeper: Sleeper::new(), doorbell: bell()? });
    let wakers = Arc::new((0..shards).map(waker).collect::<io::Result<Vec<_>>>()?);
    let mut ends: Vec<MeshEndpoint<B>> = (0..shards)
        .map(|own| MeshEndpoint {
            own: own as ShardId,
            outbound: (0..shards).map(|_| None).collect(),
            inbound: (0..shards).map(|_| None).collect(),
            mailboxes: Arc::new(Mailboxes::new(shards, limits.mesh_batch_bytes)),
            wakers: Arc::clone(&wakers),
        })
        .collect();
    for from in 0..shards {
        for to in (0..shards).filter(|&to| to != from) {
            let (producer, consumer) = RingBuffer::new(limits.mesh_ring_batches);
            let capacity_request = Arc::new(CapacityRequest::new());
            let inbound = Inbound { ring: consumer, capacity_request: Arc::clone(&capacity_request) };
            let mailboxes = Arc::clone(&ends[to].mailboxes);
            ends[from].outbound[to] =
                Some(Outbound { ring: producer, overflow: None, mailboxes, capacity_request });
            ends[to].inbound[from] = Some(inbound);
        }
    }
    Ok(ends)
}

impl<B: Bell> Drop for MeshEndpoint<B> {
    fn drop(&mut self) {
        self.inbound.clear();
        for waker in self.wakers.iter() {
            waker.wake();
        }
    }
}

impl<B: Bell> MeshEndpoint<B> {
    fn outbound(&self, shard: ShardId) -> &Outbound {
        self.outbound[usize::from(shard)].as_ref().expect("a shard has no link to itself")
    }

    fn outbound_mut(&mut self, shard: ShardId) -> &mut Outbound {
        self.outbound[usize::from(shard)].as_mut().expect("a shard has no link to itself")
    }
}

impl<B: Bell> Mesh for MeshEndpoint<B> {
    fn retry_overflow(&mut self, shard: ShardId) -> bool {
        let outbound = self.outbound_mut(shard);
        match outbound.overflow.take() {
            None => false,
            Some(batch) => {
                outbound.send(batch);
                outbound.overflow.is_none()
            }
        }
    }

    fn has_capacity(&self, shard: ShardId) -> bool {
        self.outbound(shard).overflow.is_none()
    }

    fn send(&mut self, shard: ShardId, batch: MeshBatch) {
        let outbound = self.outbound_mut(shard);
        assert!(outbound.overflow.is_none(), "the caller checks has_capacity");
        outbound.send(batch);
    }

    fn can_push(&self, shard: ShardId) -> bool {
        let ring = &self.outbound(shard).ring;
        ring.is_abandoned() || !ring.is_full()
    }

    fn receive(&mut self, from: ShardId) -> Option<MeshBatch> {
        self.inbound[usize::from(from)].as_mut()?.ring.pop().ok()
    }

    fn has_inbound(&self) -> bool {
        self.inbound.iter().flatten().any(|inbound| !inbound.ring.is_empty())
    }

    fn can_post(&self, shard: ShardId) -> bool {
        let outbound = self.outbound(shard);
        !outbound.mailboxes.is_full(self.own) || outbound.ring.is_abandoned()
    }

    fn post(&self, shard: ShardId, batch: &MeshBatch) -> bool {
        let outbound = self.outbound(shard);
        !outbound.ring.is_abandoned() && outbound.mailboxes.post(self.own, batch)
    }

    #[inline]
    fn has_mail(&self) -> bool {
        self.mailboxes.has_mail()
    }

    #[inline]
    fn has_urgent_mail(&self) -> bool {
        self.mailboxes.is_urgent()
    }

    fn take_senders(&self) -> u128 {
        self.mailboxes.take_senders()
    }

    fn take_mail(&self, from: ShardId) -> MeshBatch {
        self.mailboxes.take(from)
    }

    fn shards(&self) -> ShardId {
        self.inbound.len() as ShardId
    }

    fn wake(&self, shard: ShardId) -> bool {
        self.wakers[usize::from(shard)].wake()
    }

    fn request_capacity(&self, shard: ShardId) {
        self.outbound(shard).capacity_request.ask();
    }

    fn notify_capacity(&self, from: ShardId) {
        let Some(inbound) = &self.inbound[usize::from(from)] else { return };
        if inbound.capacity_request.take() {
            self.wakers[usize::from(from)].wake();
        }
    }

    fn prepare_to_sleep(&self) {
        self.wakers[usize::from(self.own)].sleeper.prepare_to_sleep();
    }

    fn finish_sleep(&self) {
        self.wakers[usize::from(self.own)].sleeper.finish_sleep();
    }
}

impl Outbound {
    fn send(&mut self, batch: MeshBatch) {
        if let Err(PushError::Full(batch)) = self.ring.push(batch)
            && !self.ring.is_abandoned()
        {
            self.overflow = Some(batch);
        }
    }
}
