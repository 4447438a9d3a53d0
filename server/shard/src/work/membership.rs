//! What members take is counted for the shard, and for the connection that it is there for: a connection that
//! has unsubscribed may still hold messages, or the last place of a table that was once full.

use super::Book;
use super::group::Group;
use crate::identity::ConnectionId;
use crate::table::Key;

impl Book {
    /// Memory that groups keep for a connection beyond what its subscriptions take.
    pub fn kept_bytes_of(&self, connection: ConnectionId) -> usize {
        self.kept_for.get(&connection).copied().unwrap_or(0)
    }

    /// A member of that connection joins, leaves or is forgotten.
    pub(super) fn change_members(
        &mut self,
        key: Key,
        connection: ConnectionId,
        edit: impl FnOnce(&mut Group),
    ) {
        let others = self.kept_bytes_of(connection) - self.groups[key].members.kept_bytes_of(connection);
        let group = &mut self.groups[key];
        self.groups_bytes -= group.own_bytes();
        edit(group);
        self.groups_bytes += group.own_bytes();
        match others + group.members.kept_bytes_of(connection) {
            0 => self.kept_for.remove(&connection),
            bytes => self.kept_for.insert(connection, bytes),
        };
    }
}
