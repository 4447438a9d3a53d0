//! Accounts for member memory per shard and per connection. After unsubscribing, a connection may still hold
//! messages or the last slot of a once-large table.

use super::AckGroups;
use super::group::Group;
use super::members::RetainedMemory;
use crate::base::ids::ConnectionId;
use crate::collections::slot_map::Key;

impl AckGroups {
    /// Memory of groups and their members.
    pub fn groups_bytes(&self) -> usize {
        self.groups_bytes
    }

    /// The part that counts toward the subscription limit, which excludes memberless groups.
    pub fn interest_bytes(&self) -> usize {
        self.interest_bytes
    }

    /// The memory that a connection retains in all groups.
    pub fn kept_for(&self, connection: ConnectionId) -> RetainedMemory {
        self.kept_for.get(&connection).copied().unwrap_or_default()
    }

    /// Applies a membership change and updates the accounting.
    pub(super) fn change_members(
        &mut self,
        key: Key,
        connection: ConnectionId,
        edit: impl FnOnce(&mut Group),
    ) {
        let of_all = self.kept_for(connection);
        let group = &mut self.groups[key];
        let before = group.members.kept_for(connection);
        self.interest_bytes -= group.interest_bytes();
        self.groups_bytes -= group.own_bytes();
        edit(group);
        self.groups_bytes += group.own_bytes();
        self.interest_bytes += group.interest_bytes();
        let kept = of_all.with(before, group.members.kept_for(connection));
        if kept == RetainedMemory::default() {
            self.kept_for.remove(&connection);
        } else {
            self.kept_for.insert(connection, kept);
        }
    }
}
