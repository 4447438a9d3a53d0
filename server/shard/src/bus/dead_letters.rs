//! Publishes, stores, replays and purges dead letters.

use super::Bus;
use super::sinks::Replay;
use crate::ack_groups::dead_letters::{DeadLetter, DeadLetterReport};
use crate::base::ids::{ConnectionId, PublisherId};
use crate::base::reserved::DEAD_LETTERS;
use crate::budget::steps::{DEAD_LETTER_STEPS, EVICT_STEPS, RETAIN_STEPS, should_defer_work};
use crate::collections::slot_map::Key;
use crate::event::DeadLettersDone;
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::retained::Task;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::queue_groups::options::base_name;
use ringbolt_protocol::headers;
use serde_json::json;
use smallvec::SmallVec;
use std::ops::RangeInclusive;

/// The subject of poison message advisories.
pub const POISON: &str = "$EVENTS.poison";

impl Bus {
    /// Queues a message for publishing as a dead letter.
    pub fn dead_letter(&mut self, reason: DeadLetterReason, task: Box<Task>, turn: &mut Turn<'_>) {
        turn.counters.add(reason.counter(), 1);
        if task.owes_outcome {
            self.publish_failure(reason, &task, turn);
        }
        if reason == DeadLetterReason::Poison {
            self.warn_of_poison(&task, turn);
        }
        let unpublished = &mut self.sinks.ack_groups.unpublished;
        // A failed dead letter is not dead-lettered again.
        if task.subject.starts_with(DEAD_LETTERS) {
            unpublished.done(&task);
        } else {
            unpublished.push(DeadLetter { reason, buried: turn.now, task });
        }
        // Many messages may fail in one event.
        if !unpublished
            .first()
            .is_some_and(|next| should_defer_work(next.task.rewriting_steps(), turn.taken()))
        {
            self.publish_dead_letters(1, turn);
        }
    }

    #[inline]
    pub fn has_dead_letters_to_publish(&self) -> bool {
        !self.sinks.ack_groups.unpublished.is_empty() && !self.dead_letters_paused()
    }

    /// Backpressure does not apply while draining.
    fn dead_letters_paused(&self) -> bool {
        self.sinks.delivery.dead_letters_paused() && !self.draining
    }

    /// Publishes up to `most` dead letters, subject to backpressure and one increment's budget.
    #[cold]
    pub fn publish_dead_letters(&mut self, most: usize, turn: &mut Turn<'_>) {
        let until = turn.left().saturating_sub(self.piece_steps());
        for _ in 0..most {
            if turn.left() < until || self.dead_letters_paused() {
                break;
            }
            let Some(letter) = self.sinks.ack_groups.unpublished.pop() else { break };
            self.publish_dead_letter(letter, turn);
        }
        for connection in self.sinks.ack_groups.unpublished.resume() {
            self.sinks.delivery.resume(connection, turn);
        }
    }

    /// The subject and headers of a dead letter.
    pub fn dead_letter_head(&self, DeadLetter { reason, task, .. }: &DeadLetter) -> (String, Vec<u8>) {
        let subject = format!("{DEAD_LETTERS}{}.{}", reason.name(), task.subject);
        let attempts = task.attempts.to_string();
        let (accepted, delivered) =
            (self.identity.time_text(task.accepted), self.identity.time_text(task.delivered));
        let (block, _) = task.parts();
        let mut lines: SmallVec<[(&str, &[u8]); 8]> = SmallVec::new();
        // A dead letter must outlive the message's deadline.
        lines.push((headers::DEADLINE, b""));
        lines.push((headers::SUBJECT, task.subject.as_bytes()));
        lines.push((headers::REASON, reason.name().as_bytes()));
        lines.push((headers::CLASS, reason.class(task.overload).as_bytes()));
        lines.push((headers::DELIVERIES, attempts.as_bytes()));
        lines.push((headers::ACCEPTED, accepted.as_bytes()));
        lines.push((headers::DELIVERED, delivered.as_bytes()));
        lines.extend(task.error.as_deref().map(|error| (headers::ERROR, error.as_bytes())));
        lines.extend(task.reply.as_deref().map(|reply| (headers::REPLY, reply)));
        let mut payload = Vec::new();
        headers::with(block, &lines, &mut payload);
        (subject, payload)
    }

    /// Publishes and stores one dead letter.
    fn publish_dead_letter(&mut self, letter: DeadLetter, turn: &mut Turn<'_>) {
        let DeadLetter { reason, ref task, .. } = letter;
        let unroutable = reason == DeadLetterReason::Unroutable;
        debug_assert_eq!(unroutable, task.group == Key::NOTHING, "only unroutable messages lack a group");
        let ((subject, mut payload), (_, rest)) = (self.dead_letter_head(&letter), task.parts());
        let header_bytes = payload.len() as u32;
        turn.charge(DEAD_LETTER_STEPS + task.rewriting_steps());
        payload.extend_from_slice(rest);
        let header_options =
            HeaderOptions::read(&payload[..header_bytes as usize], self.identity.unix_epoch_nanos);
        let publication = task.publication(&header_options, Payload::Copied(&payload), header_bytes);
        let publisher = PublisherId { shard: self.sinks.own, connection: ConnectionId::DEAD_LETTERS };
        self.publish_as(publisher, &subject, &Publication { reply: None, ..publication }, turn);
        self.sinks.ack_groups.unpublished.done(task);
        let most = self.sinks.limits.dead_letters_memory_bytes_max();
        let forgotten = self.sinks.ack_groups.dead_letters.keep(letter, most);
        turn.charge(forgotten as usize * EVICT_STEPS);
        turn.counters.add(Counter::DeadLettersForgotten, forgotten);
    }

