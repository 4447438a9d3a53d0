//! Reviews tasks: wakes those whose wait is over, ends those that have expired or lost their parent, and
//! extends the default deadline of those behind a held key.
//!
//! A review decides from the records alone. It may be repeated, and a new leader needs nothing from the old.

use std::task::{Poll, ready};

use super::families::{Families, is_parent_replaced};
use super::proposals::Purpose;
use super::queue::Doom;
use super::reports::PROPOSED_MAX;
use super::state::Ledger;
use super::submissions::{agreed_time, default_lifetime};
use super::table::Table;
use super::task::{Deadline, Phase, Place};
use crate::base::task_protocol::SUBMITTED;
use crate::base::time::{CENTURY, SECOND};
use crate::stream::tasks::clock_lag::open_step_back;
use crate::stream::tasks::records::{cancellation, failure};
use crate::stream::tasks::site::Site;
use crate::stream::tasks::step::Step;

const STEPS: i64 = 4096;

/// Ends the wait of a step if its condition holds. Returns whether it did.
pub fn wake(table: &Table, place: Place, step: &mut Step, unix: u64, site: &Site<'_, '_>) -> bool {
    let awaits_key = step.key.is_none() && table[place.queue].keys.is_held(table.task(place).key());
    step.follow_clock(unix, open_step_back(site));
    step.wake(table.has_open_children(place), unix, default_lifetime(awaits_key, site))
}

impl Ledger {
    /// Returns the monotonic time of the queue's next review. That is within a second, because the wall clock
    /// may be set.
    pub(super) fn serve_reviews(&mut self, key: usize, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let queue = &self.table[key];
        if queue.reviews.is_empty()
            && queue.timers.is_empty()
            && !queue.keys.is_reviewing()
            && !queue.keys.has_marks()
        {
            return None;
        }
        let Some(unix) = agreed_time(site).ok().filter(|_| queue.review_at <= now) else {
            return Some(now + SECOND);
        };
        match site.run(STEPS, |site| self.review_all(key, unix, site)) {
            None => {
                self.table[key].timers.first().map(|&(due, _)| now + due.saturating_sub(unix).min(SECOND))
            }
            Some(true) => Some(0),
            Some(false) => {
                self.table.stall(key);
                Some(now + SECOND)
            }
        }
    }

    fn review_all(&mut self, key: usize, unix: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        loop {
            let queue = &mut self.table[key];
            if queue.reviews.is_empty() && queue.timers.first().is_some_and(|&(due, _)| due <= unix) {
                queue.reviews.extend(queue.timers.pop_first().map(|(_, position)| position));
            }
            while queue.keys.is_reviewing() {
                queue.review_follower();
                ready!(site.turn.budget.take(2));
            }
            let Some(&position) = queue.reviews.first() else {
                return queue.keys.unmark(&queue.capability, site);
            };
            if queue.proposed >= PROPOSED_MAX
                || site.conditions.is_behind_disk
                || site.conditions.lacks_log_space()
            {
                return Poll::Pending;
            }
            ready!(self.review(Place { queue: key, position }, unix, site));
            self.table[key].reviews.remove(&position);
            ready!(site.turn.budget.take(8));
        }
    }

