//! What waits for a connection and nobody wants any more. Very much may expire at once, so it is dropped some
//! at a time.

use super::buffer_pool::BufferPool;
use super::receiver::Receiver;
use crate::budget::steps::TIMED_STEPS;
use crate::event::turn::Turn;
use crate::metrics::Counter;

/// Messages of a connection that are dropped at once.
const EXPIRED_AT_ONCE: usize = 64;

/// Drops some of it. Returns the memory that it took, and whether there may be more.
#[cold]
pub fn drop_expired(receiver: &mut Receiver, pool: &mut BufferPool, turn: &mut Turn<'_>) -> (usize, bool) {
    let held = receiver.outbox.held_bytes();
    let expired = receiver.outbox.drop_expired(turn.now, EXPIRED_AT_ONCE, pool);
    turn.counters.add(Counter::DropsExpired, expired as u64);
    turn.charge(expired * TIMED_STEPS);
    (held - receiver.outbox.held_bytes(), expired == EXPIRED_AT_ONCE)
}