    /// Publishes the advisory for a poison message. It is not redelivered, so this happens once.
    fn warn_of_poison(&mut self, task: &Task, turn: &mut Turn<'_>) {
        let group = self.sinks.ack_groups.name_of(task.group).map(base_name);
        let event = json!({
            "group": group,
            "subject": task.subject,
            "deliveries": task.attempts,
            "error": task.error,
            "shard": self.sinks.own,
        });
        let payload = event.to_string();
        let payload = Payload::Copied(payload.as_bytes());
        self.publish_as_server(
            POISON,
            &Publication { account: task.account, payload, ..Publication::EMPTY },
            turn,
        );
    }

    /// Applies `act` to a range of dead letters, for one increment. Those added meanwhile are excluded.
    #[cold]
    #[inline(never)]
    pub fn for_each_dead_letter(
        &mut self,
        numbers: RangeInclusive<u64>,
        act: impl Fn(&mut Bus, u64, &mut Turn<'_>) -> bool,
        turn: &mut Turn<'_>,
    ) {
        let (mut next, last) =
            (*numbers.start(), self.sinks.ack_groups.dead_letters.last().min(*numbers.end()));
        let mut count = 0;
        turn.allow(self.piece_steps());
        let left = loop {
            // The range may be exhausted.
            let first =
                if next <= last { self.sinks.ack_groups.dead_letters.first_of(next..=last) } else { None };
            let Some(number) = first else { break None };
            if !turn.has_budget() {
                break Some(number..=last);
            }
            count += u64::from(act(self, number, turn));
            next = number + 1;
        };
        turn.effects.letters = Some(DeadLettersDone { count, left });
    }

    /// Publishes the message of a dead letter. Returns whether the letter may be deleted: the message has a
    /// recipient, and no ack group has refused it.
    pub fn publish_replay(
        &mut self,
        connection: ConnectionId,
        subject: &str,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        self.sinks.replay = Replay::Running;
        let taken =
            self.publish_as(PublisherId { shard: self.sinks.own, connection }, subject, publication, turn);
        std::mem::replace(&mut self.sinks.replay, Replay::No) == Replay::Running && taken
    }

    /// Republishes the original message. Returns false if the dead letter stays.
    pub fn replay_dead_letter(&mut self, number: u64, turn: &mut Turn<'_>) -> bool {
        let Some(letter) = self.sinks.ack_groups.dead_letters.take(number) else { return false };
        let (block, rest) = letter.task.parts();
        turn.charge(RETAIN_STEPS + letter.task.rewriting_steps());
        // Remove the headers that would make it expire again or count as a duplicate.
        let left_out = [headers::DEADLINE, headers::MESSAGE_ID].map(|name| (name, &b""[..]));
        let mut payload = Vec::new();
        if !block.is_empty() {
            headers::with(block, &left_out, &mut payload);
        }
        let header_bytes = payload.len() as u32;
        payload.extend_from_slice(rest);
        let header_options =
            HeaderOptions::read(&payload[..header_bytes as usize], self.identity.unix_epoch_nanos);
        let publication = letter.task.publication(&header_options, Payload::Copied(&payload), header_bytes);
        let taken = self.publish_replay(ConnectionId::NOBODY, &letter.task.subject, &publication, turn);
        if taken {
            turn.counters.add(Counter::DeadLettersReplayed, 1);
        } else {
            self.sinks.ack_groups.dead_letters.put_back(number, letter);
        }
        taken
    }

    /// Deletes a dead letter. Returns whether it existed.
    pub fn purge_dead_letter(&mut self, number: u64, turn: &mut Turn<'_>) -> bool {
        turn.charge(EVICT_STEPS);
        self.sinks.ack_groups.dead_letters.take(number).is_some()
    }

    /// Lists up to `most` dead letters starting at number `from`, optionally with their contents.
    pub fn letters(&self, from: u64, most: usize, contents: bool) -> Vec<DeadLetterReport> {
        self.sinks.ack_groups.dead_letters.report(from, most, contents, self.identity.unix_epoch_nanos)
    }

    /// Dead-letters a message that had no recipient.
    #[cold]
    pub fn dead_letter_unroutable(&mut self, message: &Message<'_>, turn: &mut Turn<'_>) {
        let copy = self.sinks.with_origin(message.publication, turn);
        let publication = &copy.as_ref().map_or(*message.publication, |copy| copy.of(message.publication));
        let task = Task::of(&Message { publication, ..*message }, Key::NOTHING, turn.now);
        self.sinks.ack_groups.unpublished.expect(&task);
        self.dead_letter(DeadLetterReason::Unroutable, Box::new(task), turn);
        self.sinks.pause_for_dead_letters(message.publication.publisher.connection, turn);
    }
}
