//! Recovery from a stall: SIGSTOP, a paused virtual machine or a frozen cgroup.
//!
//! After a stall, timeouts look expired although the clients' replies are waiting in their sockets. The tick
//! enforces most timeouts, so it is postponed until that input has been processed. TLS and WebSocket
//! handshakes check their own deadlines, which are extended by the length of the stall.

use super::ShardLoop;
use crate::io::platform::{Platform, Ring};
use ringbolt_ring::Wait;
use ringbolt_shard::{Nanos, TICK_NANOS};
use std::io;

/// A gap this long since the last tick means that the thread was not running.
pub(super) const STALL_NANOS: u64 = TICK_NANOS + 500_000_000;
/// How long clients have to catch up after a stall.
const GRACE_NANOS: u64 = 500_000_000;

impl<P: Platform> ShardLoop<P> {
    #[cold]
    pub(super) fn recover_from_stall(&mut self, now: Nanos) -> io::Result<()> {
        self.layers.extend_deadlines(now.since(self.ticked_at) - TICK_NANOS);
        // Each tick is postponed at most once, so a host that keeps stalling still enforces timeouts.
        if std::mem::take(&mut self.may_postpone_tick) {
            self.ticked_at = Nanos(now.0 + GRACE_NANOS - TICK_NANOS);
            self.read_wall_clock(now)?;
            self.ring.turn(Wait::Poll)?;
        }
        Ok(())
    }
}
