//! Ack groups that wait for space in a member's outbox.

use crate::base::ids::ConnectionId;
use crate::collections::slot_map::Key;
use std::collections::{BTreeMap, BTreeSet};

/// Identifies one wait. Ids increase.
pub type WaitId = u64;

/// When space is freed, groups are served in the order in which they began to wait.
#[derive(Debug, Default)]
pub struct OutboxWaits {
    waits: BTreeMap<(ConnectionId, WaitId), Key>,
    /// The last id issued.
    number: WaitId,
    /// Connections whose outboxes have freed space.
    freed: Vec<ConnectionId>,
    /// Connections that refused a message for another reason, to be retried at the next tick.
    later: BTreeSet<ConnectionId>,
}

impl OutboxWaits {
    /// Starts a wait.
    pub fn wait(&mut self, connection: ConnectionId, group: Key) -> WaitId {
        self.number += 1;
        let other = self.waits.insert((connection, self.number), group);
        debug_assert!(other.is_none(), "duplicate id");
        self.number
    }

    /// Schedules a retry at the next tick.
    pub fn ask_later(&mut self, connection: ConnectionId) {
        self.later.insert(connection);
    }

    pub fn end(&mut self, connection: ConnectionId, wait: WaitId) {
        let ended = self.waits.remove(&(connection, wait));
        debug_assert!(ended.is_some(), "a wait ends once");
    }

    /// Records that space was freed in a connection's outbox.
    pub fn left(&mut self, connection: ConnectionId) {
        if self.first(connection, self.number).is_some() {
            self.freed.push(connection);
        }
    }

    pub fn tick(&mut self) {
        self.freed.extend(std::mem::take(&mut self.later));
    }

    pub fn take_freed(&mut self) -> Vec<ConnectionId> {
        std::mem::take(&mut self.freed)
    }

    /// The oldest wait for a connection, if its id is at most `last`.
    pub fn first(&self, connection: ConnectionId, last: WaitId) -> Option<(WaitId, Key)> {
        let first = self.waits.range((connection, 0)..=(connection, last)).next();
        first.map(|(&(_, wait), &group)| (wait, group))
    }

    pub fn last(&self) -> WaitId {
        self.number
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    /// Whether all freed space has been offered.
    pub fn is_settled(&self) -> bool {
        self.freed.is_empty()
    }

    /// Whether a connection will be retried at the next tick.
    pub fn is_asked_later(&self, connection: ConnectionId) -> bool {
        self.later.contains(&connection)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ConnectionId, WaitId, Key)> {
        self.waits.iter().map(|(&(connection, wait), &group)| (connection, wait, group))
    }
}
