//! Handles batches from other shards: messages, interest and flow control.

use super::Bus;
use super::stream_blocks::split_envelope;
use crate::ack_groups::offers::Target;
use crate::base::ids::ShardId;
use crate::budget::steps::{MEMBER_STEPS, RETAIN_STEPS, steps_of};
use crate::event::follow_up::{FollowUp, ServerReply};
use crate::event::turn::Turn;
use crate::message::mesh_batch::MeshBatch;
use crate::message::mesh_batch::{Kind, MeshPublish, Record};
use crate::metrics::Counter;

/// A draining shard that accepts no more client messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fenced(pub ShardId);

impl Bus {
    /// Handles a batch. Returns the sender if the batch contains its fence.
    pub fn receive_batch(&mut self, from: ShardId, batch: &MeshBatch, turn: &mut Turn<'_>) -> Option<Fenced> {
        debug_assert_ne!(from, self.sinks.own, "expected another shard");
        debug_assert!(!batch.is_empty(), "empty batch");
        turn.counters.add(Counter::MeshMessagesIn, u64::from(batch.messages()));
        let (mut interest, mut fenced) = (None, None);
        turn.received = batch.received.near(turn.now);
        let mut reader = batch.reader();
        let until = turn.left() - i64::from(self.limits().turn_steps);
        while let Some(kind) = reader.kind() {
            if kind == Kind::Message {
                let publish = reader.message();
                let subject = publish.subject.as_ptr();
                if self.must_defer(&publish, until, turn) {
                    self.defer_unread_message(batch.again(&reader, subject), turn);
                } else if self.publish_from_shard(publish, false, turn) {
                    self.defer_mesh_message(batch.again(&reader, subject), turn);
                }
                continue;
            }
            if kind == Kind::Run {
                let (common, run) = reader.run();
                self.receive_run(common, run, until, turn);
                continue;
            }
            match reader.control() {
                Record::Fence => fenced = Some(Fenced(from)),
                Record::Offer { number } => {
                    turn.charge(RETAIN_STEPS);
                    self.ack_exchange().offered(from, number, &mut reader, turn);
                }
                Record::Relocation { bytes } => self.receive_relocation(from, bytes, &mut reader, turn),
                Record::Relay { bytes } => self.receive_relay(bytes, &mut reader, turn),
                record => self.control_record(from, &record, &mut interest, turn),
            }
        }
        if let Some(sequence) = interest {
            self.sinks.mesh.push_control(from, &Record::InterestInForce { sequence }, batch.is_urgent, turn);
        }
        fenced
    }

    /// Whether the event has fewer than `until` steps left, or the publisher has earlier messages queued.
    #[inline(always)]
    pub(super) fn must_defer(&self, publish: &MeshPublish<'_>, until: i64, turn: &Turn<'_>) -> bool {
        turn.left() < until
            || !self.fan_outs.is_empty() && self.fan_outs.has_queued(publish.publication.publisher)
    }

    /// Handles a control record, off the hot path. `interest` collects the sequence to confirm.
    #[cold]
    #[inline(never)]
    fn control_record(
        &mut self,
        from: ShardId,
        record: &Record<'_>,
        interest: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) {
        match *record {
            Record::Fence | Record::Offer { .. } | Record::Relocation { .. } | Record::Relay { .. } => {
                unreachable!("the caller handles them")
            }
            Record::Interest { sequence, account, count, pattern, group } => {
                self.apply_remote_interest((from, sequence), account, (pattern, group), count, turn);
                debug_assert!(interest.is_none_or(|before| before < sequence), "sequences increase");
                *interest = Some(sequence);
            }
            Record::Link { sequence, bytes } => {
                turn.charge(MEMBER_STEPS);
                if let Some(view) = self.accounts.shared_index.as_ref().filter(|_| sequence > 0) {
                    view.receive(from, sequence);
                }
                self.apply_note(postcard::from_bytes(bytes).expect("a shard wrote the note"), turn);
                *interest = Some(sequence).filter(|&sequence| sequence > 0).or(*interest);
            }
            Record::Registry { bytes } => {
                self.apply_registry_note(postcard::from_bytes(bytes).expect("a shard wrote the note"), turn);
            }
            Record::InterestInForce { sequence } => {
                self.sinks.mesh.interest.confirm(from, sequence);
                self.release_replies(turn);
                self.prune_shared_index(turn);
                for client in self.sinks.mesh.interest.resume() {
                    self.sinks.delivery.resume(client, turn);
                }
            }
            Record::OfferAnswered { number, answer } => {
                turn.charge(RETAIN_STEPS);
                self.sinks.ack_groups.offer_answered(Target::Shard(from), number, answer);
            }
            Record::MembersChanged { account, group } => {
                self.sinks.ack_groups.members_elsewhere(account, group);
            }
            Record::Streams { bytes } | Record::Block { bytes } => {
                // Charge more than streams need to process the record, so that their backlog does not grow.
                let steps = steps_of(bytes.bytes().len());
                turn.charge(match record {
                    Record::Block { .. } => MEMBER_STEPS + 16 * steps,
                    _ => MEMBER_STEPS * split_envelope(bytes.bytes()).0 + 4 * steps,
                });
                self.sinks.mesh.push(self.sinks.own, record, turn);
            }
            Record::StreamMessage { head, whole } => {
                turn.charge(MEMBER_STEPS + 4 * steps_of(head.len() + whole.len()));
                self.sinks.mesh.push(self.sinks.own, record, turn);
            }
            Record::Pause { publisher } => self.sinks.delivery.pause(publisher, turn),
            Record::Resume { publisher } => self.sinks.delivery.resume(publisher, turn),
            Record::Outruns { publisher } => self.sinks.mesh.slow_down(from, publisher, turn.now),
            Record::Answer { client, account, reply, words } => {
                let (reply, words) = (reply.into(), words.into());
                turn.follow_ups.push(FollowUp::Answer(ServerReply { client, account, reply, words }));
            }
        }
    }

    /// Resumes publishers when a link has space again, and sends the replies whose interest was posted.
    pub fn mesh_room(&mut self, shard: ShardId, turn: &mut Turn<'_>) {
        if self.sinks.mesh.interest.can_release() {
            self.release_replies(turn);
        }
        for publisher in self.sinks.mesh.room(shard, turn) {
            self.sinks.delivery.resume(publisher, turn);
        }
    }
}
