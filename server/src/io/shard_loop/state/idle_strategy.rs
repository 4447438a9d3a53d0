//! Whether an idle shard spins or sleeps.
//!
//! A wake-up costs tens of microseconds on a virtual machine, and a request between two shards needs four.
//! Spinning avoids them, but only pays if work comes soon. The shard therefore spins long only after a peer
//! has taken its turn in an exchange, which means that the peer sent a little after it had been sent
//! something. One-way traffic never does that. The shard learns for each peer whether the next step follows
//! in time: after a request it usually does, and after the last reply of a burst it does not.
//!
//! A thread that spins loses its right to preempt others, so a busy process on the same core would delay it
//! by whole time slices. The shard notices such gaps, and then does without long spins for a while.

use crate::config::WaitMode;
use ringbolt_shard::{Nanos, ShardId};

/// The longest spin outside an exchange: about the cost of a sleep on a virtual machine, where it is highest
/// (docs/decisions/0008-waiting.md). With longer spins, CPU use would not follow load.
const SHORT_SPIN_NANOS: u64 = 20_000;
/// The longest spin in an exchange. A client in Python that sleeps answers within this time.
const LONG_SPIN_NANOS: u64 = 250_000;
/// The share of spins, in 256ths, that must find work for spinning to continue.
const HIT_RATE_MIN: u32 = 128;
/// While spinning is off, one in this many idle periods still spins as a probe.
const PROBE_EVERY_MIN: u32 = 32;
/// Each failed probe lengthens the interval by this many periods, up to a limit.
const PROBE_BACKOFF: u32 = 16;
const PROBE_EVERY_MAX: u32 = 256;
/// The moving average gives the past a weight of 7/8.
const SHIFT: u32 = 3;
/// Peers share this many records, so that a connection needs none of its own.
const RECORDS: usize = 64;
/// A gap of this length between two polls is the time slice of another process.
const GAP_NANOS: u64 = 1_000_000;
/// A gap pauses long spins for the first time. The pause grows fourfold, up to the second, whenever fewer
/// than `CALM_SPINS` spins came between two gaps.
const PAUSE_NANOS_MIN: u64 = 10_000_000;
const PAUSE_NANOS_MAX: u64 = 10_000_000_000;
const CALM_SPINS: u32 = 200;

/// What a shard exchanges messages with.
#[derive(Clone, Copy, Debug)]
pub enum Peer {
    Connection { slot: u32 },
    Shard(ShardId),
}

impl Peer {
    /// Slots are reused, so the numbers are dense.
    #[inline]
    fn number(self) -> usize {
        match self {
            Peer::Connection { slot } => 2 * slot as usize,
            Peer::Shard(shard) => 2 * usize::from(shard) + 1,
        }
    }
}

/// Decides between polling again and sleeping.
#[derive(Debug)]
pub struct Waiter {
    mode: WaitMode,
    /// By a peer's number, whether it was sent something since its last input.
    addressed: Vec<bool>,
    /// Record 0 is for idle periods outside an exchange.
    records: [SpinRecord; RECORDS],
    /// The record that decides the next idle period.
    next_record: usize,
    period: Period,
    contention: Contention,
}

#[derive(Clone, Copy, Debug)]
enum Period {
    Busy,
    Spinning { record: usize, until: Nanos, polled_at: Nanos },
    Sleeping,
}

impl Waiter {
    pub fn new(mode: WaitMode) -> Waiter {
        Waiter {
            mode,
            addressed: Vec::new(),
            records: [SpinRecord::NEW; RECORDS],
            next_record: 0,
            period: Period::Busy,
            contention: Contention::default(),
        }
    }

    #[inline]
    pub fn note_output(&mut self, peer: Peer) {
        if self.addressed.len() <= peer.number() {
            self.addressed.resize(peer.number() + 1, false);
        }
        self.addressed[peer.number()] = true;
    }

    /// Only interactive input is a turn in an exchange.
    #[inline]
    pub fn note_input(&mut self, peer: Peer, is_interactive: bool) {
        if self.addressed.get_mut(peer.number()).is_some_and(std::mem::take) && is_interactive {
            self.next_record = 1 + peer.number() % (RECORDS - 1);
        }
    }

