//! When the tick and deferred work run next.
//!
//! A *stall* is a time in which the thread did not run: SIGSTOP, a paused virtual machine or a frozen cgroup.
//! After a stall, timeouts look expired although the clients' replies are waiting in their sockets. The tick
//! enforces most timeouts, so it is postponed until that input has been processed. TLS and WebSocket
//! handshakes check their own deadlines, which are extended by the length of the stall.

use ringbolt_shard::{Nanos, TICK_NANOS};

/// A gap this long since the last tick means that the thread was not running.
const STALL_NANOS: u64 = TICK_NANOS + 500_000_000;
/// How long clients have to catch up after a stall.
const GRACE_NANOS: u64 = 500_000_000;

#[derive(Default)]
pub struct Timers {
    /// In the future while a tick is postponed after a stall.
    ticked_at: Nanos,
    may_postpone_tick: bool,
    /// The previous turn was assigned to deferred work.
    ran_deferred: bool,
    /// When the current turn began.
    pub turn_at: Nanos,
}

impl Timers {
    #[inline]
    pub fn next_tick(&self) -> Nanos {
        Nanos(self.ticked_at.0 + TICK_NANOS)
    }

    #[inline]
    pub fn has_ticked_at(&self, now: Nanos) -> bool {
        self.ticked_at == now
    }

    pub fn tick(&mut self, now: Nanos) {
        (self.ticked_at, self.may_postpone_tick) = (now, true);
    }

    /// The length of the stall that has just ended, if any.
    #[inline]
    pub fn stall_nanos(&self, now: Nanos) -> Option<u64> {
        (now.since(self.ticked_at) >= STALL_NANOS).then(|| now.since(self.next_tick()))
    }

    /// Succeeds once per tick, so a host that keeps stalling still enforces timeouts.
    pub fn try_postpone_tick(&mut self, now: Nanos) -> bool {
        if self.may_postpone_tick {
            self.ticked_at = Nanos(now.0 + GRACE_NANOS - TICK_NANOS);
        }
        std::mem::take(&mut self.may_postpone_tick)
    }

    /// Deferred work runs in every other turn, so that new requests are answered in between. It runs in every
    /// turn while sends are backlogged: replies would wait anyway, and each send would carry less.
    #[inline]
    pub fn schedule_deferred(&mut self, is_pending: bool, has_send_backlog: bool) -> bool {
        self.ran_deferred = is_pending && (!self.ran_deferred || has_send_backlog);
        self.ran_deferred
    }
}
