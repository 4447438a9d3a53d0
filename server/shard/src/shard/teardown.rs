//! What a connection had goes piece by piece: its subscriptions, and after them what its members held and the
//! requests it watched. Until then it keeps its place, so that nobody who comes after it is taken for it.
//!
//! It is told apart from one that is there by its receiving half, which is not open: nothing is delivered to
//! it, and no group gives it anything.

use crate::base::ids::ConnectionId;
use crate::budget::steps::INTEREST_STEPS;
use crate::bus::Bus;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;

/// Subscriptions that are listed at a time: to list all that a connection may have takes milliseconds.
const LISTED_AT_ONCE: usize = 64;

/// What is left to be done of the end of one connection.
#[derive(Debug, Default)]
pub struct Teardown {
    /// The subscriptions that end next.
    keys: Vec<Key>,
    /// The edge has nothing of it any more.
    pub gone: bool,
}

impl Teardown {
    /// Whether it has another subscription, which is then the last of `keys`.
    fn has_more(&mut self, id: ConnectionId, bus: &Bus) -> bool {
        if self.keys.is_empty()
            && let Some(receiver) = bus.outlets.delivery.receivers.get(id)
        {
            debug_assert!(!receiver.open, "nothing more comes to who leaves");
            self.keys = receiver.subscriptions.some_keys(LISTED_AT_ONCE);
        }
        !self.keys.is_empty()
    }

    /// Gives back as many subscriptions, messages or requests as so many steps are about, one at least.
    /// Returns whether that was all.
    pub fn go_on(&mut self, id: ConnectionId, steps: i64, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let (from, until) = (turn.left(), turn.left() - steps);
        while self.has_more(id, bus)
            && (turn.left() == from || turn.left() > until)
            // Shards that have ended confirm nothing.
            && (bus.draining || !bus.outlets.mesh.is_flooded_with_interest())
            && let Some(key) = self.keys.pop()
        {
            bus.remove_subscription(key, true, turn);
        }
        if !self.keys.is_empty() {
            return false;
        }
        let mut most = (turn.left() - until).max(0) as usize / INTEREST_STEPS;
        most = most.max(usize::from(turn.left() == from));
        if most > 0 {
            most -= bus.outlets.work.connection_gone(id, most, turn);
        }
        if most > 0 {
            most -= bus.requests.forget_those_of(id, most, turn);
        }
        most > 0
    }
}
