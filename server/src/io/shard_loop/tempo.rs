//! Whether turns are long or short (docs/decisions/0028-short-turns.md).
//!
//! A client *converses* if it publishes, and says only a little at a time: it probably waits for an answer,
//! or somebody does. While one does on any shard, all shards take short turns.
//!
//! Steps have one price, but not one duration: pages are new, caches cold, the machine is slow. A shard whose
//! short turns take long takes the shortest ones for a while.

use ringbolt_shard::{Nanos, TICK_NANOS, TurnLength};
use std::sync::atomic::{AtomicU64, Ordering};

/// A little, of what is read at once.
pub const BRIEF_BYTES_MAX: usize = 2 << 10;
/// Bytes that the kernel copies at once in short turns; a receive ends with the read that reaches them.
pub const SHORT_RECEIVE_BYTES: u32 = 16 << 10;
pub const SHORT_SEND_BYTES: u32 = 64 << 10;
/// Receives of long turns are so large that this many may wait.
const RECEIVES_DEFERRED: usize = 16;
/// Smaller ones cost large messages a fifth of their rate: only two of these need to have room.
const RECEIVE_BYTES_MIN: usize = 512 << 10;
/// For so long it is remembered that somebody conversed, or that a client said much at once.
pub const MEMORY_NANOS: u64 = 2_000_000_000;
/// A short turn took long if it took more with its system call: a request waits for parts of four.
const SLOW_TURN_NANOS: u64 = 400_000;
/// For so long after two of eight did, turns are the shortest. One alone was an operation that no length
/// divides, or the core was taken away.
const SLOW_MEMORY_NANOS: u64 = 50_000_000;

/// Bytes that a receive of a long turn ends with, where so many may wait. The ring has a limit of its own.
pub(super) fn long_receive_bytes(deferred_bytes_max: usize) -> u32 {
    let bytes = (deferred_bytes_max / RECEIVES_DEFERRED).max(RECEIVE_BYTES_MIN).min(deferred_bytes_max / 2);
    bytes.try_into().unwrap_or(u32::MAX)
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Tempo {
    fixed: Option<TurnLength>,
    pub length: TurnLength,
    /// The count of all shards when it was looked at last. They have no clock in common.
    seen: u64,
    short_until: Nanos,
    shortest_until: Nanos,
    /// A bit for each of the last short turns: it took long.
    slow_turns: u8,
    /// The count is written seldom, so that it stays in the caches of all cores.
    tells_at: Nanos,
}

impl Tempo {
    pub fn new(fixed: Option<TurnLength>) -> Tempo {
        Tempo { fixed, ..Tempo::default() }
    }

    #[inline]
    pub fn is_short(&self) -> bool {
        self.length.is_short()
    }

    /// A client of this shard converses.
    #[inline]
    pub fn tell(&mut self, now: Nanos, conversations: &AtomicU64) {
        if now >= self.tells_at {
            self.tells_at = Nanos(now.0 + TICK_NANOS);
            conversations.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// A short turn has ended, and what it asked of the kernel is begun.
    pub fn took(&mut self, started: Nanos, ended: Nanos) {
        let is_slow = ended.since(started) > SLOW_TURN_NANOS;
        self.slow_turns = self.slow_turns << 1 | u8::from(is_slow);
        if is_slow && self.slow_turns > 1 {
            self.shortest_until = Nanos(ended.0 + SLOW_MEMORY_NANOS);
        }
    }

    /// A turn begins. Returns whether it has another length than the last.
    #[inline]
    pub fn changes(&mut self, now: Nanos, conversations: &AtomicU64) -> bool {
        let count = conversations.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen, count) != count {
            self.short_until = Nanos(now.0 + MEMORY_NANOS);
        }
        let wanted = if now < self.short_until { TurnLength::Short } else { TurnLength::Long };
        let length = match self.fixed.unwrap_or(wanted) {
            TurnLength::Short if now < self.shortest_until => TurnLength::Shortest,
            length => length,
        };
        std::mem::replace(&mut self.length, length) != length
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_receive_leaves_room_for_others_in_what_may_wait() {
        for (deferred_kib, receive_kib) in [(128, 64), (1024, 512), (8192, 512), (16_384, 1024)] {
            assert_eq!(long_receive_bytes(deferred_kib << 10), receive_kib << 10);
        }
    }
}
