//! What time brings to groups that acknowledge: only what is due is looked at.

use super::Book;
use super::Failure;
use super::death::Death;
use super::task::{State, TaskId};
use crate::mesh::batch::Record;
use crate::outlets::Outlets;
use crate::steps::KEEP_STEPS;
use crate::table::Key;
use crate::turn::Turn;
use std::collections::BTreeSet;

/// Messages and members that are seen to at once.
const DUE_AT_ONCE: usize = 128;

impl Outlets {
    /// What time brings to what is kept.
    pub fn pass_time(&mut self, turn: &mut Turn<'_>) {
        // Who changes what it may have again and again has all it had looked at first.
        if self.work.changing.is_empty() {
            for connection in std::mem::take(&mut self.work.changed) {
                let receiver = self.delivery.receivers.get(connection);
                let keys = receiver.iter().flat_map(|own| own.subscriptions.some_keys(usize::MAX));
                self.work.changing.extend(keys);
            }
            turn.charge(self.work.changing.len());
        }
        self.work.pass_time();
        if self.limits.shards > 1 {
            self.work.schedule_probes();
        }
        self.do_what_is_due(turn);
    }

    /// Does some of what is due: very much may be due at once.
    #[cold]
    pub fn do_what_is_due(&mut self, turn: &mut Turn<'_>) {
        let first = self.work.changing.len().saturating_sub(DUE_AT_ONCE);
        let mut groups = BTreeSet::new();
        for key in self.work.changing.drain(first..).collect::<Vec<Key>>() {
            let Some(own) = self.delivery.subscriptions.get(key) else { continue };
            own.work().into_iter().for_each(|group| self.work.rights_changed_in(group));
            groups.extend(own.details.group.as_deref().map(|name| (own.details.account, name)));
        }
        turn.charge(groups.len() * KEEP_STEPS);
        for (account, group) in groups {
            self.mesh.broadcast(&Record::MembersChanged { account, group }, turn);
        }
        self.work.do_what_is_due(turn);
    }
}

impl Book {
    /// What was put off until time passed may be asked again.
    fn pass_time(&mut self) {
        self.rewritten = None;
        self.rooms.pass_time();
        self.offers.pass_time();
        self.stranded.pass_time();
        self.unsettled |= !self.rooms.is_settled() || !self.stranded.is_settled();
    }

    /// Whether there was more due than is done at once.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_behind
            || self.hands_over
            || !self.changing.is_empty()
            || !self.ready_later.is_empty()
            || !self.rooms_later.is_empty()
    }

    /// Of acknowledgements that did not come, rests that are over, breakers that were open for long enough
    /// and deadlines that passed. Groups are served that had more than members are given at once.
    fn do_what_is_due(&mut self, turn: &mut Turn<'_>) {
        self.ready.append(&mut self.ready_later);
        std::mem::take(&mut self.rooms_later).into_iter().for_each(|connection| self.rooms.left(connection));
        if std::mem::take(&mut self.hands_over) {
            self.stranded.pass_time();
        }
        let has_changed = self.stranded.begin_turn();
        self.unsettled |= !self.ready.is_empty() || !self.rooms.is_settled() || !self.stranded.is_settled();
        let done = (0..DUE_AT_ONCE).take_while(|&number| self.do_next(number, turn)).count();
        self.is_behind = done == DUE_AT_ONCE || has_changed;
        turn.charge(done * KEEP_STEPS);
    }

    /// Does one thing that is due, if there is one. Each kind has its turn: of one there may always be more.
    fn do_next(&mut self, number: usize, turn: &mut Turn<'_>) -> bool {
        const KINDS: [fn(&mut Book, &mut Turn<'_>) -> bool; 3] =
            [Book::next_timer, Book::next_deadline, Book::next_breaker];
        (number..number + KINDS.len()).any(|kind| KINDS[kind % KINDS.len()](self, turn))
    }

    fn next_timer(&mut self, turn: &mut Turn<'_>) -> bool {
        // Once nobody is heard any more, nobody is late.
        let due = if self.hears { self.timers.fire(turn.now) } else { None };
        let Some(id) = due else { return false };
        debug_assert!(self.tasks.contains_key(&id), "a timer ends with its message");
        self.timer_fired(id, turn);
        true
    }

    fn next_deadline(&mut self, turn: &mut Turn<'_>) -> bool {
        let first = self.deadlines.first().filter(|(deadline, _)| *deadline <= turn.now);
        let Some(&(_, id)) = first else { return false };
        self.die(id, Death::Expired, turn);
        true
    }

    fn next_breaker(&mut self, turn: &mut Turn<'_>) -> bool {
        let first = self.breakers.first().filter(|(until, ..)| *until <= turn.now);
        let Some(&(until, group, key)) = first else { return false };
        self.breakers.remove(&(until, group, key));
        let member = self.groups.get_mut(group).and_then(|group| group.members.get_mut(key));
        debug_assert!(member.is_some(), "a breaker goes with its member");
        if member.is_some_and(|member| member.breaker.pass_time(turn.now)) {
            self.breaker_changed(group, key, turn);
        }
        true
    }

    fn timer_fired(&mut self, id: TaskId, turn: &mut Turn<'_>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let has_timer = matches!(task.state, State::InFlight { .. } | State::Resting(_));
        debug_assert!(has_timer, "a message that waits for a member has no timer");
        match task.state {
            State::InFlight { member, connection, .. } => {
                task.state = State::InFlight { member, connection, timer: None };
                self.fail(id, Failure::TimedOut, turn);
            }
            State::Resting(_) => {
                self.resting.remove(&(task.group, id));
                self.wait(id);
            }
            State::Waiting | State::Offered(_) => {}
        }
    }
}
