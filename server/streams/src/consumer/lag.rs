//! How far a consumer is behind its stream.
//!
//! Monitoring asks this of every consumer about once per second, so the answer comes from counts that exist
//! anyway. It reads nothing from disk and searches no index, at the price of an age that can be too high.

use super::state::Consumer;
use crate::base::jumps::Jumps;
use crate::base::scheduler::earliest;
use crate::index::messages::Messages;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Lag {
    /// `num_pending` of the consumer's info.
    pub undelivered: u64,
    /// `num_ack_pending` of that info.
    pub unacknowledged: u64,
    /// The age of the oldest message of both kinds, or 0.
    pub oldest_nanos: u64,
    /// The repeated deliveries that this process has made.
    pub redeliveries: u64,
    pub is_paused: bool,
}

impl Consumer {
    /// The messages that wait for their first delivery, and those that wait for an acknowledgement.
    pub(super) fn open_counts(&self) -> (u64, u64) {
        let pending = &self.progress.pending;
        let is_first = |sequence: &u64| {
            pending.get(sequence).is_some_and(|pending| pending.deliveries == 1 && pending.death.is_none())
        };
        let unsent = self.lanes.as_ref().map_or(0, |lanes| lanes.unsent.iter().filter(is_first).count());
        (self.backlog.count() + self.parked() + unsent as u64, (pending.len() - unsent) as u64)
    }

    /// `None` while the backlog is being counted. Adds the messages that it visits to `cost`.
    pub fn lag(
        &self,
        messages: &Messages,
        jumps: Option<&Jumps>,
        unix: u64,
        cost: &mut usize,
    ) -> Option<Lag> {
        if !self.backlog.is_counted() {
            return None;
        }
        *cost += self.lanes.as_ref().map_or(0, |lanes| lanes.unsent.count() as usize);
        let (undelivered, unacknowledged) = self.open_counts();
        let parked = self.lanes.as_ref().and_then(|_| self.progress.exhausted.at_least(0));
        let first = earliest([self.progress.pending.keys().next(), parked, self.backlog.start()]);
        let age = |(sequence, time): (u64, u64)| {
            unix.saturating_sub(time).saturating_sub(jumps.map_or(0, |jumps| jumps.since(sequence)))
        };
        Some(Lag {
            undelivered,
            unacknowledged,
            oldest_nanos: first.and_then(|first| messages.peek_at_least(first)).map_or(0, age),
            redeliveries: self.redeliveries,
            is_paused: self.config.pause_remaining(unix) > 0,
        })
    }
}
