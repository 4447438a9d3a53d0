//! Stores a client's messages before they are published and acknowledged.
//!
//! One write is under way at a time, and packets accumulate for the next. A write is atomic, and ends with
//! the session's record if that has changed. So a QoS 2 message is stored exactly if its packet id is.

use super::client::{MqttClient, STORED_BYTES_MAX};
use super::record::{self, StoredMessage};
use super::stamp::Stamp;
use super::state::{Accepted, Step, Writing};
use crate::base::ids::Nanos;
use crate::base::random::stable_hash;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::StoreRequest;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::topic::subject_of;
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, encode};
use ringbolt_streams::mqtt_protocol::{QUEUED, RECORDS, RETAINED, pack};
use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;

/// The size of one write, unless a single message is larger.
const WRITE_STEPS_MAX: usize = 1024;
const WRITE_BYTES_MAX: usize = 1 << 20;
/// The client's input is paused while its pipeline holds more.
const PAUSE_BYTES: usize = 4 << 20;
/// The interval at which a client that has backpressure tries to publish its stored messages.
const RETRY_NANOS: u64 = 1_000_000;

pub(super) const EXPECTED_SEQUENCE: &str = "Nats-Expected-Last-Subject-Sequence";
/// The seconds for which the message that deletes a subject lasts.
pub(super) const DELETION_SECONDS: u32 = 1;

/// A write that is being put together.
#[derive(Default)]
pub(super) struct Batch {
    pub bytes: Vec<u8>,
    /// Header lines for the first message.
    conditions: String,
    subject: String,
    headers: String,
}

impl Batch {
    /// Adds a message. `headers` are whole lines, and `seconds` is its lifetime or 0.
    pub fn add(&mut self, (prefix, name): (&str, &str), headers: &str, seconds: u32, payload: &[u8]) {
        self.subject.clear();
        self.subject.extend([prefix, name]);
        self.headers.clear();
        if !headers.is_empty() || seconds > 0 || !self.conditions.is_empty() {
            self.headers.extend(["NATS/1.0\r\n", headers, &self.conditions]);
            self.conditions.clear();
            if seconds > 0 {
                _ = write!(self.headers, "Nats-TTL: {seconds}\r\n");
            }
            self.headers += "\r\n";
        }
        pack(&self.subject, self.headers.as_bytes(), payload, &mut self.bytes);
    }

    /// Adds a message that replaces the others of its subject. An empty one deletes them.
    pub fn replace(&mut self, subject: (&str, &str), headers: &str, seconds: u32, payload: &[u8]) {
        let seconds = if payload.is_empty() { DELETION_SECONDS } else { seconds };
        self.add(subject, &format!("Nats-Rollup: sub\r\n{headers}"), seconds, payload);
    }
}

impl MqttClient {
    /// Appends a packet to the pipeline, or carries it out if nothing needs to be stored first.
    pub(super) fn push(&mut self, mut step: Step, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_held = self.pipeline.refusal.as_ref().is_some_and(|refusal| refusal.is_holding())
            && step.follows_refused();
        if self.pipeline.steps.is_empty() && !step.is_stored() && !is_held && !self.changes_record(&step) {
            self.track_id(&mut step);
            return self.carry_out(step, bus, turn);
        }
        self.pipeline.bytes += step.bytes();
        bus.mqtt.pending_bytes += step.bytes();
        if let Some(refusal) = self.pipeline.refusal.as_mut().filter(|_| is_held) {
            return refusal.steps.push(step);
        }
        self.pipeline.steps.push_back(step);
        if self.is_pipeline_full(bus) {
            self.set_paused(true, bus, turn);
        }
    }

    /// When the messages of all clients take much memory, each client gets one write's worth at most.
    pub(super) fn is_pipeline_full(&self, bus: &Bus) -> bool {
        let is_short = bus.mqtt.pending_bytes > bus.limits().memory_bytes_max / 16;
        self.pipeline.bytes > if is_short { 0 } else { PAUSE_BYTES >> u8::from(self.is_paused) }
    }

    fn changes_record(&self, step: &Step) -> bool {
        self.session.is_some()
            && matches!(
                step,
                Step::Release(_) | Step::Publish(Accepted { qos: Qos::ExactlyOnce, id: 1.., .. })
            )
    }