    fn review(&mut self, place: Place, unix: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        // The timer of a revival may outlast its task.
        if !self.table[place.queue].tasks.contains_key(&place.position)
            || self.losses.contains(place.position)
        {
            return Poll::Ready(());
        }
        if let Some(&doom) = self.table[place.queue].doomed.get(&place.position) {
            if doom == Doom::Due {
                self.proposals.end(&mut self.table, place, &cancellation(), Purpose::Record, site);
            }
            return Poll::Ready(());
        }
        if !ready!(self.disown(place, site))
            && ready!(Families::new(&self.table, &self.proposals, &self.deletions).is_orphan(place, site))
        {
            self.proposals.end(&mut self.table, place, &cancellation(), Purpose::Record, site);
            return Poll::Ready(());
        }
        if self.is_past_early_deadline(place, unix, site) {
            self.proposals.end(
                &mut self.table,
                place,
                &failure("expired", "the task's deadline has passed"),
                Purpose::Record,
                site,
            );
            return Poll::Ready(());
        }
        if self.table.is_reviving(place) {
            ready!(self.revive_children(place, unix, site));
        }
        let task = self.table.task(place);
        let Phase::Waiting { due, for_children, .. } = task.phase else {
            return self.extend(place, unix, site);
        };
        if due > unix && (!for_children || self.table.has_open_children(place)) {
            // The clock may have stepped back since the timer was taken.
            self.table[place.queue].timers.extend((due < u64::MAX).then_some((due, place.position)));
        } else if !self.proposals.locks(&task.id) {
            let step = ready!(Step::of(&task.id, site));
            let Some(mut step) = self.intact(place, step, site) else { return Poll::Ready(()) };
            if step.running_deadline().is_some_and(|deadline| deadline <= unix) {
                let end = failure("expired", "the task's deadline passed while it was waiting");
                self.proposals.end(&mut self.table, place, &end, Purpose::Record, site);
            } else if wake(&self.table, place, &mut step, unix, site)
                || step.waiting.as_ref().is_none_or(|condition| condition.later_clock.is_some())
            {
                self.proposals.propose_step(&mut self.table, place, &step, &[], None, site);
            } else {
                // The clock has jumped since the timer was set.
                self.take_step(place, &step);
            }
        }
        Poll::Ready(())
    }

    /// Stops counting a task among the children of a later task with its parent's id. Returns whether there
    /// is such a task.
    fn disown(&mut self, place: Place, site: &mut Site<'_, '_>) -> Poll<bool> {
        let task = self.table.task(place);
        let Some(link @ (parent, _)) = task.parent() else { return Poll::Ready(false) };
        let is_replaced = ready!(site.machine.task_record(parent, SUBMITTED)) > Some(place.position)
            && ready!(is_parent_replaced(&self.proposals, &task.id, link, site));
        if is_replaced {
            let parent = parent.to_owned();
            self.table.remove_child(place, &parent);
        }
        Poll::Ready(is_replaced)
    }

    /// Whether a task has expired by a clock that has stayed behind. Otherwise sets the timer for that.
    fn is_past_early_deadline(&mut self, place: Place, unix: u64, site: &Site<'_, '_>) -> bool {
        let queue = &mut self.table[place.queue];
        let Some(deadline) = queue.early_deadlines.get_mut(&place.position) else { return false };
        if deadline.due <= unix {
            deadline.due = deadline.later_clock.postpone(deadline.due, unix, open_step_back(site));
        }
        if deadline.due >= deadline.later_clock.until {
            // That is the task's ordinary deadline.
            queue.early_deadlines.remove(&place.position);
            return false;
        }
        queue.timers.extend((deadline.due > unix).then_some((deadline.due, place.position)));
        deadline.due <= unix
    }

    /// Gives a queued task the deadline that it would have got if its key had been held at its submission.
    /// Its job stays, and so keeps its place in the key's order.
    fn extend(&mut self, place: Place, unix: u64, site: &mut Site<'_, '_>) -> Poll<()> {
        let task = self.table.task(place);
        let key = task.awaited_key();
        if !self.table[place.queue].keys.has_waited_for(key, place.position) {
            self.table[place.queue].follow_key(place.position, key);
        } else if !self.proposals.locks(&task.id) {
            let step = ready!(Step::of(&task.id, site));
            let Some(mut step) = self.intact(place, step, site) else { return Poll::Ready(()) };
            if step.deadline.is_some_and(|deadline| deadline.saturating_sub(unix) < CENTURY / 2) {
                step.deadline = Some(unix.saturating_add(CENTURY));
                step.is_extended = true;
                self.proposals.propose_step(&mut self.table, place, &step, &[], None, site);
            } else {
                self.table[place.queue].set_deadline(place.position, Deadline::Stays);
            }
        }
        Poll::Ready(())
    }
}
