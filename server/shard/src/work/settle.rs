//! What members say of the messages they were given: done, not done, still at it, never.

use super::acknowledgement::{self, Verb};
use super::death::Death;
use super::task::{State, TaskId};
use super::{Book, Failure};
use crate::access::Permissions;
use crate::identity::{AccountId, ConnectionId, Nanos};
use crate::metrics::Counter;
use crate::outcome::{Answer, Outcome};
use crate::outlets::Outlets;
use crate::reserved;
use crate::turn::Turn;
use ringbolt_protocol::headers;

/// Who says something of a message, and what it may.
pub type Settler<'c> = (ConnectionId, AccountId, Option<&'c Permissions>);

impl Outlets {
    /// What a client publishes to the reply subject of an acknowledged delivery. Returns whether the subject
    /// is one of these.
    #[cold]
    pub fn acknowledge(
        &mut self,
        client: Settler<'_>,
        subject: &[u8],
        payload: &[u8],
        reply: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some(task) = acknowledgement::task_of(subject) else { return false };
        let before = self.work.unpublished.bytes();
        let known = self.work.settle(task, client, payload, self.limits.work_bytes_max, turn);
        let known = known.or_else(|| self.settle_moved(task, client, payload, turn));
        let (client, account, _) = client;
        turn.counters.add(known.map_or(Counter::AcknowledgementsStray, Verb::counter), 1);
        // Who has nothing to acknowledge is not answered.
        if let Some(reply) = reply.filter(|reply| known.is_some() && !reserved::refuses_reply(reply)) {
            let (reply, words) = (reply.into(), Box::default());
            turn.outcomes.push(Outcome::Answer(Answer { client, account, reply, words }));
        }
        if self.work.unpublished.bytes() > before {
            self.hold_back_for_letters(client, turn);
        }
        true
    }

    /// Handles a late reply for a message that has moved to another shard. Only an ack has any effect.
    #[cold]
    fn settle_moved(
        &mut self,
        id: TaskId,
        (connection, account, rights): Settler<'_>,
        payload: &[u8],
        turn: &mut Turn<'_>,
    ) -> Option<Verb> {
        let moved = self.work.relocations.find_move(id).filter(|moved| moved.tried.contains(&connection))?;
        if !self.work.groups.get(moved.group)?.is_for(account, rights, &moved.subject) {
            return None;
        }
        let (verb, _) = acknowledgement::read(payload)?;
        if verb == Verb::Ack {
            let to = self.work.relocations.take_move(id)?;
            self.forward_ack(to, turn);
        }
        Some(verb)
    }
}

impl Book {
    /// A member says something of a message. Returns what, if it had it to settle.
    fn settle(
        &mut self,
        id: TaskId,
        (connection, account, rights): Settler<'_>,
        payload: &[u8],
        bytes_max: usize,
        turn: &mut Turn<'_>,
    ) -> Option<Verb> {
        // Whoever was given the message may say that it is done, even if another has it by now, as long as it
        // might be given it again. What others say is not read.
        let task = self.tasks.get_mut(&id).filter(|task| task.tried.contains(&connection))?;
        if !task.is_held_by(connection) && !self.groups[task.group].is_for(account, rights, &task.subject) {
            return None;
        }
        let (verb, words) = acknowledgement::read(payload)?;
        if verb == Verb::Ack {
            if let State::InFlight { member: key, .. } = task.state
                && let Some(member) = self.groups[task.group].members.get_mut(key)
                && member.connection == connection
            {
                debug_assert!(member.held.contains(&id), "a message is held by whom it says");
                member.load.acknowledged_after(turn.now.since(task.delivered));
                let reported = acknowledgement::load_in(words);
                member.load.reported_percent = reported.unwrap_or(member.load.reported_percent);
                member.failures = 0;
                if member.breaker.succeeded() {
                    let group = task.group;
                    self.breaker_changed(group, key, turn);
                }
            }
            self.finish(id);
            return Some(verb);
        }
        let State::InFlight { member, connection: holder, timer } = task.state else { return Some(verb) };
        if holder != connection {
            return Some(verb);
        }
        if !words.is_empty() {
            self.set_error(id, Some(headers::one_line(words).into()));
        }
        match verb {
            Verb::Nak(delay) => self.fail(id, Failure::Nak(delay), turn),
            Verb::Term => self.die(id, Death::Rejected, turn),
            Verb::Progress => {
                timer.into_iter().for_each(|timer| self.timers.stop(timer));
                let task = self.tasks.get_mut(&id)?;
                let wait = self.groups[task.group].options.wait_nanos;
                let timer = self.timers.start(Nanos(turn.now.0 + wait), id);
                task.state = State::InFlight { member, connection, timer: Some(timer) };
            }
            Verb::Ack => {}
        }
        // If it died, the words have the bounds of letters.
        if !words.is_empty() && self.bytes + self.shares.bounded_overhead_bytes() > bytes_max {
            self.set_error(id, None);
        }
        Some(verb)
    }

    /// What a member said of a message is counted with it.
    #[cold]
    fn set_error(&mut self, id: TaskId, error: Option<Box<str>>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let (key, before) = (task.group, task.weight());
        task.error = error;
        let after = task.weight();
        self.bytes = self.bytes - before + after;
        let group = &mut self.groups[key];
        let all = group.bytes - before + after;
        self.shares.resize(key, group, all);
    }
}
