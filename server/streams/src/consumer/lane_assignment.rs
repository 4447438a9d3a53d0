//! Assigns a durable group's messages to priority lanes, and dead-letters those whose deadline has passed.
//!
//! A scan runs ahead of the deliveries. When it finds a message with a priority or a deadline, the consumer's
//! position moves past that message, and the undelivered messages up to there are *parked*. They are logged
//! as [`Standing::Exhausted`], which keeps a message open without a timer. A group can reuse that state
//! because it dead-letters the messages that reach `max_deliver`. The lanes only index the open messages, and
//! are rebuilt after a restart.
//!
//! An ordered consumer parks every message before it delivers it: a group at once, and any other consumer
//! when it has nothing else to deliver.

use super::delivery::StreamView;
use super::job_headers::extendable_key;
use super::lanes::{DEFAULT_URGENCY, Lanes, headers_of, urgency_of};
use super::progress::{Death, Next, Pending, Standing};
use super::state::Consumer;
use crate::base::budget::Budget;
use crate::base::scheduler::earliest;
use crate::context::turn::Turn;
use std::task::{Poll, ready};

/// With this many unconfirmed dead letters, expired messages stay parked.
const DEAD_LETTERS_MAX: usize = 256;

impl Consumer {
    pub fn has_lanes(&self) -> bool {
        self.lanes.is_some()
    }

    pub(super) fn lanes(&self) -> &Lanes {
        self.lanes.as_deref().expect("the consumer has lanes")
    }

    pub(super) fn lanes_mut(&mut self) -> &mut Lanes {
        self.lanes.as_deref_mut().expect("the consumer has lanes")
    }