    /// Call after a busy turn that began at `started`.
    #[inline]
    pub fn worked(&mut self, started: Nanos) {
        if let Period::Spinning { record, polled_at, .. } = std::mem::replace(&mut self.period, Period::Busy)
        {
            self.end_spin(record, true, polled_at, started);
        }
    }

    /// Call after an idle turn in which the shard must sleep, whatever it has learned.
    pub fn must_sleep(&mut self) {
        (self.period, self.next_record) = (Period::Sleeping, 0);
    }

    /// Call after any other idle turn.
    #[inline]
    pub fn should_sleep(&mut self, now: Nanos) -> bool {
        match self.mode {
            WaitMode::Latency => false,
            WaitMode::Efficient => true,
            WaitMode::Balanced => self.balance(now),
        }
    }

    /// Whether the shard waits for a peer, which may need this core to answer.
    #[inline]
    pub fn awaits_peer(&self) -> bool {
        matches!(self.period, Period::Spinning { record: 1.., .. })
    }

    fn balance(&mut self, now: Nanos) -> bool {
        self.period = match self.period {
            Period::Busy => self.begin_period(now),
            Period::Spinning { record, until, .. } if now < until => {
                Period::Spinning { record, until, polled_at: now }
            }
            Period::Spinning { record, polled_at, .. } => {
                self.end_spin(record, false, polled_at, now);
                Period::Sleeping
            }
            Period::Sleeping => Period::Sleeping,
        };
        matches!(self.period, Period::Sleeping)
    }

    fn begin_period(&mut self, now: Nanos) -> Period {
        let (record, nanos) = match std::mem::take(&mut self.next_record) {
            record @ 1.. if now >= self.contention.paused_until => (record, LONG_SPIN_NANOS),
            _ => (0, SHORT_SPIN_NANOS),
        };
        match self.records[record].take_spin() {
            true => Period::Spinning { record, until: Nanos(now.0 + nanos), polled_at: now },
            false => Period::Sleeping,
        }
    }

    fn end_spin(&mut self, record: usize, is_hit: bool, polled_at: Nanos, now: Nanos) {
        if record != 0 {
            self.contention.record_spin(now.since(polled_at), now);
        }
        self.records[record].learn(is_hit);
    }
}

/// Whether another process wants the core.
#[derive(Debug, Default)]
struct Contention {
    paused_until: Nanos,
    pause_nanos: u64,
    spins_since_gap: u32,
}

impl Contention {
    fn record_spin(&mut self, gap_nanos: u64, now: Nanos) {
        if gap_nanos < GAP_NANOS {
            self.spins_since_gap = self.spins_since_gap.saturating_add(1);
            return;
        }
        let is_lasting = std::mem::take(&mut self.spins_since_gap) < CALM_SPINS;
        let pause_nanos = if is_lasting { 4 * self.pause_nanos } else { self.pause_nanos / 4 };
        self.pause_nanos = pause_nanos.clamp(PAUSE_NANOS_MIN, PAUSE_NANOS_MAX);
        self.paused_until = Nanos(now.0 + self.pause_nanos);
    }
}

/// How the recent spins of one kind ended. A spin is a hit if work arrives before it ends. The shard spins
/// while the hit rate is high and otherwise sleeps at once. Occasional probes detect a change.
#[derive(Clone, Copy, Debug)]
struct SpinRecord {
    /// Share of recent spins that found work, in 256ths.
    hit_rate: u32,
    /// Idle periods from one probe to the next, and since the last spin.
    probe_every: u32,
    periods_since_spin: u32,
}

impl SpinRecord {
    const NEW: SpinRecord =
        SpinRecord { hit_rate: 0, probe_every: PROBE_EVERY_MIN, periods_since_spin: PROBE_EVERY_MIN };

    /// Counts an idle period, and returns whether it spins.
    fn take_spin(&mut self) -> bool {
        let spins = self.is_spinning_useful() || self.periods_since_spin + 1 >= self.probe_every;
        self.periods_since_spin = if spins { 0 } else { self.periods_since_spin + 1 };
        spins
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
            waiter.worked(Nanos(start + at));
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
        assert!((3..=4).contains(&(spun / SHORT_SPIN_NANOS)), "{spun} ns in a thousand periods");
        idle(&mut waiter, 256, 8_000);
        assert!(waiter.records[0].is_spinning_useful());
        idle(&mut waiter, 20, 50_000);
        assert!(!waiter.records[0].is_spinning_useful());
        idle(&mut waiter, 32, 8_000);
        assert!(waiter.records[0].is_spinning_useful());
    }

