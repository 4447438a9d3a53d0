//! Chooses the shard of a new connection. A connection counts from that moment, or a burst would go to the
//! one shard that had the fewest before it.

use super::loads::Strained;
use crate::config::ConnectionPlacement;
use ringbolt_shard::{Nanos, ShardId};

/// The connections of one round are spread evenly, whatever the shards had before. Nobody knows yet which of
/// them will be busy, while the work of older ones shows in their shard's load.
const ROUND_NANOS: u64 = 10_000_000_000;
/// A shard is overdue once it has missed so many connections per shard, of which so many per shard have
/// closed again. Clients that reconnect until they reach a certain shard depend on that.
const OVERDUE_MISSES: u64 = 4;
const OVERDUE_CLOSES: u64 = 2;

/// Where a shard runs.
#[derive(Clone, Debug)]
pub struct Location {
    pub core: usize,
    /// All CPUs of that core's NUMA node.
    pub node: Vec<usize>,
}

/// How many connections a shard can have.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Those that it serves.
    pub connections: usize,
    /// Those, and the ones that it only tells of the limit.
    pub slots: usize,
}

/// Whether a shard may accept another connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Room {
    Free,
    /// A running shard has yet to take the sockets that it was given. Passing it over would upset the
    /// balance, and more sockets would use up the process's descriptors.
    Congested,
    Full,
}

#[derive(Debug)]
struct Tally {
    location: Location,
    capacity: Capacity,
    open: usize,
    /// Those of `open` that were placed in this round.
    recent: usize,
    /// Those of `open` that have no slot yet.
    in_transit: usize,
    /// The totals of the server when the shard was last chosen.
    chosen_at: Totals,
}

#[derive(Clone, Copy, Debug, Default)]
struct Totals {
    placed: u64,
    /// Of connections that closed in the round in which they were placed.
    closes: u64,
}

#[derive(Debug)]
pub struct Placer {
    policy: ConnectionPlacement,
    shards: Vec<Tally>,
    /// For each shard.
    in_transit_max: usize,
    round_started: Nanos,
    totals: Totals,
}

impl Placer {
    pub fn new(
        policy: ConnectionPlacement,
        locations: Vec<Location>,
        capacity: Capacity,
        in_transit_max: usize,
    ) -> Placer {
        let totals = Totals::default();
        let tally =
            |location| Tally { location, capacity, open: 0, recent: 0, in_transit: 0, chosen_at: totals };
        let shards = locations.into_iter().map(tally).collect();
        Placer { policy, shards, in_transit_max, round_started: Nanos(0), totals }
    }

    pub fn shards(&self) -> usize {
        self.shards.len()
    }

    pub fn set_capacity(&mut self, shard: ShardId, capacity: Capacity) {
        self.shards[usize::from(shard)].capacity = capacity;
    }

    pub fn core(&self, shard: ShardId) -> usize {
        self.shards[usize::from(shard)].location.core
    }

    /// The connections of a shard, and how many of them have no slot yet.
    pub fn counts(&self, shard: ShardId) -> (usize, usize) {
        let tally = &self.shards[usize::from(shard)];
        (tally.open, tally.in_transit)
    }

    pub fn room(&self, own: ShardId, strained: Strained) -> Room {
        let own = &self.shards[usize::from(own)];
        if self.running(strained).any(|(_, tally)| tally.in_transit >= self.in_transit_max) {
            Room::Congested
        } else if own.open < own.capacity.slots || self.available(strained).next().is_some() {
            Room::Free
        } else {
            Room::Full
        }
    }

    /// Places a connection that `own` has accepted, and whose packets `cpu` has received. If all shards are
    /// full, `own` keeps it, to tell the client.
    pub fn place(&mut self, now: Nanos, own: ShardId, cpu: Option<usize>, strained: Strained) -> ShardId {
        self.advance_round(now);
        let cpu = cpu.filter(|_| self.policy == ConnectionPlacement::Interrupt);
        let sums = self
            .shards
            .iter()
            .fold([0; 2], |[open, recent], tally| [open + tally.open, recent + tally.recent]);
        let rank = |&(shard, tally): &(ShardId, &Tally)| {
            let is_busy = strained.busy >> shard & 1 == 1;
            let may_attract = !is_busy && !self.has_excess(tally, sums);
            let distance = tally.location.distance(cpu.filter(|_| may_attract));
            (!self.is_overdue(tally), distance, is_busy, tally.recent, tally.open, tally.chosen_at.placed)
        };
        let chosen = self.available(strained).min_by_key(rank).map_or(own, |(shard, _)| shard);
        self.count(chosen).in_transit += 1;
        chosen
    }

    /// Counts a connection that a shard has dialled.
    pub fn attach(&mut self, now: Nanos, shard: ShardId) {
        self.advance_round(now);
        self.count(shard);
    }

    /// A placed connection has got its slot, or has failed to.
    pub fn arrive(&mut self, shard: ShardId) {
        self.shards[usize::from(shard)].in_transit -= 1;
    }

    pub fn close(&mut self, shard: ShardId, accepted: Nanos) {
        let tally = &mut self.shards[usize::from(shard)];
        tally.open -= 1;
        if accepted >= self.round_started {
            // A connection that was in transit when the round started is not among the recent ones.
            tally.recent = tally.recent.saturating_sub(1);
            self.totals.closes += 1;
        }
    }

    fn count(&mut self, shard: ShardId) -> &mut Tally {
        self.totals.placed += 1;
        let tally = &mut self.shards[usize::from(shard)];
        (tally.open, tally.recent, tally.chosen_at) = (tally.open + 1, tally.recent + 1, self.totals);
        tally
    }

    fn advance_round(&mut self, now: Nanos) {
        if now.since(self.round_started) >= ROUND_NANOS {
            self.round_started = now;
            self.shards.iter_mut().for_each(|tally| tally.recent = 0);
        }
    }

    fn running(&self, strained: Strained) -> impl Iterator<Item = (ShardId, &Tally)> {
        (0..).zip(&self.shards).filter(move |(shard, _)| strained.stalled >> shard & 1 == 0)
    }

    fn available(&self, strained: Strained) -> impl Iterator<Item = (ShardId, &Tally)> {
        self.running(strained).filter(|(_, tally)| tally.open < tally.capacity.connections)
    }

    fn is_overdue(&self, tally: &Tally) -> bool {
        let shards = self.shards.len() as u64;
        self.totals.placed - tally.chosen_at.placed >= OVERDUE_MISSES * shards
            && self.totals.closes - tally.chosen_at.closes >= OVERDUE_CLOSES * shards
    }

    /// Whether a shard has a quarter more than the mean and two more, of all or of the recent connections.
    fn has_excess(&self, tally: &Tally, [open, recent]: [usize; 2]) -> bool {
        let shards = self.shards.len();
        let exceeds = |count: usize, total: usize| 4 * count * shards >= 5 * total + 8 * shards;
        exceeds(tally.open, open) || exceeds(tally.recent, recent)
    }
}

impl Location {
    /// 0 for the core itself, 1 for another CPU of its node, and 2 for any other or none.
    fn distance(&self, cpu: Option<usize>) -> u8 {
        match cpu {
            Some(cpu) if cpu == self.core => 0,
            Some(cpu) if self.node.contains(&cpu) => 1,
            _ => 2,
        }
    }
}

#[cfg(test)]
mod tests;