    pub(super) fn is_ordered(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| lanes.order.is_some())
    }

    /// Whether deliveries wait for the commit of the consumer's progress.
    pub fn has_staged(&self) -> bool {
        self.lanes.as_ref().is_some_and(|lanes| !lanes.staged.is_empty())
    }

    /// How often a pending message has been sent. 0 for any other message.
    pub(super) fn sent_deliveries(&self, sequence: u64) -> u64 {
        let is_unsent = self.lanes.as_ref().is_some_and(|lanes| lanes.unsent.contains(sequence));
        self.progress.pending.get(&sequence).map_or(0, |pending| pending.deliveries - u64::from(is_unsent))
    }

    /// Whether a pending message is known not to be with a receiver.
    pub(super) fn is_queued_or_unsent(&self, sequence: u64) -> bool {
        matches!(self.progress.pending[&sequence].next, Next::Queued(_))
            || self.lanes().unsent.contains(sequence)
    }

    /// Frees the key and the member of a message that is no longer pending.
    pub(super) fn forget(&mut self, sequence: u64) {
        let Some(lanes) = &mut self.lanes else { return };
        lanes.unsent.remove(sequence);
        if let Some(tasks) = &mut lanes.tasks {
            tasks.forget(sequence, lanes.order.as_ref().and_then(|order| order.heads.get(&sequence)));
        }
        if let Some(order) = &mut lanes.order {
            order.release(sequence);
        }
        if let Some(group) = &mut self.dispatch {
            group.forget(sequence);
        }
    }

    pub(super) fn forget_if_settled(&mut self, sequence: u64) {
        if !self.progress.is_open(sequence) {
            self.forget(sequence);
        }
    }

    /// Frees the keys and the members of the messages that a purge has removed.
    pub(super) fn forget_purged(&mut self, budget: &mut Budget) -> Poll<()> {
        while self.lanes().purged_below > 0 {
            let lanes = self.lanes();
            let head = lanes.order.as_ref().and_then(|order| order.heads.keys().next().copied());
            let job = self.dispatch.as_ref().and_then(|group| group.first_job());
            let task = lanes.tasks.as_ref().and_then(|tasks| tasks.first_job());
            match earliest([head, job, task, lanes.unsent.at_least(0)])
                .filter(|&first| first < lanes.purged_below)
            {
                Some(sequence) => {
                    ready!(budget.take(4));
                    self.forget(sequence);
                }
                None => self.lanes_mut().purged_below = 0,
            }
        }
        Poll::Ready(())
    }

    /// The number of undelivered messages that the consumer's position has moved past.
    pub(super) fn parked(&self) -> u64 {
        self.lanes.as_ref().map_or(0, |_| self.progress.exhausted.count())
    }

    /// Sorts new messages into the lanes and dead-letters the expired ones.
    #[inline(never)]
    pub(super) fn update_lanes(&mut self, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let Some(mut lanes) = self.lanes.take() else { return Poll::Ready(()) };
        lanes.follow_jumps(origin.jumps);
        let is_done = lanes.index(&self.progress, origin.messages, &mut turn.budget).is_ready()
            && lanes.promote(&self.progress, origin.messages, &mut turn.budget).is_ready()
            && (!lanes.has_urgency || self.scan(&mut lanes, origin, &mut turn.budget).is_ready())
            && self.expire(&mut lanes, origin, turn).is_ready();
        self.lanes = Some(lanes);
        if is_done { Poll::Ready(()) } else { Poll::Pending }
    }

    /// Parks the first message of an ordered consumer's backlog. Returns false if there is none.
    pub(super) fn park_next(&mut self, origin: &mut StreamView<'_>, budget: &mut Budget) -> Poll<bool> {
        let Some(mut lanes) = self.lanes.take() else { return Poll::Ready(false) };
        let has_parked = self.park_next_in(&mut lanes, origin, budget);
        self.lanes = Some(lanes);
        has_parked
    }

    fn park_next_in(
        &mut self,
        lanes: &mut Lanes,
        origin: &mut StreamView<'_>,
        budget: &mut Budget,
    ) -> Poll<bool> {
        let first = ready!(self.backlog.first(&self.filter, origin.messages, origin.end, budget));
        let Some(entry) = first else { return Poll::Ready(false) };
        ready!(lanes.admit(entry.sequence, None, origin.messages, budget));
        self.advance_past(entry.sequence);
        self.progress.set(entry.sequence, Standing::Exhausted);
        Poll::Ready(true)
    }

    /// Searches the backlog for messages with a priority or a deadline, and parks all messages up to each
    /// one.
    fn scan(&mut self, lanes: &mut Lanes, origin: &mut StreamView<'_>, budget: &mut Budget) -> Poll<()> {
        if lanes.order.is_some() || lanes.tasks.is_some() {
            while ready!(self.park_next_in(lanes, origin, budget)) {
                ready!(budget.take(4));
            }
            return Poll::Ready(());
        }
        loop {
            while let Some((last, urgency)) = lanes.found
                && let Some(entry) =
                    ready!(self.backlog.first(&self.filter, origin.messages, origin.end, budget))
                && entry.sequence <= last
            {
                let urgency = if entry.sequence == last { urgency } else { DEFAULT_URGENCY };
                self.advance_past(entry.sequence);
                self.progress.set(entry.sequence, Standing::Exhausted);
                lanes.enter(entry.sequence, urgency, false);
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
    fn expire(&mut self, lanes: &mut Lanes, origin: &mut StreamView<'_>, turn: &mut Turn<'_>) -> Poll<()> {
        let now = turn.clock.now;
        let unix = turn.expiry_time();
        let awaits_ledger = self.tasks().is_some_and(|tasks| !tasks.knows_held_keys);
        while let Some(tasks) = lanes.tasks.as_mut().filter(|_| !awaits_ledger)
            && let Some(sequence) = tasks.aside.overdue.at_least(0)
        {
            ready!(turn.budget.take(2));
            tasks.aside.overdue.remove(sequence);
            let is_parked = self.progress.exhausted.contains(sequence);
            let deadlines = if is_parked { &mut lanes.parked[0].by_deadline } else { &mut lanes.in_flight };
            deadlines.insert((unix, sequence));
        }
        let parked = lanes.parked.iter_mut().map(|lane| (&mut lane.by_deadline, DEAD_LETTERS_MAX));
        let mut next = None;
        for (deadlines, dead_letters_max) in parked.chain([(&mut lanes.in_flight, usize::MAX)]) {
            while let Some(&(_, sequence)) = deadlines.first().filter(|&&(deadline, _)| deadline <= unix)
                && self.progress.dead_letters < dead_letters_max
            {
                ready!(turn.budget.take(4));
                if let Some(tasks) =
                    lanes.tasks.as_mut().filter(|tasks| awaits_ledger || tasks.has_held_keys())
                    && self.progress.is_open(sequence)
                {
                    let block = ready!(headers_of(sequence, origin.messages, &mut turn.budget));
                    match extendable_key(block) {
                        // The ledger may have had no space to store the later deadline.
                        Some(key) if tasks.is_held(key) => tasks.extended.insert(sequence),
                        Some(_) if awaits_ledger => tasks.aside.overdue.insert(sequence),
                        _ => {}
                    }
                }
                deadlines.pop_first();
                if let Some(tasks) = lanes.tasks.as_mut().filter(|it| it.may_outlast_deadline(sequence)) {
                    tasks.aside.spare(sequence);
                    continue;
                }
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
                    && self.dispatch.as_ref().is_none_or(|group| !group.outcomes.contains_key(&sequence))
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
