//! Writes one message to the outbox of one subscription.

use super::receiver::Receiver;
use super::subscription::Subscription;
use super::{Delivery, write_native, write_nats};
use crate::auth::Protocol;
use crate::base::ids::{ConnectionId, Nanos, PublisherId, ShardId};
use crate::budget::memory_accounting::{MemoryAccounting, MemoryKind};
use crate::budget::step_check;
use crate::budget::steps::DEADLINE_STEPS;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::metrics::Counter;
use crate::router::Target;
use std::hash::BuildHasher;

impl Delivery {
    /// Whether a connection rejects all of a publisher's messages, because it is closing or has echo off.
    #[cold]
    pub fn takes_nothing_of(&mut self, slot: u32, publisher: PublisherId) -> bool {
        let own = self.own;
        self.receivers
            .at(slot)
            .is_none_or(|receiver| !receiver.open || receiver.declines_echo(publisher, own))
    }

    /// Lets a client with response permissions publish to a reply subject that it received in a header.
    pub fn expect_response(&mut self, target: Target, reply: &[u8], now: Nanos) {
        let checks = self.receivers.at(target.slot).and_then(|receiver| receiver.checks.as_mut());
        if let Some(replies) = checks.and_then(|checks| checks.replies.as_mut()) {
            replies.expect(now, reply);
        }
    }

    /// Whether a client has a response permission for a subject. This does not use it up.
    pub fn expects_response(&self, client: ConnectionId, subject: &[u8], now: Nanos) -> bool {
        let replies =
            self.receivers.get(client).and_then(|receiver| receiver.checks.as_ref()?.replies.as_ref());
        replies.is_some_and(|replies| replies.allows(now, subject))
    }

    /// Puts one message into one outbox. Returns whether it was taken.
    #[inline]
    pub fn deliver(&mut self, target: Target, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        self.deliver_within(self.outbox_room, target, message, turn)
    }

    /// Delivers a message of a stream. With `names_subject`, the subject is written out even for an exact
    /// subscription, whose deliveries otherwise imply its pattern.
    #[inline(never)]
    pub fn deliver_from_stream(
        &mut self,
        target: Target,
        message: &Message<'_>,
        names_subject: bool,
        memory: &mut MemoryAccounting,
        turn: &mut Turn<'_>,
    ) -> bool {
        let subscription = self.subscriptions.at_mut(target.subscription);
        // A native client tells typed answers from plain messages by the implied subject.
        let stays_exact = subscription.exact && subscription.is_native();
        if subscription.exact && names_subject {
            let line = Subscription::nats_line("", false, subscription.sid());
            memory.subtract(MemoryKind::Interest, subscription.line.len() - line.len());
            (subscription.line, subscription.exact) = (line, false);
        }
        let is_taken = self.deliver(target, message, turn);
        self.subscriptions.at_mut(target.subscription).exact |= stays_exact;
        is_taken
    }

    /// Delivers one message. An outbox that would exceed `room` takes the slow path.
    #[inline]
    pub fn deliver_within(
        &mut self,
        room: usize,
        target: Target,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        step_check::record(1);
        let publication = message.publication;
        let subscription = self.subscriptions.at_mut(target.subscription);
        let Some(receiver) = self.receivers.at(target.slot) else { return false };
        debug_assert_eq!(subscription.details.slot, target.slot, "the target's slot is stale");
        if !receiver.open || subscription.left == 0 {
            return false;
        }
        if let Some(checks) = &receiver.checks {
            if declines(receiver, subscription, message, self.own) {
                return false;
            }
            if checks.withdrawn.as_ref().is_some_and(|withdrawn| withdrawn.refuses(message, turn)) {
                return self.refuse_task_answer(target, message, turn);
            }
        }
        if subscription.needs_check() {
            if !subscription.passes(message, turn) {
                return false;
            }
            if receiver.mqtt.is_some() {
                return self.deliver_to_mqtt(room, target, message, turn);
            }
        }
        let payload_bytes = publication.payload.bytes().len();
        if receiver.outbox.queued_bytes() + payload_bytes > room {
            let (slot, policy) = (target.slot, subscription.policy);
            return self.admit_over_limit(slot, policy, message, turn)
                && self.deliver_within(usize::MAX, target, message, turn);
        }
        let lane = publication.lane();
        let deadline = publication.header_options.deadline.filter(|_| receiver.outbox.prepare_deadline(lane));
        let pool = &mut self.pool;
        let written = if subscription.is_native() {
            write_native::write_frame(receiver, subscription, message, pool.segment_bytes, pool)
        } else {
            write_nats::write_line(receiver, subscription, message, pool.segment_bytes, pool)
        };
        debug_assert!(written > payload_bytes || receiver.outbox.protocol() == Protocol::Nats);
        self.outbox_bytes += written;
        let notify = match deadline {
            None => receiver.outbox.wrote_in(lane, written),
            Some(deadline) => {
                turn.charge(DEADLINE_STEPS + receiver.outbox.steps_of_moving(lane, written));
                let stream = (publication.publisher, self.seed.digest().hash_one(message.subject));
                let before = receiver.outbox.held_bytes();
                let notify = receiver.outbox.wrote_with_deadline(lane, written, deadline, stream, pool);
                self.outbox_bytes += receiver.outbox.held_bytes() - before - written;
                notify
            }
        };
        if notify {
            turn.effects.send.push(receiver.id);
        }
        if let Some(checks) = &mut receiver.checks
            && let Some(replies) = &mut checks.replies
            && let Some(reply) = publication.reply
        {
            replies.expect(turn.now, reply);
        }
        receiver.messages_out += 1;
        receiver.bytes_out += payload_bytes as u64;
        subscription.left -= 1;
        if subscription.left == 0 {
            self.expired.push(self.subscriptions.key_at(target.subscription));
        }
        turn.counters.add(Counter::MessagesOut, 1);
        turn.counters.add(Counter::MessageBytesOut, payload_bytes as u64);
        if self.latency.is_due(lane, 1) {
            self.latency.follow(receiver.id, &mut receiver.outbox, lane, turn.received);
        }
        true
    }
}

/// Out of line, or every delivery would load the fields that this reads.
#[inline(never)]
fn declines(receiver: &Receiver, subscription: &Subscription, message: &Message<'_>, own: ShardId) -> bool {
    let rights = receiver.checks.as_ref().and_then(|checks| checks.rights.as_ref());
    receiver.declines(subscription, message.permission_subject(), (message.publication.publisher, own))
        || rights.is_some_and(|rights| !subscription.sees_task(message, rights))
}
