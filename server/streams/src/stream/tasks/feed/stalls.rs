//! Keeps a queue from starting jobs after a stall, until it knows that it still leads.
//!
//! While a node stands still, another can take its queues over, and end or delete their tasks. The node runs
//! its overdue timers before it hears of that, and would send those jobs again. A queue with jobs has a turn
//! at least once per second, so a late turn shows the stall. A commit then shows that no other node leads.

use crate::base::time::MILLISECOND;
use crate::stream::tasks::erasures::release;
use crate::stream::tasks::site::Site;

/// Followers wait for a silent leader for a second, so a shorter delay cannot have cost the leadership.
const LATE_NANOS: u64 = 250 * MILLISECOND;

#[derive(Debug, Default)]
pub struct StallWatch {
    /// The monotonic time at which the next turn is due.
    turn_due: Option<u64>,
    /// The proposal number of the command that has followed the last stall.
    command: u64,
}

impl StallWatch {
    /// Call this at the start of a turn.
    pub fn check(&mut self, site: &mut Site<'_, '_>) {
        let is_late = self.turn_due.take().is_some_and(|due| due + LATE_NANOS < site.turn.clock.now);
        if is_late && site.log.is_replicated() && site.machine.messages.count > 0 {
            self.command = release(Vec::new(), site);
        }
    }

    /// Call this at the end of a turn, with the time of the next.
    pub fn expect_turn(&mut self, due: Option<u64>, now: u64) {
        self.turn_due = due.map(|due| due.max(now));
    }

    pub fn doubts_leadership(&self, site: &Site<'_, '_>) -> bool {
        !site.log.has_applied(self.command)
    }
}
