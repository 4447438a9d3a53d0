//! What members take is counted for the shard, and for the connection that it is there for: a connection that
//! has unsubscribed may still hold messages, or the last place of a table that was once full.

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

    /// The part of that which counts as subscriptions: not groups that are there only for their messages.
    pub fn interest_bytes(&self) -> usize {
        self.interest_bytes
    }

    /// What all groups keep for a connection.
    pub fn kept_for(&self, connection: ConnectionId) -> RetainedMemory {
        self.kept_for.get(&connection).copied().unwrap_or_default()
    }

    /// A member of that connection joins, leaves or is forgotten.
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
        self.shares.remove(key, group);
        if !group.members.is_empty() {
            group.left_before = self.next;
        }
        edit(group);
        self.shares.add(key, group);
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
