//! Whether an idle shard spins or sleeps.

use crate::config::WaitMode;
use ringbolt_shard::Nanos;

/// The longest spin in `balanced` mode: about the cost of a sleep on a virtual machine, where it is highest
/// (docs/decisions/0008-waiting.md). With longer spins, CPU use would not follow load.
const BALANCED_SPIN_NANOS: u64 = 20_000;
/// The share of spins, in 256ths, that must find work for spinning to continue.
const HIT_RATE_MIN: u32 = 128;
/// While spinning is off, one in this many idle periods still spins as a probe.
const PROBE_EVERY_MIN: u32 = 32;
/// Each failed probe lengthens the interval by this many periods, up to a limit.
const PROBE_BACKOFF: u32 = 16;
const PROBE_EVERY_MAX: u32 = 256;
/// The moving average gives the past a weight of 7/8.
const SHIFT: u32 = 3;

/// Decides between polling again and sleeping.
///
/// A spin is a hit if work arrives before it ends. `balanced` mode spins while the hit rate is high and
/// otherwise sleeps at once. Occasional probes detect a change.
#[derive(Debug)]
pub struct Waiter {
    mode: WaitMode,
    /// `None` while the shard is busy.
    idle_since: Option<Nanos>,
    /// The current idle period is spinning.
    spinning: bool,
    /// Share of recent spins that found work, in 256ths.
    hit_rate: u32,
    /// Idle periods from one probe to the next, and since the last spin.
    probe_every: u32,
    periods_since_spin: u32,
}

impl Waiter {
    pub fn new(mode: WaitMode) -> Waiter {
        let probe_every = PROBE_EVERY_MIN;
        Waiter {
            mode,
            idle_since: None,
            spinning: false,
            hit_rate: 0,
            probe_every,
            periods_since_spin: probe_every,
        }
    }

    /// Call after a busy turn.
    #[inline]
    pub fn worked(&mut self) {
        if self.idle_since.take().is_some() && self.spinning {
            self.learn(true);
            self.spinning = false;
        }
    }

    /// Call after an idle turn.
    #[inline]
    pub fn should_sleep(&mut self, now: Nanos) -> bool {
        match self.mode {
            WaitMode::Latency => false,
            WaitMode::Efficient => true,
            WaitMode::Balanced => self.balance(now),
        }
    }

    fn balance(&mut self, now: Nanos) -> bool {
        let Some(since) = self.idle_since else {
            self.idle_since = Some(now);
            self.spinning = self.is_spinning_useful() || self.periods_since_spin + 1 >= self.probe_every;
            self.periods_since_spin = if self.spinning { 0 } else { self.periods_since_spin + 1 };
            return !self.spinning;
        };
        if self.spinning && now.since(since) >= BALANCED_SPIN_NANOS {
            self.learn(false);
            self.spinning = false;
        }
        !self.spinning
    }

    fn is_spinning_useful(&self) -> bool {
        self.hit_rate >= HIT_RATE_MIN
    }

    /// One hit turns spinning on. It takes several misses to turn it off.
    fn learn(&mut self, hit: bool) {
        self.probe_every = match hit || self.is_spinning_useful() {
            true => PROBE_EVERY_MIN,
            false => (self.probe_every + PROBE_BACKOFF).min(PROBE_EVERY_MAX),
        };
        if hit && !self.is_spinning_useful() {
            self.hit_rate = HIT_RATE_MIN + HIT_RATE_MIN / 4;
        } else {
            let target = if hit { 256 } else { 0 };
            self.hit_rate = self.hit_rate - (self.hit_rate >> SHIFT) + (target >> SHIFT);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates equal idle periods, polled every 500 ns. Returns the sleeps and the spin time of the last
    /// thousand.
    fn idle(waiter: &mut Waiter, periods: usize, length_nanos: u64) -> (usize, u64) {
        let (mut slept, mut spun) = (0, 0);
        for period in 0..periods {
            let start = period as u64 * 1_000_000;
            let mut at = 0;
            while at < length_nanos {
                if waiter.should_sleep(Nanos(start + at)) {
                    slept += usize::from(period + 1000 >= periods);
                    break;
                }
                at += 500;
            }
            spun += if period + 1000 >= periods { at } else { 0 };
            waiter.worked();
        }
        (slept, spun)
    }

    #[test]
    fn short_pauses_are_spun_and_long_ones_slept() {
        let mut waiter = Waiter::new(WaitMode::Balanced);
        assert_eq!(idle(&mut waiter, 2000, 8_000).0, 0, "8 µs are spun");
        let (slept, spun) = idle(&mut waiter, 2000, 50_000);
        assert!(slept == 1000 && spun < 1000 * 1000, "50 µs are slept: {slept}, spun {spun} ns");
        assert_eq!(idle(&mut waiter, 2000, 8_000).0, 0, "spinning resumes");
    }

    #[test]
    fn failed_probes_back_off_until_one_hits() {
        let mut waiter = Waiter::new(WaitMode::Balanced);
        let spun = idle(&mut waiter, 4000, 50_000).1;
        assert!((3..=4).contains(&(spun / BALANCED_SPIN_NANOS)), "{spun} ns in a thousand periods");
        idle(&mut waiter, 256, 8_000);
        assert!(waiter.is_spinning_useful());
        idle(&mut waiter, 20, 50_000);
        assert!(!waiter.is_spinning_useful());
        idle(&mut waiter, 32, 8_000);
        assert!(waiter.is_spinning_useful());
    }

    #[test]
    fn spinning_continues_while_most_spins_hit() {
        let mut waiter = Waiter::new(WaitMode::Balanced);
        for _ in 0..1000 {
            idle(&mut waiter, 3, 8_000);
            idle(&mut waiter, 1, 50_000);
        }
        assert!(waiter.is_spinning_useful());
    }

    #[test]
    fn the_other_modes_never_learn() {
        assert_eq!(idle(&mut Waiter::new(WaitMode::Latency), 1000, 50_000).0, 0);
        assert_eq!(idle(&mut Waiter::new(WaitMode::Efficient), 1000, 1_000).0, 1000);
    }
}
