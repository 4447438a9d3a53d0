//! A consistent hash ring of connections. A key belongs to the next point after its hash, so only a departing
//! connection's keys move.

use crate::HashSeed;
use crate::base::ids::ConnectionId;
use foldhash::quality::FixedState;
use std::collections::BTreeSet;
use std::hash::BuildHasher;

/// Points per connection. More points even out the shares.
const PLACES: u64 = 128;

/// Memory per point at two-thirds occupancy.
const PLACE_BYTES: usize = size_of::<(u64, u32)>() * 2;

const _: () = assert!(PLACES > 0);

/// A connection has one set of points for all its members, so a key stays with it across subjects.
#[derive(Debug)]
pub struct HashRing {
    /// The hash and holder of each point.
    places: BTreeSet<(u64, u32)>,
    /// Holders and their members, by number.
    members: BTreeSet<(u32, u32)>,
    state: FixedState,
}

impl HashRing {
    pub fn new(hash_seed: HashSeed) -> HashRing {
        HashRing { places: BTreeSet::new(), members: BTreeSet::new(), state: hash_seed.digest() }
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        self.places.len() * PLACE_BYTES
    }

    pub fn hash(&self, key: &[u8]) -> u64 {
        self.state.hash_one(key)
    }

    /// Adds a member. A connection always gets the same points.
    pub fn join(&mut self, connection: ConnectionId, holder: u32, member: u32) {
        if self.members_of(holder).next().is_none() {
            self.places.extend(self.places_of(connection).map(|place| (place, holder)));
        }
        let new = self.members.insert((holder, member));
        debug_assert!(new, "a member joins once");
    }

    pub fn leave(&mut self, connection: ConnectionId, holder: u32, member: u32) {
        let known = self.members.remove(&(holder, member));
        debug_assert!(known, "the member has joined");
        if self.members_of(holder).next().is_none() {
            for place in self.places_of(connection) {
                self.places.remove(&(place, holder));
            }
        }
        if self.members.is_empty() {
            // An empty set keeps a node.
            (self.places, self.members) = Default::default();
        }
    }

    /// Each member once, in ring order from a hash.
    pub fn from(&self, hash: u64) -> impl Iterator<Item = u32> {
        let after = self.places.range((hash, 0)..);
        let before = self.places.range(..(hash, 0));
        // The first is usually taken, which needs no allocation.
        let (mut first, mut others) = (None, BTreeSet::new());
        let is_new = move |&holder: &u32| match first {
            None => first.replace(holder).is_none(),
            Some(first) => holder != first && others.insert(holder),
        };
        after
            .chain(before)
            .map(|&(_, holder)| holder)
            .filter(is_new)
            .flat_map(|holder| self.members_of(holder))
    }

    fn members_of(&self, holder: u32) -> impl Iterator<Item = u32> {
        self.members.range((holder, 0)..=(holder, u32::MAX)).map(|&(_, member)| member)
    }

    fn places_of(&self, connection: ConnectionId) -> impl Iterator<Item = u64> + use<> {
        let number = u64::from(connection.slot) << 32 | u64::from(connection.generation);
        let state = self.state.clone();
        (0..PLACES).map(move |spot| state.hash_one((number, spot)))
    }

    /// Verifies the points and returns the member count.
    pub fn check(&self) -> usize {
        let holders: BTreeSet<u32> = self.members.iter().map(|&(holder, _)| holder).collect();
        assert_eq!(self.places.len() as u64, PLACES * holders.len() as u64, "points per connection");
        assert!(self.places.iter().all(|(_, holder)| holders.contains(holder)), "point without a holder");
        self.members.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    fn ring(members: &[(u32, u32)]) -> HashRing {
        let mut ring = HashRing::new(HashSeed::new(1));
        members.iter().for_each(|&(holder, member)| ring.join(connection(holder), holder, member));
        ring.check();
        ring
    }

    fn connection(slot: u32) -> ConnectionId {
        ConnectionId { slot, generation: 1 }
    }

    /// The preferred member for each of 10,000 keys.
    fn owners(ring: &HashRing) -> BTreeMap<u64, u32> {
        let owner = |key: u64| (key, ring.from(ring.hash(&key.to_le_bytes())).next().expect("a member"));
        (0..10_000).map(owner).collect()
    }

    #[test]
    fn the_ring_yields_every_member_once() {
        let ring = ring(&[(1, 1), (1, 2), (2, 3), (3, 4)]);
        let mut met: Vec<u32> = ring.from(ring.hash(b"key")).collect();
        met.sort_unstable();
        assert_eq!(met, [1, 2, 3, 4]);
    }

    #[test]
    fn only_the_keys_of_a_departing_member_move() {
        let mut ring = ring(&[(1, 1), (2, 2), (3, 3), (4, 4), (5, 5)]);
        let before = owners(&ring);
        ring.leave(connection(3), 3, 3);
        let after = owners(&ring);
        for (key, owner) in &before {
            assert!(*owner == 3 || after[key] == *owner, "key {key} had no reason to move");
        }
        for member in 1..=5 {
            let keys = before.values().filter(|&&owner| owner == member).count();
            assert!((1200..2800).contains(&keys), "member {member} has {keys} of 10 000 keys");
        }
        ring.join(connection(3), 3, 3);
        assert_eq!(owners(&ring), before, "rejoining restores the same points");
    }

    #[test]
    fn a_connection_has_its_places_once_and_until_its_last_member_leaves() {
        let mut ring = ring(&[(1, 7), (2, 8), (1, 9), (1, 10)]);
        assert_eq!(ring.places.len() as u64, 2 * PLACES);
        ring.leave(connection(1), 1, 9);
        assert_eq!(ring.places.len() as u64, 2 * PLACES);
        let mut all: Vec<u32> = ring.from(0).collect();
        all.sort_unstable();
        all.dedup();
        assert_eq!(all, [7, 8, 10]);
        ring.leave(connection(1), 1, 7);
        ring.leave(connection(1), 1, 10);
        assert_eq!((ring.places.len() as u64, ring.check()), (PLACES, 1));
    }
}