    #[test]
    fn spinning_continues_while_most_spins_hit() {
        let mut waiter = Waiter::new(WaitMode::Balanced);
        for _ in 0..1000 {
            idle(&mut waiter, 3, 8_000);
            idle(&mut waiter, 1, 50_000);
        }
        assert!(waiter.records[0].is_spinning_useful());
    }

    const REQUESTER: Peer = Peer::Connection { slot: 0 };
    const RESPONDER: Peer = Peer::Connection { slot: 1 };

    fn take_turn(waiter: &mut Waiter, peer: Peer) {
        waiter.note_output(peer);
        waiter.note_input(peer, true);
    }

    /// One idle period of `nanos` after a turn of `peer`, polled every microsecond. Returns the time spun.
    fn wait(waiter: &mut Waiter, now: &mut u64, peer: Option<Peer>, nanos: u64) -> u64 {
        peer.into_iter().for_each(|peer| take_turn(waiter, peer));
        let mut spun = 0;
        while spun < nanos && !waiter.should_sleep(Nanos(*now + spun)) {
            spun += 1000;
        }
        *now += nanos.max(spun);
        waiter.worked(Nanos(*now));
        spun
    }

    #[test]
    fn rare_requests_spin_for_the_reply_but_not_for_the_next_request() {
        let (waiter, now, mut wasted) = (&mut Waiter::new(WaitMode::Balanced), &mut 0, 0);
        for _ in 0..4000 {
            assert_eq!(wait(waiter, now, Some(REQUESTER), 150_000), 150_000);
            wasted += wait(waiter, now, Some(RESPONDER), 10_000_000);
        }
        assert!(wasted / 4000 < 2000, "{wasted} ns");
    }

    #[test]
    fn one_way_traffic_gets_no_long_spin_even_after_an_exchange() {
        let (waiter, now) = (&mut Waiter::new(WaitMode::Balanced), &mut 0);
        assert_eq!(wait(waiter, now, Some(REQUESTER), 100_000), 100_000);
        let forward = |_| {
            waiter.note_input(REQUESTER, true);
            waiter.note_output(RESPONDER);
            wait(waiter, now, None, 100_000)
        };
        let spun: u64 = (0..1000).map(forward).sum();
        assert!(spun < 1000 * 1000, "{spun} ns");
    }

    #[test]
    fn a_wait_for_the_disk_ends_the_exchange() {
        let (waiter, now) = (&mut Waiter::new(WaitMode::Balanced), &mut 0);
        take_turn(waiter, REQUESTER);
        waiter.must_sleep();
        waiter.worked(Nanos(0));
        assert_eq!(wait(waiter, now, None, 100_000), SHORT_SPIN_NANOS);
    }

    #[test]
    fn long_spins_stop_beside_a_busy_process_and_resume_after_it() {
        let (waiter, now) = (&mut Waiter::new(WaitMode::Balanced), &mut 0);
        let mut lost_slices = 0;
        for _ in 0..100_000 {
            take_turn(waiter, REQUESTER);
            let spins = !waiter.should_sleep(Nanos(*now)) && waiter.awaits_peer();
            lost_slices += u32::from(spins);
            *now += if spins { 3_000_000 } else { 200_000 };
            waiter.worked(Nanos(*now));
        }
        assert!((5..10).contains(&lost_slices), "{lost_slices} in 20 s");
        *now += PAUSE_NANOS_MAX;
        assert_eq!(wait(waiter, now, Some(REQUESTER), 100_000), 100_000);
    }

    #[test]
    fn the_other_modes_never_learn() {
        assert_eq!(idle(&mut Waiter::new(WaitMode::Latency), 1000, 50_000).0, 0);
        assert_eq!(idle(&mut Waiter::new(WaitMode::Efficient), 1000, 1_000).0, 1000);
    }
}
