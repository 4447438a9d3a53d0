//! Chooses the shard of a new stream.

use super::directory::Directory;
use crate::base::time::SECOND;
use crate::context::turn::Turn;

/// In each round, so many streams per shard avoid the busy shards. A stream never moves, so a passing load
/// must not send all streams of a large deployment to the other shards.
const SPARING_PER_SHARD: u64 = 4;
const ROUND_NANOS: u64 = 10 * SECOND;

#[derive(Debug, Default)]
pub struct StreamPlacer {
    /// A bit for each shard that is much busier than the others.
    pub busy_shards: u128,
    round_ends: u64,
    placed_in_round: u64,
}

impl StreamPlacer {
    /// The shard whose streams weigh least, among those that are not busy. `number` is the new stream's.
    pub fn place(&mut self, directories: [&Directory; 2], number: u64, turn: &Turn<'_>) -> u16 {
        let shards = turn.common.shards;
        if turn.clock.now >= self.round_ends {
            (self.round_ends, self.placed_in_round) = (turn.clock.now + ROUND_NANOS, 0);
        }
        self.placed_in_round += 1;
        let spares = self.placed_in_round <= SPARING_PER_SHARD * u64::from(shards);
        let mut weights = vec![0; shards.into()];
        directories.iter().for_each(|directory| directory.add_weights(&mut weights));
        // In a cluster ties rotate, so that the first stream does not join the metadata on shard 0.
        let first = if turn.common.network.is_enabled { (number % u64::from(shards)) as u16 } else { 0 };
        let load = |&shard: &u16| (spares && self.busy_shards >> shard & 1 == 1, weights[usize::from(shard)]);
        (first..shards).chain(0..first).min_by_key(load).expect("there is a shard")
    }
}
