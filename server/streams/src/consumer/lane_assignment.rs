//! Assigns a durable group's messages to priority lanes, and dead-letters those whose deadline has passed.
//!
//! A scan runs ahead of the deliveries. When it finds a message with a priority or a deadline, the consumer's
//! position moves past that message, and the undelivered messages up to there are *parked*. They are logged
//! as [`Standing::Exhausted`], which keeps a message open without a timer. A group can reuse that state
//! because it dead-letters the messages that reach `max_deliver`. The lanes only index the open messages, and
//! are rebuilt after a restart.

use super::delivery::StreamView;
use super::lanes::{DEFAULT_URGENCY, Lanes, Urgency, urgency_of};
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::context::turn::Turn;
use std::task::{Poll, ready};

/// With this many unconfirmed dead letters, expired messages stay parked.
const DEAD_LETTERS_MAX: usize = 256;

impl Consumer {
    /// The number of undelivered messages that the consumer's position has moved past.
    pub(super) fn parked(&self) -> u64 {
        self.lanes.as_ref().map_or(0, |_| self.progress.exhausted.count())
    }

    /// Sorts new messages into the lanes and dead-letters the expired ones.
    #[inline(never)]
    pub(super) fn update_lanes(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let Some(mut lanes) = self.lanes.take() else { return Poll::Ready(()) };
        let is_done = lanes.index(&self.progress, origin.messages, &mut turn.budget).is_ready()
            && self.scan(&mut lanes, origin, &mut turn.budget).is_ready()
            && self.expire(&mut lanes, turn).is_ready();
        self.lanes = Some(lanes);
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Searches the backlog for messages with a priority or a deadline, and parks all messages up to each
    /// one.
    fn scan(&mut self, lanes: &mut Lanes, origin: &mut StreamView<'_>, budget: &mut Budget) -> Poll<()> {
        loop {
            while let Some((last, urgency)) = lanes.found
                && let Some(entry) =
                    ready!(self.backlog.first(&self.filter, origin.messages, origin.end, budget))
                && entry.sequence <= last
            {
                let Urgency { lane, deadline } =
                    if entry.sequence == last { urgency } else { DEFAULT_URGENCY };
                self.advance_past(entry.sequence);
                self.progress.set(entry.sequence, Standing::Exhausted);
                lanes.parked[lane].insert(entry.sequence, deadline);
                ready!(budget.take(4));
            }
            lanes.found = None;
            let mut range = lanes.scanned.max(self.backlog.next())..origin.end;
            if range.is_empty() {
                return Poll::Ready(());
            }
            let Poll::Ready(next) = origin.messages.next(&self.filter, &mut range, budget) else {
                lanes.scanned = range.start;
                return Poll::Pending;
            };
            if let Some(entry) = next {
                lanes.scanned = entry.sequence;
                let urgency = ready!(urgency_of(entry.sequence, origin.messages, budget));
                lanes.found = (urgency != DEFAULT_URGENCY).then_some((entry.sequence, urgency));
            }
            lanes.scanned = next.map_or(origin.end, |entry| entry.sequence + 1);
            ready!(budget.take(1));
        }
    }

    /// Marks the parked and delivered messages whose deadline has passed as dead letters, and sets
    /// [`Lanes::due`].
    fn expire(&mut self, lanes: &mut Lanes, turn: &mut Turn<'_>) -> Poll<()> {
        let now = turn.clock.now;
        let unix = turn.expiry_time();
        let parked = lanes.parked.iter_mut().map(|lane| (&mut lane.by_deadline, DEAD_LETTERS_MAX));
        let mut next = None;
        for (deadlines, dead_letters_max) in parked.chain([(&mut lanes.in_flight, usize::MAX)]) {
            while let Some(&(_, sequence)) = deadlines.first().filter(|&&(deadline, _)| deadline <= unix)
                && self.progress.dead_letters < dead_letters_max
            {
                ready!(turn.budget.take(4));
                deadlines.pop_first();
                if self.progress.exhausted.contains(sequence) {
                    let pending = Pending {
                        consumer_seq: self.progress.delivered.consumer_seq + 1,
                        deliveries: 1,
                        death: Some(Death::ExpiredWaiting),
                        not_before: 0,
                        next: Next::Unknown,
                    };
                    self.progress.set(sequence, Standing::Pending(pending));
                    self.has_progress_changed = true;
                } else if self.progress.pending.get(&sequence).is_some_and(|pending| pending.death.is_none())
                {
                    self.mark_dead_letter(sequence, Death::Expired);
                }
            }
            let upcoming = deadlines.range((unix + 1, 0)..).next().map(|&(deadline, _)| deadline);
            next = earliest([upcoming, next]);
        }
        lanes.due = next.map(|deadline| now.saturating_add(deadline - unix));
        Poll::Ready(())
    }
}
