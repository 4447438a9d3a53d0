//! Publishes a stored will. One write queues it, retains it and empties its slot, so that happens once.

use super::client::MqttClient;
use super::pipeline::Batch;
use super::record::{StoredMessage, will_key};
use super::stamp::{COMPARISONS_MAX, Stamp};
use super::state::{Step, Writing};
use super::will_state::{Publication, Stage};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{Failure, StoreAnswer, StoreRequest};
use crate::event::turn::Turn;
use ringbolt_protocol::headers;
use ringbolt_streams::mqtt_protocol::{RECORDS, RETAINED};

/// After so long, a later login may have stopped waiting for the will.
const SLOW_WRITE_NANOS: u64 = 1_000_000_000;

impl MqttClient {
    /// Does nothing until the client's other writes have ended.
    pub(super) fn start_will_publication(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if !self.pipeline.steps.is_empty() || !self.is_stored() {
            return;
        }
        // Even a plain will waits behind another step.
        self.pipeline.bytes += Step::Cancelled.bytes();
        bus.mqtt.pending_bytes += Step::Cancelled.bytes();
        self.pipeline.steps.push_back(Step::Cancelled);
        self.publish_will(bus, turn);
        self.pipeline.writing = Some(Writing { steps: self.pipeline.steps.len(), has_record: false });
        let is_retained = self.retained_will_subject().is_some();
        let slot = self.will_slot.as_deref_mut().expect("the will is stored");
        let stage = if is_retained { Stage::Comparing } else { Stage::Storing };
        slot.publication = Some(Box::new(Publication {
            stage,
            started_at: turn.now,
            retained_sequence: None,
            comparisons: 0,
        }));
        self.continue_publication(bus, turn);
    }

    fn retained_will_subject(&self) -> Option<&str> {
        self.pipeline.steps.iter().find_map(|step| match step {
            Step::Publish(message) if message.is_retained => Some(message.subject()),
            _ => None,
        })
    }

    fn continue_publication(&self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let slot = self.will_slot.as_deref().expect("the will is stored");
        let publication = slot.publication.as_deref().expect("the publication has started");
        let key = will_key(&self.client_id);
        let subject = self.retained_will_subject();
        if let (Stage::Comparing, Some(subject)) = (publication.stage, subject) {
            return self
                .ask_for_will(StoreRequest::ReadRetained { pattern: subject.to_owned(), from: 1 }, bus);
        }
        if publication.stage == Stage::Confirming {
            return self.ask_for_will(StoreRequest::ReadRecord(key), bus);
        }
        let mut batch = Batch::default();
        // The id comes first, so that a repeated write is not taken for a conflict.
        batch.add_headers(&format!("Nats-Msg-Id: {:x}.{:x}.will\r\n", slot.sequence, self.nonce));
        if let Some((lease, sequence)) = slot.lapsed {
            batch.require((RECORDS, &lease.key()), sequence);
        }
        if let Some((subject, sequence)) = subject.zip(publication.retained_sequence)
            && publication.stage != Stage::Dropping
        {
            batch.require((RETAINED, subject), sequence);
        }
        batch.delete_record(&key, slot.sequence);
        match (publication.stage, subject) {
            (Stage::Storing, _) => self.add_messages(0..self.pipeline.steps.len(), &mut batch),
            (Stage::Clearing, Some(subject)) => batch.replace((RETAINED, subject), "", 0, b""),
            _ => {}
        }
        turn.charge(16 + steps_of(batch.bytes.len()));
        self.ask_for_will(StoreRequest::Write { batch: batch.bytes, record: None }, bus);
    }

