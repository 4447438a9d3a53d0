//! Writes to the outbox of a link to another server.

use super::{ANSWERS_SLACK_BYTES, Delivery, Segment};
use crate::base::ids::{ConnectionId, Nanos};
use crate::budget::steps::DEADLINE_STEPS;
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::message::{Message, Payload};
use crate::metrics::Counter;
use crate::monitoring::incidents::SlowConsumerCause;
use bytes::Bytes;
use ringbolt_protocol::nats::encode::CRLF;
use serde::{Deserialize, Serialize};
use std::hash::BuildHasher;

/// Output for a link: `line`, the payload of the accompanying message, and a line end. For a run, the line is
/// empty and that payload holds all frames.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Frames<'a> {
    pub connection: ConnectionId,
    #[serde(with = "serde_bytes")]
    pub line: &'a [u8],
    pub messages: u64,
    pub payload_bytes: u64,
    pub deadline: Option<Nanos>,
}

impl Frames<'_> {
    #[inline]
    pub fn bytes(&self, message: &Message<'_>) -> usize {
        self.line.len() + message.publication.payload.bytes().len() + CRLF.len()
    }
}

impl Delivery {
    /// Queues messages, and returns the outbox's size if it took them. The `policy` of a filling outbox does
    /// not depend on that for clients.
    #[inline]
    pub fn write_frames(
        &mut self,
        frames: &Frames<'_>,
        message: &Message<'_>,
        policy: impl FnOnce() -> SlowConsumerPolicy,
        turn: &mut Turn<'_>,
    ) -> Option<usize> {
        let (id, publication) = (frames.connection, message.publication);
        let lane = publication.lane();
        let written = frames.bytes(message);
        let queued = self.receivers.get(id).filter(|receiver| receiver.open)?.outbox.queued_bytes() + written;
        if queued > self.outbox_room && !self.admit_over_limit(id.slot, Some(policy()), message, turn) {
            return None;
        }
        let (receiver, pool) = (self.receivers.at(id.slot)?, &mut self.pool);
        let outbox = &mut receiver.outbox;
        let deadline = frames.deadline.filter(|_| outbox.prepare_deadline(lane));
        match publication.payload {
            Payload::Copied(payload) => {
                let tail = outbox.tail_in(lane, written, pool.segment_bytes, pool);
                tail.reserve(written);
                tail.extend_from_slice(frames.line);
                tail.extend_from_slice(payload);
                tail.extend_from_slice(CRLF);
            }
            Payload::Shared(payload) => {
                outbox
                    .tail_in(lane, frames.line.len(), pool.segment_bytes, pool)
                    .extend_from_slice(frames.line);
                outbox.share(lane, payload.clone(), pool);
                outbox.share(lane, Bytes::from_static(CRLF), pool);
            }
        }
        let held = outbox.held_bytes();
        let notify = match deadline {
            None => outbox.wrote_in(lane, written),
            Some(deadline) => {
                turn.charge(DEADLINE_STEPS + outbox.steps_of_moving(lane, written));
                let flow = (publication.publisher, self.seed.digest().hash_one(message.subject));
                outbox.wrote_with_deadline(lane, written, deadline, flow, pool)
            }
        };
        self.outbox_bytes += outbox.held_bytes() - held;
        if notify {
            turn.effects.send.push(id);
        }
        receiver.messages_out += frames.messages;
        receiver.bytes_out += frames.payload_bytes;
        turn.counters.add(Counter::MessagesOut, frames.messages);
        turn.counters.add(Counter::MessageBytesOut, frames.payload_bytes);
        turn.counters.add(Counter::LinkMessagesOut, frames.messages);
        turn.counters.add(Counter::LinkBytesOut, frames.payload_bytes);
        if self.latency.is_due(lane, frames.messages) {
            self.latency.follow(receiver.id, &mut receiver.outbox, lane, turn.received);
        }
        Some(queued)
    }

    /// Queues bytes on a channel. The caller bounds their amount.
    pub fn write_opaque(&mut self, id: ConnectionId, bytes: Bytes, turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id).filter(|receiver| receiver.open) else { return };
        let written = bytes.len();
        receiver.outbox.push(Segment::Shared(bytes), &mut self.pool);
        self.outbox_bytes += written;
        if receiver.outbox.wrote(written) {
            turn.effects.send.push(id);
        }
    }

    /// Queues a control line ahead of all lanes, so that no request overtakes the interest in its reply.
    pub fn write_ahead(&mut self, id: ConnectionId, write: impl FnOnce(&mut Vec<u8>), turn: &mut Turn<'_>) {
        let Some(receiver) = self.receivers.get_mut(id).filter(|receiver| receiver.open) else { return };
        let bytes_max = self.limits.outbox_bytes_max;
        if receiver.outbox.queued_bytes() > bytes_max + ANSWERS_SLACK_BYTES {
            return self.disconnect(id, SlowConsumerCause::Pending { bytes_max }, turn);
        }
        let tail = receiver.outbox.front_tail(self.pool.segment_bytes);
        let before = tail.len();
        write(tail);
        let written = tail.len() - before;
        self.outbox_bytes += written;
        if receiver.outbox.answered(written) {
            turn.effects.send.push(id);
        }
    }
}
