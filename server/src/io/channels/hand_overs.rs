//! The queues in which shards give each other accepted sockets, and the placer that they share. A shard takes
//! the placer's lock when a connection opens or closes, and never for a message.

use super::control::{QueueReceiver, QueueSender, queue};
use super::placer::{Capacity, Placer};
use ringbolt_shard::ShardId;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How a connection was accepted.
#[derive(Clone, Copy, Debug)]
pub struct Origin {
    /// The number of the listener, which is the same on all shards.
    pub listener: u32,
    /// Whether its packets were received on the core of its new shard, if the kernel tells.
    pub is_on_packet_cpu: Option<bool>,
}

struct Shared<S> {
    placer: Mutex<Placer>,
    /// By shard. The placer bounds their lengths.
    queues: Vec<QueueSender<(S, Origin)>>,
}

/// One shard's end. Dropping it closes the sockets that wait for the shard, and all later ones.
pub struct HandOverEndpoint<S> {
    own: ShardId,
    shared: Arc<Shared<S>>,
    inbound: QueueReceiver<(S, Origin)>,
}

/// Creates the endpoints of all shards.
pub fn connect<S>(placer: Placer) -> Vec<HandOverEndpoint<S>> {
    let (queues, inbound): (Vec<_>, Vec<_>) = (0..placer.shards()).map(|_| queue()).unzip();
    let shared = Arc::new(Shared { placer: Mutex::new(placer), queues });
    let endpoint = |(own, inbound)| HandOverEndpoint { own, shared: Arc::clone(&shared), inbound };
    (0..).zip(inbound).map(endpoint).collect()
}

impl<S> HandOverEndpoint<S> {
    pub fn placer(&self) -> MutexGuard<'_, Placer> {
        self.shared.placer.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces the estimate with which the placer was created.
    pub fn set_capacity(&self, capacity: Capacity) {
        self.placer().set_capacity(self.own, capacity);
    }

    /// The caller must wake the shard.
    pub fn send(&self, shard: ShardId, socket: S, origin: Origin) {
        self.shared.queues[usize::from(shard)].put((socket, origin));
    }

    #[inline]
    pub fn has_inbound(&self) -> bool {
        self.inbound.length() > 0
    }

    pub fn receive(&self) -> Option<(S, Origin)> {
        self.inbound.take(Duration::ZERO)
    }
}
