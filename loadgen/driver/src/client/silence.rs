//! Tells when a node of a failover drill has stopped answering.
//!
//! A killed process closes its sockets, but a host that has lost its power or its network closes nothing.
//! So a client pings a node that is silent, and gives it up if it does not answer. Silence is counted in
//! checks and not in time, because a pause of the generator must not look like one of the server.

pub(super) const CHECK_NANOS: u64 = 100_000_000;
const CHECKS_PER_PING: u32 = 3;
const CHECKS_MAX: u32 = 30;

/// Of a node, or of a handshake.
#[derive(Clone, Copy, Default)]
pub(super) struct Silence {
    since: u64,
    checks: u32,
}

impl Silence {
    #[inline]
    pub fn since(now: u64) -> Silence {
        Silence { since: now, checks: 0 }
    }

    /// Counts a check, and returns whether a ping is due.
    pub fn check(&mut self) -> bool {
        self.checks += 1;
        self.checks.is_multiple_of(CHECKS_PER_PING)
    }

    /// When it began, if it has lasted too long.
    pub fn failed_at(self) -> Option<u64> {
        (self.checks > CHECKS_MAX).then_some(self.since)
    }
}
