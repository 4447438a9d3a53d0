//! Chooses between long and short turns (docs/decisions/0028-short-turns.md).
//!
//! A client is *interactive* if it publishes and sends little at a time, which suggests that someone is
//! waiting for a reply. While any shard has such a client, all shards use short turns. Mesh batches
//! shrink only on the links to and from such shards.
//!
//! Page faults, cold caches and slow machines make steps take longer than their price. A shard whose short
//! turns are slow uses the shortest turns for a while. Time spent waiting for a CPU does not count, because
//! shorter turns would only add to the load.

use crate::io::channels::interactivity::Interactivity;
use ringbolt_shard::{Nanos, ShardId, TICK_NANOS, TurnLength};

/// The largest read of an interactive client.
pub const SMALL_READ_BYTES_MAX: usize = 2 << 10;
/// Bytes that the kernel copies at once in short turns; a receive ends with the read that reaches them.
pub const SHORT_RECEIVE_BYTES: u32 = 16 << 10;
pub const SHORT_SEND_BYTES: u32 = 64 << 10;
/// In long turns, this many receives fit in the limit on deferred input.
const RECEIVES_DEFERRED: usize = 16;
/// Smaller receives cost large messages a fifth of their throughput. Only two of this size need to fit.
const RECEIVE_BYTES_MIN: usize = 512 << 10;
/// How long a client stays classified as interactive or bulk.
pub const INTERACTIVE_NANOS: u64 = 2_000_000_000;
/// A short turn is slow above this duration, including its system call. A request waits for parts of four
/// turns.
const SLOW_TURN_NANOS: u64 = 400_000;
/// How long the shortest turns last after two of eight were slow. A single slow turn is an indivisible
/// operation or preemption.
const SHORTEST_MODE_NANOS: u64 = 50_000_000;

/// The size of a receive in long turns. The ring applies its own limit too.
pub fn long_receive_bytes(deferred_bytes_max: usize) -> u32 {
    let bytes = (deferred_bytes_max / RECEIVES_DEFERRED).max(RECEIVE_BYTES_MIN).min(deferred_bytes_max / 2);
    bytes.try_into().unwrap_or(u32::MAX)
}

#[derive(Debug, Default)]
pub struct TurnMode {
    own: ShardId,
    /// When this shard's last interactive client stops counting.
    interactive_until: Option<Nanos>,
    /// The shards without an interactive client, as the core knows them. It starts with none.
    bulk_shards: u128,
    fixed: Option<TurnLength>,
    length: TurnLength,
    /// The last value of the shared counter.
    seen: u64,
    short_until: Nanos,
    shortest_until: Nanos,
    /// One bit per recent short turn, set if it was slow.
    slow_turns: u8,
    /// The thread's total time in the run queue, at the last turn that seemed slow.
    run_queue_nanos: u64,
    /// The shared counter is written rarely, so that it stays in every CPU's cache.
    next_note_at: Nanos,
}

impl TurnMode {
    pub fn new(own: ShardId, fixed: Option<TurnLength>) -> TurnMode {
        TurnMode { own, fixed, ..TurnMode::default() }
    }

    #[inline]
    pub fn length(&self) -> TurnLength {
        self.length
    }

    #[inline]
    pub fn is_short(&self) -> bool {
        self.length.is_short()
    }

    /// Signals to all shards that this one has an interactive client.
    #[inline]
    pub fn note_interactive(&mut self, now: Nanos, interactivity: &Interactivity) {
        if now >= self.next_note_at {
            self.next_note_at = Nanos(now.0 + TICK_NANOS);
            self.interactive_until = Some(Nanos(now.0 + INTERACTIVE_NANOS));
            interactivity.note(self.own);
        }
    }

    /// Records the duration of a short turn, including its submission. `run_queue_nanos` reads the thread's
    /// total, which takes a system call.
    pub fn record_turn(&mut self, started: Nanos, ended: Nanos, run_queue_nanos: impl FnOnce() -> u64) {
        let is_slow = ended.since(started) > SLOW_TURN_NANOS && {
            let before = std::mem::replace(&mut self.run_queue_nanos, run_queue_nanos());
            ended.since(started) > SLOW_TURN_NANOS + self.run_queue_nanos.saturating_sub(before)
        };
        self.slow_turns = self.slow_turns << 1 | u8::from(is_slow);
        if is_slow && self.slow_turns > 1 {
            self.shortest_until = Nanos(ended.0 + SHORTEST_MODE_NANOS);
        }
    }

    /// Chooses the length of the next turn. Returns whether it changed.
    #[inline]
    pub fn changes(&mut self, now: Nanos, interactivity: &Interactivity) -> bool {
        let count = interactivity.count();
        if std::mem::replace(&mut self.seen, count) != count {
            self.short_until = Nanos(now.0 + INTERACTIVE_NANOS);
        }
        let wanted = if now < self.short_until { TurnLength::Short } else { TurnLength::Long };
        let length = match self.fixed.unwrap_or(wanted) {
            TurnLength::Short if now < self.shortest_until => TurnLength::Shortest,
            length => length,
        };
        std::mem::replace(&mut self.length, length) != length
    }

    /// The shards with interactive clients, if the core has to be told. With a fixed length, all count.
    #[inline]
    pub fn changed_shards(&mut self, now: Nanos, interactivity: &Interactivity) -> Option<u128> {
        if self.interactive_until.take_if(|until| *until <= now).is_some() {
            interactivity.clear(self.own);
        }
        let shards = (self.is_short() && self.fixed.is_none()).then(|| interactivity.shards())?;
        (std::mem::replace(&mut self.bulk_shards, !shards) != !shards).then_some(shards)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_that_were_preempted_are_not_slow() {
        for (waited_nanos, length) in [(0, TurnLength::Shortest), (900_000, TurnLength::Short)] {
            let mut mode = TurnMode::new(0, Some(TurnLength::Short));
            for turn in 1..=4 {
                mode.record_turn(Nanos(turn * 1_000_000), Nanos((turn + 1) * 1_000_000), || {
                    turn * waited_nanos
                });
            }
            mode.changes(Nanos(5_000_000), &Interactivity::default());
            assert_eq!(mode.length(), length);
        }
    }

    #[test]
    fn every_shard_learns_which_shards_have_interactive_clients() {
        let (shared, second) = (&Interactivity::default(), INTERACTIVE_NANOS / 2);
        let mut modes = [0, 1, 100].map(|own| TurnMode::new(own, None));
        let turn = |modes: &mut [TurnMode; 3], now| {
            modes
                .each_mut()
                .map(|mode| (mode.changes(Nanos(now), shared), mode.changed_shards(Nanos(now), shared)))
        };
        assert_eq!(turn(&mut modes, 0), [(false, None); 3]);
        modes[0].note_interactive(Nanos(0), shared);
        assert_eq!(turn(&mut modes, 0), [(true, Some(1)); 3]);
        modes[2].note_interactive(Nanos(second), shared);
        assert_eq!(turn(&mut modes, second), [(false, Some(1 | (1 << 100))); 3]);
        assert_eq!(turn(&mut modes, 2 * second), [(false, Some(1 << 100)); 3]);
        assert_eq!(turn(&mut modes, 3 * second), [(true, None); 3]);
    }

    #[test]
    fn receive_size_follows_the_deferred_input_limit() {
        for (deferred_kib, receive_kib) in [(128, 64), (1024, 512), (8192, 512), (16_384, 1024)] {
            assert_eq!(long_receive_bytes(deferred_kib << 10), receive_kib << 10);
        }
    }
}
