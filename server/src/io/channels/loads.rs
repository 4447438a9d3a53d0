//! How busy each shard is. A shard publishes that at every tick, and readers take no lock.

use ringbolt_shard::limits::SHARDS_MAX;
use ringbolt_shard::{Nanos, ShardId, TICK_NANOS};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

/// A shard is much busier than the others if its load exceeds their mean by this, in thousandths of a core.
const MUCH_BUSIER: u32 = 250;
/// A shard that has published nothing for this long is not running.
const STALLED_NANOS: u64 = TICK_NANOS + 500_000_000;

#[derive(Debug)]
pub struct ShardLoads {
    /// In thousandths of a core.
    loads: [AtomicU32; SHARDS_MAX],
    /// 0 for a shard that has yet to start. It is not stalled, so it shares the clients that return at once
    /// after a restart.
    published_at: [AtomicU64; SHARDS_MAX],
}

/// The shards to spare, with a bit for each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Strained {
    /// Much busier than the others.
    pub busy: u128,
    pub stalled: u128,
}

impl Default for ShardLoads {
    fn default() -> ShardLoads {
        ShardLoads {
            loads: [const { AtomicU32::new(0) }; SHARDS_MAX],
            published_at: [const { AtomicU64::new(0) }; SHARDS_MAX],
        }
    }
}

impl ShardLoads {
    pub fn publish(&self, shard: ShardId, now: Nanos, load: u32) {
        self.loads[usize::from(shard)].store(load, Ordering::Relaxed);
        self.published_at[usize::from(shard)].store(now.0.max(1), Ordering::Relaxed);
    }

    /// The view of the running shard `own`.
    pub fn strained(&self, now: Nanos, own: ShardId, shards: usize) -> Strained {
        let loads = || self.loads[..shards].iter().map(|load| load.load(Ordering::Relaxed));
        let (total, others): (u32, u32) = (loads().sum(), shards as u32 - 1);
        let mut strained = Strained::default();
        for (shard, load) in loads().enumerate() {
            let is_busy = load * others > total.saturating_sub(load) + MUCH_BUSIER * others;
            let published_at = self.published_at[shard].load(Ordering::Relaxed);
            let is_silent = published_at != 0 && now.since(Nanos(published_at)) > STALLED_NANOS;
            strained.busy |= u128::from(is_busy) << shard;
            strained.stalled |= u128::from(is_silent && shard != usize::from(own)) << shard;
        }
        strained
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn busy(loads: &[u32]) -> u128 {
        let all = ShardLoads::default();
        (0..).zip(loads).for_each(|(shard, &load)| all.publish(shard, Nanos(1), load));
        all.strained(Nanos(1), 0, loads.len()).busy
    }

    #[test]
    fn only_a_shard_far_above_the_others_is_busy() {
        assert_eq!(busy(&[1000]), 0);
        assert_eq!(busy(&[250, 0]), 0);
        assert_eq!(busy(&[0, 300]), 0b10);
        assert_eq!(busy(&[900, 900, 0, 0]), 0b0011);
        assert_eq!(busy(&[600, 600, 600, 100]), 0, "one idle shard must not get every new connection");
    }

    #[test]
    fn a_silent_shard_is_stalled_unless_it_is_starting_or_asks_itself() {
        let loads = ShardLoads::default();
        loads.publish(0, Nanos(1), 0);
        loads.publish(1, Nanos(1), 0);
        assert_eq!(loads.strained(Nanos(STALLED_NANOS), 0, 3).stalled, 0);
        assert_eq!(loads.strained(Nanos(2 * STALLED_NANOS), 0, 3).stalled, 0b010);
    }
}
