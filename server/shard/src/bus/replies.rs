//! Keeps a client's protocol replies in order while some of them wait for the other shards.
//!
//! A reply such as PONG promises that earlier subscriptions are active everywhere. The client's receiver
//! holds it and the mesh knows when it is due, so these are methods of [`Sinks`], which has both.

use super::sinks::Sinks;
use crate::base::ids::ConnectionId;
use crate::event::turn::Turn;
use crate::monitoring::incidents::SlowConsumerCause;
use std::borrow::Cow;

/// Limit on protocol replies, over all connections, that wait for other shards.
const PENDING_REPLIES_MAX: usize = 1 << 16;

impl Sinks {
    /// Whether the limit on replies that wait for other shards is reached.
    pub fn has_too_many_pending_replies(&self) -> bool {
        self.mesh.interest.waiting() >= PENDING_REPLIES_MAX
    }

    /// Sends a reply after the client's pending ones. A reply that confirms earlier subscriptions waits until
    /// they are active on all shards.
    pub fn reply_in_order(
        &mut self,
        id: ConnectionId,
        answer: Cow<'static, [u8]>,
        promises: bool,
        turn: &mut Turn<'_>,
    ) {
        let interest = &self.mesh.interest;
        let (confirmed, full) = (interest.is_in_force(), self.has_too_many_pending_replies());
        let Some(receiver) = self.delivery.receivers.get(id) else { return };
        if receiver.answers.is_empty() && (confirmed || !promises) {
            return self.delivery.send_reply(id, &answer, turn);
        }
        if full {
            // The protocol has no error for this, so treat the client as one that does not read its replies.
            return self.delivery.disconnect(id, SlowConsumerCause::Answers, turn);
        }
        self.hold_reply(id, answer);
    }

    /// Holds a reply until the interest announced so far holds on all shards.
    pub fn hold_reply(&mut self, id: ConnectionId, answer: Cow<'static, [u8]>) {
        let Some(receiver) = self.delivery.receivers.get_mut(id) else { return };
        assert!(self.mesh.interest.waiting() < PENDING_REPLIES_MAX, "too many pending replies");
        receiver.answers.push(self.mesh.interest.hold(id), answer);
    }

    /// Sends all pending replies of a client that is closing.
    pub fn release_replies_of(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        let Some(receiver) = self.delivery.receivers.get_mut(id) else { return };
        for answer in receiver.answers.take().filter(|answer| !answer.is_empty()) {
            self.delivery.send_reply(id, &answer, turn);
        }
    }

    /// Has an MQTT client continue once all shards have confirmed the interest so far. It has an empty
    /// pending reply until then.
    pub fn await_shards(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        if self.mesh.interest.is_confirmed() {
            return;
        }
        if self.has_too_many_pending_replies() {
            return self.delivery.disconnect(id, SlowConsumerCause::Answers, turn);
        }
        // The retained messages are read next. A publish that another shard has received but not matched yet
        // would be neither among them nor delivered, so that shard must have applied the subscription.
        self.send_barrier(turn);
        self.hold_reply(id, Cow::Borrowed(b""));
    }

    pub fn awaits_shards(&self, id: ConnectionId) -> bool {
        self.delivery.receivers.get(id).is_some_and(|receiver| !receiver.answers.is_empty())
    }
}
