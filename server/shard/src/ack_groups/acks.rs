//! Applies acknowledgements: ack, NAK, in progress and terminate.

use super::ack_format::{self, Verb};
use super::relocation::Move;
use super::{AckGroups, Failure};
use crate::auth::Permissions;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::{State, Task, TaskId};
use ringbolt_protocol::ack::nak_reason;
use ringbolt_protocol::headers;

/// The connection, account and permissions of an ack's sender.
pub type AckSender<'c> = (ConnectionId, AccountId, Option<&'c Permissions>);

impl AckGroups {
    /// The message with this id, if the sender may acknowledge it. Any earlier recipient may, even after
    /// redelivery, while it is still permitted to receive the message.
    pub fn acknowledgeable(
        &mut self,
        id: TaskId,
        (connection, account, permissions): AckSender<'_>,
    ) -> Option<&mut Task> {
        let task = self.tasks.get_mut(&id).filter(|task| task.tried.contains(&connection))?;
        let may = task.is_held_by(connection)
            || self.groups[task.group].is_for(account, permissions, &task.subject);
        may.then_some(&mut **task)
    }

    /// The same for a message that has moved to another shard.
    pub fn acknowledgeable_move(
        &mut self,
        id: TaskId,
        (connection, account, permissions): AckSender<'_>,
    ) -> Option<&mut Move> {
        let moved = self.relocations.find_move(id).filter(|moved| moved.tried.contains(&connection))?;
        self.groups.get(moved.group)?.is_for(account, permissions, &moved.subject).then_some(moved)
    }

    /// Applies an ack. Returns its verb if the sender was entitled to it.
    pub fn settle(
        &mut self,
        id: TaskId,
        sender: AckSender<'_>,
        payload: &[u8],
        bytes_max: usize,
        turn: &mut Turn<'_>,
    ) -> Option<Verb> {
        // Payloads from other clients are not parsed.
        let task = self.acknowledgeable(id, sender)?;
        let (connection, state, group, delivered) = (sender.0, task.state, task.group, task.delivered);
        let (verb, words) = ack_format::read(payload)?;
        if verb == Verb::Ack {
            if let State::InFlight { member: key, .. } = state
                && let Some(member) = self.groups[group].members.get_mut(key)
                && member.connection == connection
            {
                debug_assert!(member.held.contains(&id), "the member holds the message");
                member.load.acknowledged_after(turn.now.since(delivered));
                let reported = ack_format::load_in(words);
                member.load.reported_percent = reported.unwrap_or(member.load.reported_percent);
                member.failures = 0;
                if member.breaker.succeeded() {
                    self.breaker_changed(group, key, turn);
                }
            }
            self.groups[group].reviews.count_ack();
            if let Some(address) =
                self.finish(id).filter(|task| task.owes_outcome).and_then(|task| task.result_address())
            {
                turn.follow_ups.push(FollowUp::EmptyResult(Box::new(address)));
            }
            return Some(verb);
        }
        let State::InFlight { member, connection: holder, timer } = state else { return Some(verb) };
        if holder != connection {
            return Some(verb);
        }
        if !words.is_empty() {
            let reason = nak_reason(payload);
            self.set_error(id, Some(headers::one_line(reason.as_deref().unwrap_or(words)).into()));
        }
        if matches!(verb, Verb::Term | Verb::Progress) {
            self.groups[group].reviews.count_other_progress();
        }
        match verb {
            Verb::Nak(delay) => self.fail(id, Failure::Nak(delay), turn),
            Verb::Term => self.give_up(id, DeadLetterReason::Rejected, turn),
            Verb::Progress => {
                timer.into_iter().for_each(|timer| self.timers.stop(timer));
                let task = self.tasks.get_mut(&id)?;
                let wait = self.groups[task.group].members.terms(member).wait_nanos;
                let timer = self.timers.start(Nanos(turn.now.0 + wait), id);
                task.state = State::InFlight { member, connection, timer: Some(timer) };
            }
            Verb::Ack => {}
        }
        // For a dead letter, the error text counts toward the dead-letter limit instead.
        if !words.is_empty() && self.bytes + self.usage.bounded_overhead_bytes() > bytes_max {
            self.set_error(id, None);
        }
        Some(verb)
    }

    /// Sets a message's error text and updates the accounting.
    #[cold]
    fn set_error(&mut self, id: TaskId, error: Option<Box<str>>) {
        let Some(task) = self.tasks.get_mut(&id) else { return };
        let (key, before) = (task.group, task.weight());
        task.error = error;
        let after = task.weight();
        self.bytes = self.bytes - before + after;
        let group = &mut self.groups[key];
        let all = group.bytes - before + after;
        self.usage.resize(group, all);
    }
}
