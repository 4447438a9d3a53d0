//! A shard's end of the mesh: which links have batches to send, and whether the shard is marked as asleep.

use crate::io::platform::Mesh;
use ringbolt_shard::{MeshBatch, ShardId};

pub struct MeshLinks<M> {
    endpoint: M,
    /// Shards for which the core has batches.
    pending: Vec<ShardId>,
    /// An empty list that takes the place of `pending`, so that no turn allocates one.
    spare: Vec<ShardId>,
    /// A bit for each shard that has got urgent mail and is yet to be woken.
    to_wake: u128,
    /// The core's count of announcements when its control records were last posted.
    pub announcements: u64,
    polled_first: ShardId,
    is_asleep: bool,
}

impl<M: Mesh> MeshLinks<M> {
    pub fn new(endpoint: M) -> MeshLinks<M> {
        MeshLinks {
            endpoint,
            pending: Vec::new(),
            spare: Vec::new(),
            to_wake: 0,
            announcements: 0,
            polled_first: 0,
            is_asleep: false,
        }
    }

    #[inline]
    pub fn endpoint(&mut self) -> &mut M {
        &mut self.endpoint
    }

    pub fn has_inbound(&self) -> bool {
        self.endpoint.has_inbound()
    }

    /// All shards, starting with a different one on each call.
    #[inline]
    pub fn poll_order(&mut self) -> impl Iterator<Item = ShardId> + use<M> {
        let shards = self.endpoint.shards();
        self.polled_first = (self.polled_first + 1) % shards;
        (self.polled_first..shards).chain(0..self.polled_first)
    }

    #[inline]
    pub fn mark_pending(&mut self, shards: &mut Vec<ShardId>) {
        self.pending.append(shards);
    }

    #[inline]
    pub fn has_pending(&self) -> bool {
        !self.pending.is_empty()
    }

    #[inline]
    pub fn pending(&self) -> &[ShardId] {
        &self.pending
    }

    /// Whether a pending link can take a step. Its messages wait while it `has_control` records.
    pub fn can_flush(&self, has_control: impl Fn(ShardId) -> bool) -> bool {
        let can_send = |&shard: &ShardId| match has_control(shard) {
            true => self.endpoint.can_post(shard),
            false => self.endpoint.can_push(shard),
        };
        self.to_wake != 0 || self.pending.iter().any(can_send)
    }

    #[inline]
    pub fn has_mail(&self) -> bool {
        self.endpoint.has_mail()
    }

    #[inline]
    pub fn has_urgent_mail(&self) -> bool {
        self.endpoint.has_urgent_mail()
    }

    /// The receiver is woken at the end of the turn, when messages may have followed.
    pub fn post(&mut self, shard: ShardId, batch: &MeshBatch) {
        self.to_wake |= u128::from(self.endpoint.post(shard, batch)) << shard;
    }

    /// Whether urgent mail was posted to `shard` since the last call.
    #[inline]
    pub fn take_urgency(&mut self, shard: ShardId) -> bool {
        let is_urgent = self.to_wake >> shard & 1 == 1;
        self.to_wake &= !(1 << shard);
        is_urgent
    }

    pub fn take_pending(&mut self) -> Vec<ShardId> {
        std::mem::replace(&mut self.pending, std::mem::take(&mut self.spare))
    }

    /// Takes back the emptied list of [`MeshLinks::take_pending`].
    pub fn recycle_list(&mut self, shards: Vec<ShardId>) {
        self.spare = shards;
    }

    /// Keeps a full link pending, so that the next turn tries it again.
    pub fn retry(&mut self, shard: ShardId) {
        if !self.pending.contains(&shard) {
            self.pending.push(shard);
        }
    }

    /// Asks to be woken by new work, and by capacity on a full link.
    pub fn prepare_to_sleep(&mut self) {
        self.pending.iter().for_each(|&shard| self.endpoint.request_capacity(shard));
        self.endpoint.prepare_to_sleep();
        self.is_asleep = true;
    }

    #[inline]
    pub fn finish_sleep(&mut self) {
        if std::mem::take(&mut self.is_asleep) {
            self.endpoint.finish_sleep();
        }
    }
}