    /// Notes the packet id of a QoS 2 exchange. A repeated message and a release become their answers.
    fn track_id(&mut self, step: &mut Step) {
        match *step {
            Step::Publish(Accepted { qos: Qos::ExactlyOnce, id: id @ 1.., .. })
                if !self.received.insert(id) =>
            {
                *step = Step::Ack(AckKind::PubRec, id, Reason::SUCCESS);
            }
            Step::Release(id) => {
                let reason = if self.received.remove(id) { Reason::SUCCESS } else { Reason::ID_NOT_FOUND };
                *step = Step::Ack(AckKind::PubComp, id, reason);
            }
            _ => {}
        }
    }

    fn carry_out(&mut self, step: Step, bus: &mut Bus, turn: &mut Turn<'_>) {
        match step {
            Step::Publish(message) => {
                turn.charge(steps_of(message.bytes.len()));
                self.publish_accepted(&message, bus, turn);
                // During shutdown the subscribers have not got the message, so the client must send it again.
                if message.id > 0 && !bus.draining {
                    let kind =
                        if message.qos == Qos::AtLeastOnce { AckKind::PubAck } else { AckKind::PubRec };
                    self.send_ack(kind, message.id, Reason::SUCCESS, bus, turn);
                }
            }
            Step::Ack(kind, id, reason) => self.send_ack(kind, id, reason, bus, turn),
            Step::Ping => bus.sinks.delivery.send_reply(self.sender.id, encode::PING_RESPONSE, turn),
            Step::Release(_) | Step::Cancelled => {}
        }
    }

    /// Carries out the steps that are stored, within the budget. Returns whether more remain.
    pub(super) fn run_steps(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        while self.pipeline.done > 0 && turn.has_budget() {
            let pauses = bus
                .sinks
                .delivery
                .receivers
                .get(self.sender.id)
                .filter(|own| own.open)
                .map_or(0, |own| own.pauses);
            if pauses > self.is_paused.into() && !bus.ignores_backpressure {
                self.retry_at = Some(Nanos(turn.now.0 + RETRY_NANOS));
                return false;
            }
            let step = self.pipeline.steps.pop_front().expect("a step is done");
            self.pipeline.done -= 1;
            self.forget_step(&step, bus);
            self.carry_out(step, bus, turn);
        }
        if self.pipeline.steps.is_empty() {
            self.pipeline.steps = VecDeque::new();
        }
        self.pipeline.done > 0
    }

    pub(super) fn forget_step(&mut self, step: &Step, bus: &mut Bus) {
        self.pipeline.bytes -= step.bytes();
        bus.mqtt.pending_bytes -= step.bytes();
    }

    /// Changes a step, and accounts for its memory.
    fn change_step(&mut self, index: usize, bus: &mut Bus, change: impl FnOnce(&mut MqttClient, &mut Step)) {
        let mut step = std::mem::replace(&mut self.pipeline.steps[index], Step::Cancelled);
        self.forget_step(&step, bus);
        change(self, &mut step);
        self.pipeline.bytes += step.bytes();
        bus.mqtt.pending_bytes += step.bytes();
        self.pipeline.steps[index] = step;
    }

    /// Writes the next steps and the session's record, unless a write or a change of the consumer is under
    /// way.
    pub(super) fn start_write(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let is_dirty =
            |client: &MqttClient| client.session.as_ref().is_some_and(|own| own.is_dirty && !own.is_lost);
        let first = self.pipeline.done;
        if self.pipeline.writing.is_some()
            || self.defining.is_some()
            || first == self.pipeline.steps.len() && !is_dirty(self)
        {
            return;
        }
        let is_lost = self.session.as_ref().is_some_and(|own| own.is_lost);
        let bytes_max =
            WRITE_BYTES_MAX.min(STORED_BYTES_MAX / 2 / bus.mqtt_stores().regions(self.sender.account));
        let (mut end, mut bytes) = (first, 0);
        while end < self.pipeline.steps.len().min(first + WRITE_STEPS_MAX) {
            bytes += self.pipeline.steps[end].bytes() / 2;
            if bytes > bytes_max && end > first {
                break;
            }
            if is_lost && matches!(self.pipeline.steps[end], Step::Publish(Accepted { id: 1.., .. })) {
                // The client sends it again on the connection that has the session.
                self.change_step(end, bus, |_, step| *step = Step::Cancelled);
            } else if matches!(
                self.pipeline.steps[end],
                Step::Release(_) | Step::Publish(Accepted { qos: Qos::ExactlyOnce, id: 1.., .. })
            ) {
                self.change_step(end, bus, |client, step| {
                    client.track_id(step);
                    match &mut client.session {
                        Some(session) if session.is_lost => *step = Step::Cancelled,
                        Some(session) => session.is_dirty = true,
                        None => {}
                    }
                });
            }
            end += 1;
        }
        let has_record = is_dirty(self);
        let mut batch = Batch::default();
        if !has_record && (bus.sinks.links.channels.node.is_some() || bus.mqtt_stores().is_remote()) {
            batch.conditions = self.cluster_conditions();
        }
        self.add_messages(first..end, &mut batch);
        self.renew_lease_after(first..end, &mut batch, bus);
        let record = has_record.then(|| self.add_record(&mut batch, turn));
        turn.charge(4 * (end - first) + steps_of(batch.bytes.len()));
        if batch.bytes.is_empty() {
            self.pipeline.done = end;
        } else {
            self.pipeline.writing = Some(Writing { steps: end - first, has_record });
            self.ask(StoreRequest::Write { batch: batch.bytes, record }, bus);
        }
    }

