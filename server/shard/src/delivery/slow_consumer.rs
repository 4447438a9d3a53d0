//! The slow-consumer decision for a message to a full outbox.

use crate::limits::{Limits, SlowConsumerPolicy};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// Disconnect the consumer.
    Disconnect,
    /// Drop the oldest messages, then queue this one.
    DropOldest,
    /// Drop this message.
    DropNewest,
    /// Queue the message and pause its publisher.
    PausePublisher,
    /// Drop the message, because too much arrived after the pause.
    DropHardLimit,
}

/// Decides for an outbox that would hold `queued_bytes`, above the limit.
pub fn decide(policy: SlowConsumerPolicy, queued_bytes: usize, limits: &Limits) -> Admission {
    debug_assert!(queued_bytes > limits.outbox_bytes_max, "the outbox is not full");
    match policy {
        SlowConsumerPolicy::Hold | SlowConsumerPolicy::Disconnect => Admission::Disconnect,
        SlowConsumerPolicy::DropOldest => Admission::DropOldest,
        SlowConsumerPolicy::DropNewest => Admission::DropNewest,
        SlowConsumerPolicy::PausePublisher if queued_bytes <= hard_limit_bytes(limits) => {
            Admission::PausePublisher
        }
        SlowConsumerPolicy::PausePublisher => Admission::DropHardLimit,
    }
}

/// The outbox size at which publishers are throttled.
pub fn throttle_from_bytes(limits: &Limits) -> usize {
    limits.outbox_bytes_max / 2
}

/// The outbox size at which even pause-publisher drops messages. It allows for the contents of mesh links and
/// receive buffers, which arrive before a pause takes effect.
pub fn hard_limit_bytes(limits: &Limits) -> usize {
    let links = limits.mesh_ring_batches * limits.mesh_batch_bytes + limits.link_bytes_max(0);
    let receive_buffers = usize::from(limits.receive_buffers) * limits.receive_buffer_bytes as usize;
    let other_shards = limits.shards - 1;
    limits.outbox_bytes_max + 2 * receive_buffers + other_shards * links
}
