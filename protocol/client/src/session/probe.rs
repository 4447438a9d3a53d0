//! Finds out within seconds that a connection is dead, once there is a reason to doubt it.
//!
//! A NAT forgets the connection of a frozen process without telling either end, and the regular pings take
//! longer to show that than a request may last. So a long gap between ticks, or a request that was given up,
//! causes a ping with a short deadline. A client with subscriptions keeps to the regular pings, because a
//! reconnect would cost it messages and jobs whenever the server stalls.

use super::{INBOX, Probe, Session};
use crate::error::{Error, Result};
use std::time::{Duration, Instant};

/// A regular ping that is this late shows that the process has not run.
pub(super) const GAP_TIME: Duration = Duration::from_secs(10);
const ANSWER_TIME: Duration = Duration::from_millis(2500);
/// A deadline that is noticed this late proves nothing, because the ping may not have been written.
const LATE_TIME: Duration = Duration::from_secs(1);
/// The ping queues behind earlier data, which gets the time that it needs at this rate.
const BYTES_PER_SECOND_MIN: u64 = 16 << 10;

impl Session {
    pub(super) fn doubt_connection(&mut self) {
        if self.is_connected() {
            self.link.probe.get_or_insert(Probe::Wanted);
        }
    }

    pub(super) fn probe_deadline(&self) -> Option<Instant> {
        let Some(Probe::Sent(time)) = self.link.probe.filter(|_| self.is_connected()) else { return None };
        Some(time + ANSWER_TIME + Duration::from_secs(self.link.unconfirmed_bytes / BYTES_PER_SECOND_MIN))
    }

    #[cold]
    pub(super) fn tick_probe(&mut self, now: Instant) -> Result<()> {
        let deadline = self.probe_deadline();
        if deadline.is_some_and(|time| now < time) {
            return Ok(());
        }
        let is_subscriber = self.subscriptions.keys().any(|&id| id != INBOX);
        if is_subscriber || self.link.is_paused || self.options.max_reconnects == Some(0) {
            self.link.probe = None;
        } else if deadline.is_some_and(|time| now < time + LATE_TIME) {
            return Err(Error::Disconnected("the server did not answer a ping".into()));
        } else {
            self.link.probe = Some(Probe::Sent(now));
            // An earlier ping will do, and a caller that gives up many requests must not pile them up.
            if self.link.pings.is_empty() {
                self.ping();
            }
        }
        Ok(())
    }
}
