//! Drops expired messages from an outbox in bounded increments, since many may expire together.

use super::buffer_pool::BufferPool;
use super::receiver::Receiver;
use crate::budget::steps::DEADLINE_STEPS;
use crate::event::turn::Turn;
use crate::metrics::Counter;

/// Messages dropped per increment.
const EXPIRED_AT_ONCE: usize = 64;

/// Returns the memory freed, and whether more messages may have expired.
#[cold]
pub fn drop_expired(receiver: &mut Receiver, pool: &mut BufferPool, turn: &mut Turn<'_>) -> (usize, bool) {
    let held = receiver.outbox.held_bytes();
    let expired = receiver.outbox.drop_expired(turn.now, EXPIRED_AT_ONCE, pool);
    turn.counters.add(Counter::DropsExpired, expired as u64);
    turn.charge(expired * DEADLINE_STEPS);
    (held - receiver.outbox.held_bytes(), expired == EXPIRED_AT_ONCE)
}