    /// The store recognises a repeated write by its id. It refuses a write from a node that has not heard of
    /// a takeover, which would follow the client's later messages.
    fn cluster_conditions(&mut self) -> String {
        let serial = self.next_serial();
        let mut lines = format!("Nats-Msg-Id: {:x}.{:x}.{serial}\r\n", self.claim_token, self.nonce);
        if let Some(session) = self.session.as_ref().filter(|own| !own.is_lost) {
            _ = write!(lines, "{EXPECTED_SEQUENCE}: {}\r\n", session.sequence);
            _ = write!(lines, "{EXPECTED_SEQUENCE}-Subject: {RECORDS}{}\r\n", session.key);
        }
        lines
    }

    pub(super) fn add_messages(&self, range: std::ops::Range<usize>, batch: &mut Batch) {
        let (publisher, mut body) = (self.publisher_hash(), Vec::new());
        let encode = |message: &Accepted, publisher: u64, body: &mut Vec<u8>| {
            let (reply, header_bytes) = (message.reply.as_deref(), message.header_bytes as u32);
            body.clear();
            record::encode(&StoredMessage { publisher, reply, header_bytes, whole: message.whole() }, body);
        };
        // A batch can replace a subject only once.
        let mut retained = BTreeMap::new();
        for step in self.pipeline.steps.range(range) {
            let Step::Publish(message) = step else { continue };
            if message.is_queued {
                encode(message, publisher, &mut body);
                // A QoS 2 delivery that has started must outlast the message's expiry.
                let seconds = if message.qos == Qos::ExactlyOnce { 0 } else { message.expiry_seconds };
                batch.add((QUEUED, message.subject()), "", seconds, &body);
            }
            if message.is_retained {
                retained.insert(message.subject(), message);
            }
        }
        for (subject, message) in retained {
            encode(message, self.stamp_of(message).0, &mut body);
            body.extend_from_slice(&message.author);
            let has_payload = message.whole().len() > message.header_bytes;
            batch.replace(
                (RETAINED, subject),
                "",
                message.expiry_seconds,
                if has_payload { &body } else { b"" },
            );
        }
    }

    fn stamp_of(&self, retained: &Accepted) -> Stamp {
        let stamp = Stamp::new(self.publisher_hash(), self.claim_token);
        if retained.is_will {
            return stamp.for_will();
        }
        let mut subject = String::new();
        let will = self.will.as_ref().filter(|will| will.retain);
        let has_will = will.is_some_and(|will| subject_of(&will.topic, &mut subject).is_ok());
        if has_will && subject == retained.subject() { stamp.for_state() } else { stamp }
    }

    pub(super) fn publisher_hash(&self) -> u64 {
        stable_hash(0, self.client_id.as_bytes())
    }

    pub(super) fn on_written(&mut self, sequence: u64, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.end_refusal();
        let Some(Writing { steps, has_record }) = self.pipeline.writing.take() else { return };
        self.pipeline.done += steps;
        if has_record {
            self.on_record_written(sequence, bus, turn);
        }
    }

    /// Gives up storing. The client sends again what is not acknowledged, and other messages are still
    /// published.
    pub(super) fn abandon_steps(&mut self, bus: &mut Bus) {
        self.unmark_will(bus);
        self.pipeline.writing = None;
        for index in self.pipeline.done..self.pipeline.steps.len() {
            self.change_step(index, bus, |_, step| {
                if !matches!(step, Step::Publish(Accepted { id: 0, .. })) {
                    *step = Step::Cancelled;
                }
            });
        }
        self.pipeline.done = self.pipeline.steps.len();
    }

    /// Drops all steps of a client whose account was removed.
    pub(super) fn discard_steps(&mut self, bus: &mut Bus) {
        bus.mqtt.pending_bytes -= self.pipeline.bytes;
        self.pipeline = Default::default();
    }
}
