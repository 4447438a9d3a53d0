//! Applies acknowledgements: ack, NAK, in progress and terminate.

use super::ack_format::{self, Verb};
use super::{AckGroups, Failure};
use crate::auth::Permissions;
use crate::base::ids::{AccountId, ConnectionId, Nanos};
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::{State, TaskId};
use ringbolt_protocol::ack::nak_reason;
use ringbolt_protocol::headers;

/// The connection, account and permissions of an ack's sender.
pub type AckSender<'c> = (ConnectionId, AccountId, Option<&'c Permissions>);

impl AckGroups {
    /// Applies an ack. Returns its verb if the sender was entitled to it.
    pub fn settle(
        &mut self,
        id: TaskId,
        (connection, account, permissions): AckSender<'_>,
        payload: &[u8],
        bytes_max: usize,
        turn: &mut Turn<'_>,
    ) -> Option<Verb> {
        // Any earlier recipient may ack, even after redelivery, while it is still permitted to receive the
        // message. Payloads from other clients are not parsed.
        let task = self.tasks.get_mut(&id).filter(|task| task.tried.contains(&connection))?;
        if !task.is_held_by(connection)
            && !self.groups[task.group].is_for(account, permissions, &task.subject)
        {
            return None;
        }
        let (verb, words) = ack_format::read(payload)?;
        if verb == Verb::Ack {
            if let State::InFlight { member: key, .. } = task.state
                && let Some(member) = self.groups[task.group].members.get_mut(key)
                && member.connection == connection
            {
                debug_assert!(member.held.contains(&id), "the member holds the message");
                member.load.acknowledged_after(turn.now.since(task.delivered));
                let reported = ack_format::load_in(words);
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
            let reason = nak_reason(payload);
            self.set_error(id, Some(headers::one_line(reason.as_deref().unwrap_or(words)).into()));
        }
        match verb {
            Verb::Nak(delay) => self.fail(id, Failure::Nak(delay), turn),
            Verb::Term => self.give_up(id, DeadLetterReason::Rejected, turn),
            Verb::Progress => {
                timer.into_iter().for_each(|timer| self.timers.stop(timer));
                let task = self.tasks.get_mut(&id)?;
                let wait = self.groups[task.group].options.wait_nanos;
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
        self.usage.resize(key, group, all);
    }
}
