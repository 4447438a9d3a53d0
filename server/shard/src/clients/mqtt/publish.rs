//! PUBLISH from a client: aliases, permissions, headers, and runs, which are checked and matched once.

use super::client::{ALIASES_MAX, MqttClient, Phase, fits_in_write, latest_unix_millis, unix_millis};
use super::connect::{NO_QOS2, NO_RETAIN};
use super::state::{Accepted, Step};
use crate::base::reserved;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::mappings::Mapped;
use crate::clients::admission::{Handling, Refusal};
use crate::delivery::run::Form;
use crate::event::turn::Turn;
use crate::message::{Payload, Publication, TRACE_DESTINATION};
use crate::metrics::Counter;
use crate::registry::api::{self, Operation};
use crate::router::subjects::SubjectId;
use ringbolt_protocol::command::{self, Flags, SubjectRef};
use ringbolt_protocol::headers;
use ringbolt_protocol::mqtt::decode::{Publish, scan_run};
use ringbolt_protocol::mqtt::message::write_block;
use ringbolt_protocol::mqtt::properties::{MESSAGE_EXPIRY, RESPONSE_TOPIC, TOPIC_ALIAS};
use ringbolt_protocol::mqtt::sparkplug::is_birth;
use ringbolt_protocol::mqtt::topic::subject_of;
use ringbolt_protocol::mqtt::{AckKind, Qos, Reason, Violation};

/// Space reserved for the header block of a message with few properties.
const BLOCK_BYTES_TYPICAL: usize = 80;

const TOO_LARGE: Violation = Violation::new(Reason::TOO_LARGE, "the message exceeds payload_bytes_max");
const TOO_LARGE_TO_COPY: Violation =
    Violation::new(Reason::TOO_LARGE, "the message is too large to be stored with a copy for each region");

