//! Incremental teardown of a connection: subscriptions, then unacknowledged messages, then tracked requests
//! and calls. Its slot stays occupied meanwhile, so that a new connection is not mistaken for it.
//!
//! Its receiver is marked as not open, so it gets no deliveries.

use crate::base::ids::ConnectionId;
use crate::budget::steps::INTEREST_STEPS;
use crate::bus::Bus;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;

/// Subscriptions listed at a time. Listing all could take milliseconds.
const LISTED_AT_ONCE: usize = 64;

/// The remaining teardown of one connection.
#[derive(Debug, Default)]
pub struct Teardown {
    /// The next subscriptions to remove.
    keys: Vec<Key>,
    /// The I/O layer has released the connection.
    pub gone: bool,
}

impl Teardown {
    /// Refills `keys` if needed. Returns whether a subscription remains.
    fn has_more(&mut self, id: ConnectionId, bus: &Bus) -> bool {
        if self.keys.is_empty()
            && let Some(receiver) = bus.sinks.delivery.receivers.get(id)
        {
            debug_assert!(!receiver.open, "the connection must be closed");
            self.keys = receiver.subscriptions.some_keys(LISTED_AT_ONCE);
        }
        !self.keys.is_empty()
    }

    /// Releases at least one item, for about `steps`. Returns whether the teardown is complete.
    pub fn advance(&mut self, id: ConnectionId, steps: i64, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let (from, until) = (turn.left(), turn.left() - steps);
        while self.has_more(id, bus)
            && (turn.left() == from || turn.left() > until)
            // Stopped shards no longer confirm interest.
            && (bus.draining || !bus.sinks.mesh.is_flooded_with_interest())
            && let Some(key) = self.keys.pop()
        {
            bus.remove_subscription(key, true, turn);
        }
        if !self.keys.is_empty() {
            return false;
        }
        bus.leave_consumers(id, turn);
        let mut most = (turn.left() - until).max(0) as usize / INTEREST_STEPS;
        most = most.max(usize::from(turn.left() == from));
        if most > 0 {
            most -= bus.sinks.ack_groups.connection_gone(id, most, turn);
        }
        if most > 0 {
            most -= bus.requests.remove_requests_of(id, most, turn);
        }
        if most > 0 {
            most -= bus.release_from_registry(id, most, turn);
        }
        most > 0
    }
}
