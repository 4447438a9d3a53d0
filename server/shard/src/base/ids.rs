//! Identifiers of shards, connections and accounts; the clock type and the hash seed.

use crate::limits::SHARDS_MAX;
use serde::{Deserialize, Serialize};

/// Index of a shard, `0..Limits::shards`.
pub type ShardId = u16;

/// Nanoseconds on the monotonic clock of the I/O layer or the simulator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Nanos(pub u64);

impl Nanos {
    pub fn since(self, earlier: Nanos) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The interval between [`crate::Event::Tick`] events.
pub const TICK_NANOS: u64 = 100_000_000;

/// A connection of one shard. The generation distinguishes reuses of the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct ConnectionId {
    pub slot: u32,
    pub generation: u32,
}

impl ConnectionId {
    /// The publisher of the server's own messages.
    pub const NOBODY: ConnectionId = ConnectionId { slot: u32::MAX, generation: 0 };

    /// The publisher of dead letters, which is subject to backpressure like a client.
    pub const DEAD_LETTERS: ConnectionId = ConnectionId { slot: u32::MAX, generation: 1 };
    /// The sender of the requests that mirrors and sources make of their origins.
    pub(crate) const COPIER: ConnectionId = ConnectionId { slot: u32::MAX, generation: 7 };
}

/// A connection anywhere on this server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct PublisherId {
    pub shard: ShardId,
    pub connection: ConnectionId,
}

impl PublisherId {
    /// Whether this is the server itself, which cannot be paused.
    #[inline]
    pub fn is_server(self) -> bool {
        self.connection == ConnectionId::NOBODY
    }

    /// Whether this is the server or one of its parts, and no connection.
    #[inline]
    pub fn is_internal(self) -> bool {
        self.connection.slot == ConnectionId::NOBODY.slot
    }

    /// Whether this is a shard's dead-letter publisher.
    pub fn is_dead_letter_publisher(self) -> bool {
        self.connection == ConnectionId::DEAD_LETTERS
    }
}

/// The part of the streams engine that a published message is routed to.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum StreamTarget {
    /// JetStream API requests, acknowledgements and flow control replies.
    Api,
    /// A stream that stores the message.
    Stream(ringbolt_streams::StreamId),
    /// A mirror or source that receives from a consumer on its origin.
    Inbox(ringbolt_streams::StreamId),
}

/// An isolated subject namespace. Messages cross accounts only through imports.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default, Serialize, Deserialize)]
pub struct AccountId(pub u16);

impl AccountId {
    /// The default account.
    pub const GLOBAL: AccountId = AccountId(0);
}

/// The random per-process hash seed, which stops clients from choosing colliding keys. All shards share it so
/// that they agree on where a key belongs.
#[derive(Clone, Copy, Debug)]
pub struct HashSeed(u64);

impl HashSeed {
    pub fn new(drawn: u64) -> HashSeed {
        HashSeed(drawn)
    }

    /// A fast hasher for hash tables.
    #[inline]
    pub fn table(self) -> foldhash::fast::FixedState {
        foldhash::fast::FixedState::with_seed(self.0)
    }

    /// A hasher with uniform output, for fingerprints and for hashes that are compared by order.
    #[inline]
    pub fn digest(self) -> foldhash::quality::FixedState {
        foldhash::quality::FixedState::with_seed(self.0)
    }
}

/// A set of shards, one bit each.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct ShardSet(u128);

const _: () = assert!(SHARDS_MAX <= u128::BITS as usize);
const _: () = assert!(SHARDS_MAX <= ShardId::MAX as usize);

impl ShardSet {
    /// Contains every shard id, also those that the server does not have.
    pub(crate) const ALL: ShardSet = ShardSet(u128::MAX);

    pub fn insert(&mut self, shard: ShardId) {
        debug_assert!(usize::from(shard) < SHARDS_MAX, "shard id out of range");
        self.0 |= 1 << shard;
    }

    pub fn remove(&mut self, shard: ShardId) {
        self.0 &= !(1 << shard);
    }

    pub fn union(self, other: ShardSet) -> ShardSet {
        ShardSet(self.0 | other.0)
    }

    pub fn is_empty(self) -> bool {
        self.0 == 0
    }

    pub fn len(self) -> usize {
        self.0.count_ones() as usize
    }

    pub fn contains(self, shard: ShardId) -> bool {
        self.0 & (1 << shard) != 0
    }

    pub fn iter(self) -> impl Iterator<Item = ShardId> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let next = (rest != 0).then(|| rest.trailing_zeros() as ShardId)?;
            rest &= rest - 1;
            Some(next)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ShardSet;

    #[test]
    fn a_shard_set_iterates_its_members_in_order() {
        let mut set = ShardSet::default();
        [5, 0, 127, 64].into_iter().for_each(|shard| set.insert(shard));
        set.remove(5);
        assert_eq!(set.iter().collect::<Vec<_>>(), [0, 64, 127]);
        assert!(set.contains(64) && !set.contains(5));
    }
}
