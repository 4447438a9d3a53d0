//! What shards tell each other about their interactive clients. It is written rarely, so that it stays in
//! every CPU's cache.

use ringbolt_shard::ShardId;
use std::sync::atomic::{AtomicU64, Ordering};

#[derive(Debug, Default)]
pub struct Interactivity {
    /// Incremented periodically while any shard has an interactive client.
    count: AtomicU64,
    /// A bit for each shard that has one.
    shards: [AtomicU64; 2],
}

impl Interactivity {
    pub fn note(&self, shard: ShardId) {
        self.shards[usize::from(shard / 64)].fetch_or(1 << (shard % 64), Ordering::Relaxed);
        self.count.fetch_add(1, Ordering::Relaxed);
    }

    pub fn clear(&self, shard: ShardId) {
        self.shards[usize::from(shard / 64)].fetch_and(!(1 << (shard % 64)), Ordering::Relaxed);
    }

    #[inline]
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::Relaxed)
    }

    #[inline]
    pub fn shards(&self) -> u128 {
        let [low, high] = self.shards.each_ref().map(|word| u128::from(word.load(Ordering::Relaxed)));
        (high << 64) | low
    }
}