    pub(super) fn on_publication_answer(&mut self, answer: StoreAnswer, bus: &mut Bus, turn: &mut Turn<'_>) {
        let own = Stamp::new(self.publisher_hash(), self.claim_token);
        let Some(slot) = self.will_slot.as_deref_mut() else { return };
        let Some(publication) = slot.publication.as_deref_mut() else { return };
        let is_orphan = slot.lapsed.is_some();
        let is_slow = turn.now.since(publication.started_at) > SLOW_WRITE_NANOS;
        publication.stage = match (answer, publication.stage) {
            (StoreAnswer::Retained(page), _) => {
                let retained = page.messages.back();
                let sequence = retained.map_or(0, |retained| retained.sequence);
                let message = retained.and_then(|retained| StoredMessage::decode(&retained.bytes));
                publication.comparisons += 1;
                publication.retained_sequence =
                    (is_orphan || publication.comparisons < COMPARISONS_MAX).then_some(sequence);
                let is_newer = slot.lapsed.is_some_and(|(_, renewed)| sequence > renewed);
                let stamp = message.as_ref().and_then(|(message, _)| Stamp::read(message.publisher));
                let is_state = message.is_some() && !stamp.is_some_and(Stamp::is_will);
                // A message that was published here before the login is earlier, whatever the clocks say.
                let has_moved = stamp.is_some_and(|stamp| {
                    own.is_outdated_by(stamp) && (stamp.is_copy() || sequence > slot.sequence)
                });
                if is_newer && is_state || has_moved { Stage::Dropping } else { Stage::Storing }
            }
            (StoreAnswer::Written(_), Stage::Dropping) => return self.end_publication(false, bus),
            (StoreAnswer::Written(_), _) if is_slow => Stage::Confirming,
            (StoreAnswer::Written(_), _) => return self.end_publication(true, bus),
            (StoreAnswer::Record(_, bytes), _) => {
                return self.end_publication(bytes.is_empty() && self.successor.is_none(), bus);
            }
            (StoreAnswer::Failed(Failure { is_refusal: true, .. }), Stage::Storing) => Stage::Clearing,
            (StoreAnswer::Failed(Failure { is_refusal: true, .. }), Stage::Clearing) => Stage::Emptying,
            // A later scan finds an orphan again.
            (StoreAnswer::Failed(_), _) if is_orphan => return self.end_publication(false, bus),
            (StoreAnswer::Failed(Failure { is_refusal: true, .. }), Stage::Comparing) => Stage::Storing,
            (StoreAnswer::Failed(Failure { is_refusal: true, .. }), stage) => {
                return self.end_publication(stage != Stage::Dropping, bus);
            }
            (StoreAnswer::Failed(_), stage) => stage,
            (StoreAnswer::Conflict, Stage::Storing)
                if !is_orphan && publication.retained_sequence.is_some() =>
            {
                publication.retained_sequence = None;
                Stage::Comparing
            }
            _ => return self.end_publication(false, bus),
        };
        if publication.stage == Stage::Clearing {
            publication.retained_sequence.take_if(|_| !is_orphan);
            self.unmark_will(bus);
        }
        self.continue_publication(bus, turn);
    }

    /// Lets connected sessions take the live copy of a will that the store has not queued for them.
    pub(super) fn unmark_will(&mut self, bus: &mut Bus) {
        for step in self.pipeline.steps.range_mut(self.pipeline.done..) {
            let bytes_before = step.bytes();
            if let Step::Publish(will) = step
                && will.is_will
                && let Some(block) = headers::without_owned(&will.whole()[..will.header_bytes])
            {
                let marked = will.subject_bytes..will.subject_bytes + will.header_bytes;
                will.header_bytes = block.len();
                will.bytes.splice(marked, block);
            }
            self.pipeline.bytes -= bytes_before - step.bytes();
            bus.mqtt.pending_bytes -= bytes_before - step.bytes();
        }
    }

    fn end_publication(&mut self, has_live_copy: bool, bus: &mut Bus) {
        self.will_slot = None;
        if has_live_copy {
            self.pipeline.writing = None;
            self.pipeline.done = self.pipeline.steps.len();
        } else {
            self.discard_steps(bus);
        }
    }
}
