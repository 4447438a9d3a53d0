//! Redelivery and timers: ack timeouts, backoff, deadlines and circuit breakers.

use super::{AckGroups, Failure, breaker};
use crate::base::ids::Nanos;
use crate::budget::steps::RETAIN_STEPS;
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::{Cause, State, TaskId};
use crate::queue_groups::options::backoff;

/// Timers and members handled per pass.
pub const DUE_AT_ONCE: usize = 128;

/// The cap on a NAK's delay.
const DELAY_NANOS_MAX: u64 = 24 * 3_600_000_000_000;

impl AckGroups {
    /// Handles a failed delivery: retries the message after a backoff, or dead-letters it.
    pub fn fail(&mut self, id: TaskId, failure: Failure, turn: &mut Turn<'_>) {
        let Some(task) = self.tasks.get(&id) else { return };
        debug_assert!(matches!(task.state, State::InFlight { .. }), "the message is in flight");
        let State::InFlight { member: key, .. } = task.state else { return };
        let terms = *self.groups[task.group].members.terms(key);
        // Delayed NAKs come from working members, and closed members need no breaker.
        if matches!(failure, Failure::Nak(None) | Failure::TimedOut) {
            let group = &mut self.groups[task.group];
            if let Some(member) = group.members.get_mut(key) {
                let weight = if failure == Failure::TimedOut { breaker::FAILURES_TO_OPEN } else { 1 };
                member.failures = member.failures.saturating_add(weight);
                self.relocations.failing.insert(task.group);
                if terms.breaker && member.breaker.failed(turn.now.0) {
                    self.breaker_changed(task.group, key, turn);
                }
            }
        }
        let Some(task) = self.tasks.get_mut(&id) else { return };
        task.set_relocation((failure != Failure::MemberGone).then_some(Cause::Retry));
        task.overload = matches!(failure, Failure::Nak(Some(_)) | Failure::TimedOut);
        if task.tried.len() + task.tried_elsewhere.len() >= usize::from(terms.poison_members) {
            return self.give_up(id, DeadLetterReason::Poison, turn);
        }
        if task.attempts >= terms.deliveries_max {
            return self.give_up(id, DeadLetterReason::Exhausted, turn);
        }
        let rest = match failure {
            Failure::Nak(Some(delay)) => delay.min(DELAY_NANOS_MAX),
            Failure::MemberGone => 0,
            Failure::Nak(None) | Failure::TimedOut => {
                backoff(terms.backoff_nanos, task.attempts, turn.random)
            }
        };
        self.detach(id);
        if rest == 0 {
            self.wait(id);
        } else {
            self.rest(id, Nanos(turn.now.0.saturating_add(rest)));
        }
    }

    /// Schedules the work that was postponed to this tick.
    pub fn tick(&mut self) {
        self.rewritten = None;
        self.outbox_waits.tick();
        self.offers.tick();
        self.stranded.tick();
        self.review_watched();
        self.unsettled |= !self.outbox_waits.is_settled() || !self.stranded.is_settled();
    }

    /// Whether work is left over for the next turn.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
            || self.hands_over
            || self.sharing.has_due()
            || !self.changing.is_empty()
            || !self.ready_later.is_empty()
            || !self.outboxes_later.is_empty()
    }

    /// Handles due timers, and schedules the groups that an earlier pass could not finish.
    pub fn run_due_work(&mut self, turn: &mut Turn<'_>) {
        self.ready.append(&mut self.ready_later);
        std::mem::take(&mut self.outboxes_later)
            .into_iter()
            .for_each(|connection| self.outbox_waits.left(connection));
        if std::mem::take(&mut self.hands_over) {
            self.stranded.tick();
        }
        let has_changed = self.stranded.begin_turn();
        self.unsettled |=
            !self.ready.is_empty() || !self.outbox_waits.is_settled() || !self.stranded.is_settled();
        self.unsettled |= self.sharing.has_due();
        let done = (0..DUE_AT_ONCE).take_while(|&number| self.do_next(number, turn)).count();
        self.is_behind = done == DUE_AT_ONCE || has_changed;
        turn.charge(done * RETAIN_STEPS);
    }

    /// Handles one due item. The kinds rotate so that none can starve the others.
    fn do_next(&mut self, number: usize, turn: &mut Turn<'_>) -> bool {
        const KINDS: [fn(&mut AckGroups, &mut Turn<'_>) -> bool; 3] =
            [AckGroups::next_timer, AckGroups::next_deadline, AckGroups::next_breaker];
        (number..number + KINDS.len()).any(|kind| KINDS[kind % KINDS.len()](self, turn))
    }

    fn next_timer(&mut self, turn: &mut Turn<'_>) -> bool {
        // Acks do not time out once the shard has stopped reading them.
        let due = if self.accepts_acks { self.timers.fire(turn.now) } else { None };
        let Some(id) = due else { return false };
        debug_assert!(self.tasks.contains_key(&id), "the timer's message exists");
        self.timer_fired(id, turn);
        true
    }

    fn next_deadline(&mut self, turn: &mut Turn<'_>) -> bool {
        let first = self.deadlines.first().filter(|(deadline, _)| *deadline <= turn.now);
        let Some(&(_, id)) = first else { return false };
        self.give_up(id, DeadLetterReason::Expired, turn);
        true
    }

    fn next_breaker(&mut self, turn: &mut Turn<'_>) -> bool {
        let first = self.breakers.first().filter(|(until, ..)| *until <= turn.now);
        let Some(&(until, group, key)) = first else { return false };
        self.breakers.remove(&(until, group, key));
        let member = self.groups.get_mut(group).and_then(|group| group.members.get_mut(key));
        debug_assert!(member.is_some(), "the breaker's member exists");
        if member.is_some_and(|member| member.breaker.tick(turn.now.0)) {
            self.breaker_changed(group, key, turn);
        }
        true
    }

    fn timer_fired(&mut self, id: TaskId, turn: &mut Turn<'_>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let has_timer = matches!(task.state, State::InFlight { .. } | State::Backoff(_));
        debug_assert!(has_timer, "unexpected timer");
        match task.state {
            State::InFlight { member, connection, .. } => {
                task.state = State::InFlight { member, connection, timer: None };
                self.fail(id, Failure::TimedOut, turn);
            }
            State::Backoff(_) => {
                self.in_backoff.remove(&(task.group, id));
                self.wait(id);
            }
            State::Waiting | State::Offered(_) => {}
        }
    }
}