impl MqttClient {
    /// Handles a message or a will. Returns whether messages that start with the same bytes may follow as a
    /// run.
    #[inline]
    pub(super) fn publish(
        &mut self,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Violation> {
        self.sender.count(1, publish.payload.len(), turn);
        let mut subject = std::mem::take(&mut bus.mqtt.subject);
        let result = self
            .read_topic(publish, &mut subject, bus)
            .and_then(|()| self.publish_to(&subject, publish, bus, turn));
        bus.mqtt.subject = subject;
        result
    }

    #[inline]
    fn read_topic(
        &mut self,
        publish: &Publish<'_>,
        subject: &mut String,
        bus: &Bus,
    ) -> Result<(), Violation> {
        let alias = if publish.properties.is_empty() { None } else { publish.properties.number(TOPIC_ALIAS) };
        let Some(alias) = alias.map(|alias| alias as usize) else {
            return subject_of(publish.topic, subject);
        };
        Violation::new(Reason::INVALID_ALIAS, "the topic alias is out of range")
            .when(!(1..=ALIASES_MAX.into()).contains(&alias))?;
        if self.aliases.len() < alias {
            self.aliases.resize(alias, Box::default());
        }
        if !publish.topic.is_empty() {
            too_long(publish.topic.len(), bus)?;
            self.aliases[alias - 1] = publish.topic.into();
        }
        Violation::protocol("the topic alias has no topic").when(self.aliases[alias - 1].is_empty())?;
        subject_of(&self.aliases[alias - 1], subject)
    }

    #[inline]
    fn publish_to(
        &mut self,
        subject: &str,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Violation> {
        too_long(subject.len(), bus)?;
        TOO_LARGE.when(publish.payload.len() > self.payload_bytes_max(bus))?;
        let mapped = if bus.accounts.mappings.is_empty() {
            Mapped::No
        } else {
            bus.map_subject(self.sender.account, subject.as_bytes(), turn)
        };
        let (subject, may_run) = match &mapped {
            Mapped::No => (subject, true),
            // Each message draws its own destination.
            Mapped::To(mapped) => (mapped.as_str(), false),
            Mapped::Dropped => {
                self.answer_unpublished(publish, Reason::SUCCESS, bus, turn);
                return Ok(false);
            }
        };
        let id = self.look_up(subject, bus, turn);
        let topic = &command::Publish {
            flags: Flags::default(),
            timestamp_nanos: 0,
            correlation_id: 0,
            subject: SubjectRef::Literal(subject.as_bytes()),
            reply: None,
            header_bytes: 0,
            payload: b"",
        };
        if let Err(refusal) = self.sender.admit_subject(id, topic, bus, turn) {
            self.deny("Subject", &refusal.subject, publish, bus, turn);
            return Ok(false);
        }
        if is_birth(subject) {
            return self.accept_birth(subject, publish, bus, turn).map(|()| false);
        }
        let is_plain = publish.qos == Qos::AtMostOnce && !publish.retain && publish.properties.is_empty();
        if is_plain && self.pipeline.steps.is_empty() && !subject.starts_with(api::PREFIX) {
            self.publish_live((id, Handling::Plain), None, (publish.payload, 0), bus, turn);
            return Ok(may_run);
        }
        self.accept(subject, publish, bus, turn).map(|()| false)
    }

    /// Builds the headers of a message that has any or must wait, and passes it to the pipeline.
    #[inline(never)]
    pub(super) fn accept(
        &mut self,
        subject: &str,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        // The store would pass a task request on to subscribers.
        let is_request = is_task_request(subject);
        let publish = &Publish { retain: publish.retain && !is_request, ..*publish };
        let Publish { qos, retain, id, properties, payload, .. } = *publish;
        let account = self.sender.account;
        let stays_here = bus.mqtt_stores().link(account).is_some_and(|link| !link.may_send(subject));
        if retain && stays_here {
            self.deny("Retained subject", subject.as_bytes(), publish, bus, turn);
            return Ok(());
        }
        NO_RETAIN.when(retain && !bus.mqtt_stores().accepts_retained(account))?;
        NO_QOS2.when(qos == Qos::ExactlyOnce && !bus.limits().mqtt.publishes_qos2)?;
        let mut reply = None;
        if let Some(topic) = properties.text(RESPONSE_TOPIC) {
            let reply = reply.insert(String::new());
            subject_of(topic.as_bytes(), reply)?;
            too_long(subject.len() + reply.len(), bus)?;
            if reserved::refuses_reply(reply.as_bytes()) {
                self.deny("Reply", reply.as_bytes(), publish, bus, turn);
                return Ok(());
            }
        }
        let mut bytes =
            Vec::with_capacity(subject.len() + BLOCK_BYTES_TYPICAL + properties.0.len() + payload.len());
        bytes.extend_from_slice(subject.as_bytes());
        if qos > Qos::AtMostOnce
            || retain
            || properties.iter().any(|(id, _)| !matches!(id, TOPIC_ALIAS | RESPONSE_TOPIC))
        {
            let may_be_stored = qos > Qos::AtMostOnce || retain;
            let time = if may_be_stored { latest_unix_millis(bus, turn) } else { unix_millis(bus, turn) };
            write_block(publish, time, &mut bytes);
        }
        turn.charge(8 + 4 * steps_of_text(bytes.len()));
        if !properties.is_empty() {
            if let Some(cleaned) = headers::without_owned(&bytes[subject.len()..]) {
                bytes.splice(subject.len().., cleaned);
            }
            if let Some(mapped) = bus.map_result_subject(self.sender.account, &bytes[subject.len()..], turn) {
                bytes.splice(subject.len().., mapped);
            }
            if let Err(refusal) = self.admit_headers(subject, &bytes[subject.len()..], turn) {
                self.deny("Subject", &refusal.subject, publish, bus, turn);
                return Ok(());
            }
        }
        let whole_bytes = bytes.len() - subject.len() + payload.len();
        TOO_LARGE.when(whole_bytes > self.payload_bytes_max(bus))?;
        let is_queued = qos > Qos::AtMostOnce
            && !stays_here
            && !is_request
            && (bus.mqtt_stores().takes_messages(account) || bus.mqtt_stores().awaits_peer(account));
        if is_queued || retain {
            TOO_LARGE_TO_COPY.when(!fits_in_write(
                whole_bytes,
                is_queued && retain,
                bus.mqtt_stores().regions(account),
            ))?;
        }
        if is_queued {
            bus.mqtt_stores().mark_as_stored((account, self.store_id), subject, &mut bytes);
        }
        let header_bytes = bytes.len() - subject.len();
        bytes.extend_from_slice(payload);
        let message = Accepted {
            bytes,
            subject_bytes: subject.len(),
            header_bytes,
            reply: reply.map(Into::into),
            qos,
            id,
            is_queued,
            is_retained: retain,
            author: if retain { self.sender.encode_author(subject, bus, turn) } else { Box::default() },
            is_will: self.phase == Phase::Closed,
            expiry_seconds: properties.number(MESSAGE_EXPIRY).unwrap_or(0),
        };
        Violation::new(Reason::BUSY, "too many messages wait for the store")
            .when(bus.mqtt.pending_bytes > bus.limits().memory_bytes_max / 4 && (is_queued || retain))?;
        self.push(Step::Publish(message), bus, turn);
        Ok(())
    }

    /// The trace destination cannot wait for the delivery, because the store may get the message first.
    fn admit_headers(&self, subject: &str, block: &[u8], turn: &mut Turn<'_>) -> Result<(), Refusal> {
        let sender = &self.sender;
        sender.admit_headers(subject.as_bytes(), block, turn, |to, turn| sender.may_publish_to(to, turn))?;
        sender.admit_trace(headers::find(block, TRACE_DESTINATION), turn)
    }

    #[cold]
    fn deny(
        &mut self,
        what: &str,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.sender.deny_publish(what, subject, bus, turn);
        self.answer_unpublished(publish, Reason::NOT_AUTHORIZED, bus, turn);
    }

    fn answer_unpublished(
        &mut self,
        publish: &Publish<'_>,
        reason: Reason,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        if publish.id > 0 {
            let kind = if publish.qos == Qos::AtLeastOnce { AckKind::PubAck } else { AckKind::PubRec };
            self.push(Step::Ack(kind, publish.id, reason), bus, turn);
        }
    }

    #[inline]
    fn look_up(&mut self, subject: &str, bus: &mut Bus, turn: &mut Turn<'_>) -> SubjectId {
        let subjects = &mut bus.accounts.namespace(self.sender.account).subjects;
        if !subjects.is(self.last_subject, subject.as_bytes()) {
            turn.charge(steps_of_text(subject.len()));
            self.last_subject =
                subjects.resolve_relaxed(subject.as_bytes()).expect("a topic maps to a subject");
        }
        self.last_subject
    }

    /// Delivers a message that has passed the pipeline, to the registry if that serves it.
    pub(super) fn publish_accepted(&mut self, message: &Accepted, bus: &mut Bus, turn: &mut Turn<'_>) {
        let (subject, text) = (self.look_up(message.subject(), bus, turn), message.subject().as_bytes());
        let reply = message.reply.as_deref().map(str::as_bytes);
        // No later close would end the agent of a closed connection.
        let is_late = self.phase == Phase::Closed && Operation::of(text) == Some(Operation::Register);
        let service = if is_late { None } else { self.sender.service_for(text, reply, bus, turn) };
        let is_plain = message.header_bytes == 0 && reply.is_none();
        let handling = service.unwrap_or(if is_plain { Handling::Plain } else { Handling::Headers });
        self.publish_live((subject, handling), reply, (message.whole(), message.header_bytes), bus, turn);
    }

    /// Delivers a message to the current subscribers of all dialects.
    #[inline]
    fn publish_live(
        &self,
        (subject, handling): (SubjectId, Handling),
        reply: Option<&[u8]>,
        (whole, header_bytes): (&[u8], usize),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        if bus.draining {
            return turn.counters.add(Counter::DropsDraining, 1);
        }
        let publication = &Publication {
            reply,
            foreign: bus.sinks.delivery.is_foreign(reply),
            header_bytes: header_bytes as u32,
            payload: Payload::Copied(whole),
            ..self.sender.publication(subject, bus)
        };
        // A refusal means that the user has lost the right to the trace destination while the message waited.
        if self.sender.deliver(publication, handling, true, bus, turn).is_err() {
            turn.counters.add(Counter::PermissionViolations, 1);
        }
    }

    /// Handles leading messages whose bodies start with `head`, like the previous one. Returns the bytes
    /// consumed.
    pub(super) fn run(&mut self, head: &[u8], input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let subjects = &mut bus.accounts.namespace(self.sender.account).subjects;
        // Publishing the previous message may have evicted its subject.
        if !subjects.is(self.last_subject, bus.mqtt.subject.as_bytes())
            || bus.draining
            || !turn.has_budget()
            || !self.sender.may_publish(self.last_subject, bus, turn)
            || !bus.may_take_run(self.sender.account, self.last_subject)
        {
            return 0;
        }
        let payload_bytes_max = self.payload_bytes_max(bus).min(bus.limits().shared_payload_bytes_min - 1);
        let input_bytes_max = bus.run_bytes_max();
        let common = self.sender.publication(self.last_subject, bus);
        self.sender.publish_run(&common, (Form::Payloads, input), bus, turn, |spans| {
            scan_run(input, head, payload_bytes_max, input_bytes_max, spans);
        })
    }
}

/// Links and NATS clients carry subjects in lines of limited length.
#[inline]
pub(super) fn too_long(bytes: usize, bus: &Bus) -> Result<(), Violation> {
    Violation::new(Reason::INVALID_TOPIC, "the topic exceeds control_line_bytes_max")
        .when(bytes > bus.limits().control_line_bytes_max)
}
