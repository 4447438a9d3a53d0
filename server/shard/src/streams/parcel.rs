//! What goes between shards because of streams.

use crate::identity::{AccountId, ConnectionId, PublisherId};
use ringbolt_streams::{Address, Asker, Incoming, Outgoing, StreamId};
use serde::{Deserialize, Serialize};

/// Asks on behalf of the admin address; the correlation id is its ticket.
pub const OPERATOR: ConnectionId = ConnectionId { slot: u32::MAX, generation: 2 };

/// Where it is answered if the shard itself has asked.
pub const CLERK: &str = "_INBOX.ringbolt";

#[derive(Debug, Serialize, Deserialize)]
pub enum Parcel<'a> {
    /// For that stream, or a request. It is the first: see `mesh::batch::may_be_dropped`.
    Incoming(Option<StreamId>, #[serde(borrow)] Incoming<'a>),
    Note(&'a serde_bytes::Bytes),
    /// From that shard, to be routed by the shard of who asked for it.
    Answer(u16, Address<'a>, Outgoing<'a>),
    /// From that shard, for the plain subscriptions here, or for a member of the address's group.
    Routed(u16, Address<'a>, Outgoing<'a>),
    /// Whether those on that shard who listen to a subject have much to read.
    Congested(u16, AccountId, &'a str, bool),
}

pub fn publisher_of(asker: Asker) -> PublisherId {
    PublisherId {
        shard: asker.shard,
        connection: ConnectionId { slot: asker.slot, generation: asker.generation },
    }
}

pub fn asker_of(PublisherId { shard, connection }: PublisherId) -> Asker {
    Asker { shard, slot: connection.slot, generation: connection.generation, ..Asker::default() }
}
