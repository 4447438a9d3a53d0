//! Native publishes: single frames, runs and batches. A run is checked and matched once.

use super::NativeClient;
use crate::ack_groups::ack_format::task_of;
use crate::base::ids::PublisherId;
use crate::base::reserved;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::mappings::Mappable;
use crate::bus::runs::SINGLES_AFTER_MISS;
use crate::clients::runs::may_be_intercepted;
use crate::clients::sender::Stage;
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Payload, Publication, SanitizedMessage, is_trace_only};
use crate::metrics::Counter;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::ack::ANSWERED;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::limits::HEADER_BYTES;
use ringbolt_protocol::native::batch::PublishBatch;
use ringbolt_protocol::native::control::RefusalCode;
use ringbolt_protocol::native::decode::{Decoded, Frame, decode_frame};
use ringbolt_protocol::native::header::FrameType;
use ringbolt_protocol::native::{notices, scan_run};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::swar;

const REPLY_DENIED: &str = "this user may not publish to the job's reply subject";

impl NativeClient {
    #[inline(always)]
    pub(super) fn publish(
        &mut self,
        publish: &Publish<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let reads_headers = !bus.only_relays_headers(self.sender.account, publish);
        if !bus.accounts.mappings.is_empty()
            && (reads_headers || self.may_be_mapped(publish.subject, bus))
            && self.publish_mapped(publish, backing, bus, turn)
        {
            return;
        }
        self.sender.count(1, publish.payload.len(), turn);
        if reads_headers && let Some(subject) = self.sender.denied_result(publish, turn) {
            let message = "the result subject is not valid, or this user may not publish to it";
            return self.refuse_subject(subject, message, publish, bus, turn);
        }
        if let SubjectRef::Literal(text @ [b'$', ..]) = publish.subject
            && self.intercept(text, publish, bus, turn)
        {
            return;
        }
        let subject = match self.validate(publish, (FrameType::Publish, publish.payload.len()), bus, turn) {
            Ok(subject) => subject,
            Err((RefusalCode::InvalidSubject, _)) if self.answer_job(publish, backing, bus, turn) => return,
            Err(refusal) => return self.refuse_publish(publish, (FrameType::Publish, 1), refusal, bus, turn),
        };
        let publication = self.publication(subject, publish, backing, bus);
        let taken = if !reads_headers && !self.sender.may_need_origin(publish, subject, true, bus) {
            bus.publish(&publication, turn)
        } else {
            publish_with_headers(self, &publication, publish, bus, turn)
        };
        if !taken && publish.reply.is_some() && !self.sender.is_served(publish, bus) {
            turn.counters.add(Counter::NoResponders, 1);
            let refusal = (RefusalCode::NoResponders, "the request's subject has no subscribers");
            self.refuse_publish(publish, (FrameType::Publish, 1), refusal, bus, turn);
        }
    }

    /// Handles a message if one of the account's mappings matches it. Permissions apply to the new subject.
    #[cold]
    #[inline(never)]
    fn publish_mapped(
        &mut self,
        publish: &Publish<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some(text) = self.mappable_subject(publish.subject, bus) else { return false };
        bus.with_mapping(
            self.sender.account,
            Mappable::new(text.as_bytes(), publish),
            turn,
            |mapped, bus, turn| match mapped {
                Some(mapped) => {
                    let backing = backing.filter(|_| mapped.has_payload(publish.payload));
                    self.publish(&mapped.of(publish), backing, bus, turn);
                }
                None => {
                    self.sender.count(1, publish.payload.len(), turn);
                    if publish.reply.is_some() {
                        let refusal = (RefusalCode::NoResponders, "a subject mapping dropped the request");
                        self.refuse_publish(publish, (FrameType::Publish, 1), refusal, bus, turn);
                    }
                }
            },
        )
    }

    #[inline(never)]
    fn may_be_mapped(&self, subject: SubjectRef<'_>, bus: &mut Bus) -> bool {
        match subject {
            SubjectRef::Literal(text) => bus.accounts.is_mapped(self.sender.account, text),
            SubjectRef::Interned(number) => self.subject(number).is_some_and(|id| {
                let namespace = bus.accounts.namespace(self.sender.account);
                namespace.router.rules().mapped.may_match(namespace.subjects.text(id).as_bytes())
            }),
        }
    }

    /// The text of a subject, if the account has mappings.
    fn mappable_subject(&self, subject: SubjectRef<'_>, bus: &mut Bus) -> Option<String> {
        let account = self.sender.account;
        bus.accounts.mappings.of(account)?;
        let text = match subject {
            SubjectRef::Literal(text) => Subject::new(text).ok()?.as_str(),
            SubjectRef::Interned(number) => {
                bus.accounts.namespace(account).subjects.text(self.subject(number)?)
            }
        };
        Some(text.to_owned())
    }

    /// The text of a subject that a mapping matches.
    #[cold]
    #[inline(never)]
    fn mapped_source(&self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Option<String> {
        let text = self.mappable_subject(subject, bus)?;
        let table = bus.accounts.mappings.of(self.sender.account)?;
        turn.charge(table.steps(&text));
        table.find(&text).and(Some(text))
    }

    #[inline]
    pub(super) fn is_mapped(&self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        !bus.accounts.mappings.is_empty()
            && self.may_be_mapped(subject, bus)
            && self.mapped_source(subject, bus, turn).is_some()
    }

    /// The publication for a frame, before its headers are parsed.
    #[inline]
    pub(super) fn publication<'a>(
        &self,
        subject: SubjectId,
        publish: &Publish<'a>,
        backing: Option<&'a Bytes>,
        bus: &Bus,
    ) -> Publication<'a> {
        debug_assert_eq!(self.sender.stage, Stage::Ready, "the client is authenticated");
        Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: self.sender.id },
            account: self.sender.account,
            flags: publish.flags.without_layout_bits(),
            timestamp_nanos: publish.timestamp_nanos,
            correlation_id: publish.correlation_id,
            subject,
            reply: publish.reply,
            // The reply subject was validated on arrival.
            foreign: false,
            header_options: &HeaderOptions::PLAIN,
            header_bytes: publish.header_bytes,
            deliveries: 0,
            payload: Payload::Copied(publish.payload),
            backing,
        }
    }

    /// Handles the acknowledgements of ack groups, and requests for the registry.
    #[cold]
    fn intercept(
        &mut self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if is_trace_only(publish) {
            return false;
        }
        // The checks that follow refuse an oversized result.
        let fits = publish.payload.len() <= self.advertised.payload_bytes_max as usize;
        if fits && let Some(outcome) = self.sender.acknowledge(subject, publish, bus, turn) {
            if let Err(reply) = outcome {
                self.refuse_subject(reply.as_bytes(), REPLY_DENIED, publish, bus, turn);
            }
            return true;
        }
        subject.starts_with(b"$R") && self.ask_registry(subject, publish, bus, turn)
    }

    /// Handles a publish whose reply subject marks a job as answered: a response that also acknowledges the
    /// job, unless it is refused. It is published even if the job has ended.
    #[cold]
    #[inline(never)]
    fn answer_job(
        &mut self,
        publish: &Publish<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let job = publish.reply.and_then(|reply| task_of(reply.strip_suffix(ANSWERED.as_bytes())?));
        let (Some(job), SubjectRef::Literal(text)) = (job, publish.subject) else {
            return false;
        };
        let response = &Publish { reply: None, ..*publish };
        let is_permitted = self.sender.may_publish_to(text, turn)
            || bus.sinks.delivery.expects_response(self.sender.id, text, turn.now);
        // A long job outlasts its response permission, which still covers the result.
        if !is_permitted && bus.sinks.ack_groups.acknowledgeable(job, self.sender.ack_sender()).is_some() {
            if let Err(reply) = self.sender.submit_result(job, response, bus, turn) {
                self.refuse_subject(reply.as_bytes(), REPLY_DENIED, publish, bus, turn);
            }
            return true;
        }
        match self.validate(response, (FrameType::Publish, response.payload.len()), bus, turn) {
            Ok(subject) => {
                let publication = self.publication(subject, response, backing, bus);
                publish_with_headers(self, &publication, response, bus, turn);
                bus.sinks.acknowledge(self.sender.ack_sender(), job, b"", None, turn);
            }
            Err(refusal) => self.refuse_publish(publish, (FrameType::Publish, 1), refusal, bus, turn),
        }
        true
    }

    /// Refuses a publish because of a subject that it would lead to.
    #[cold]
    fn refuse_subject(
        &mut self,
        subject: &[u8],
        message: &str,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.sender.deny_publish("Subject", subject, bus, turn);
        self.refuse_publish(
            publish,
            (FrameType::Publish, 1),
            (RefusalCode::NotPermitted, message),
            bus,
            turn,
        );
    }

    #[cold]
    #[inline(never)]
    fn ask_registry(
        &mut self,
        text: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_valid = publish.payload.len() <= self.advertised.payload_bytes_max as usize
            && publish.reply.into_iter().chain([text]).all(|subject| Subject::new(subject).is_ok());
        let Some(subject) = self.sender.registry_subject(text, publish, bus, turn).filter(|_| is_valid)
        else {
            return false;
        };
        let sanitized = SanitizedMessage::new(publish.payload, publish.header_bytes);
        let options = sanitized.header_options(bus.identity.unix_epoch_nanos);
        let publication = sanitized.of(&self.publication(subject, publish, None, bus), &options);
        self.sender.ask_registry(&publication, bus, turn);
        true
    }

    /// Validates a publish and returns its subject.
    #[inline(always)]
    fn validate(
        &mut self,
        publish: &Publish<'_>,
        (kind, payload_bytes): (FrameType, usize),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<SubjectId, (RefusalCode, &'static str)> {
        if bus.draining {
            turn.counters.add(Counter::DropsDraining, 1);
            return Err((RefusalCode::ShuttingDown, "the server is shutting down"));
        }
        if payload_bytes > self.advertised.payload_bytes_max as usize {
            return Err((RefusalCode::PayloadTooLarge, "the payload exceeds payload_bytes_max"));
        }
        if let Some(reply) = publish.reply {
            if Subject::new(reply).is_err() {
                return Err((RefusalCode::InvalidSubject, "the reply subject is not valid"));
            }
            if reserved::refuses_reply(reply) {
                return Err((RefusalCode::InvalidSubject, "the reply subject is reserved"));
            }
        }
        let subject = match publish.subject {
            SubjectRef::Interned(number) => self
                .subject(number)
                .ok_or((RefusalCode::UnknownInternedSubject, "this subject id was not defined by INTERN"))?,
            SubjectRef::Literal(text) => {
                let subject = Subject::new(text)
                    .map_err(|_| (RefusalCode::InvalidSubject, "the subject is not valid"))?;
                turn.charge(steps_of_text(text.len()));
                let subject = bus.accounts.namespace(self.sender.account).subjects.resolve(subject);
                if reserved::is_special(text) {
                    return self.special(subject, text, publish, bus, turn);
                }
                subject
            }
        };
        if self.sender.may_publish(subject, bus, turn) {
            Ok(subject)
        } else {
            self.check_response(subject, (publish, kind), bus, turn)
        }
    }

    /// Validates a publish to a reserved subject.
    #[cold]
    #[inline(never)]
    fn special(
        &mut self,
        subject: SubjectId,
        text: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<SubjectId, (RefusalCode, &'static str)> {
        if !self.sender.may_publish(subject, bus, turn) {
            self.check_response(subject, (publish, FrameType::Publish), bus, turn)?;
        }
        let refusal = (RefusalCode::InvalidSubject, "the subject is reserved for the server");
        self.sender.publish_special(text, publish, bus, turn).then_some(subject).ok_or(refusal)
    }

    /// Validates a publish that only response permissions can allow. They do not cover batches.
    #[cold]
    #[inline(never)]
    fn check_response(
        &mut self,
        subject: SubjectId,
        (publish, kind): (&Publish<'_>, FrameType),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<SubjectId, (RefusalCode, &'static str)> {
        let text = bus.accounts.namespace(self.sender.account).subjects.text(subject).to_owned();
        if kind == FrameType::Publish
            && (self.sender.may_respond(text.as_bytes(), bus, turn)
                || self.sender.may_prepare_queue(text.as_bytes(), publish))
        {
            return Ok(subject);
        }
        self.sender.trace_denial(subject, publish, bus, turn);
        self.sender.deny_publish("Subject", text.as_bytes(), bus, turn);
        Err((RefusalCode::NotPermitted, "this user may not publish to this subject"))
    }

    #[cold]
    fn refuse_publish(
        &mut self,
        publish: &Publish<'_>,
        (frame_type, messages): (FrameType, u64),
        refusal: (RefusalCode, &str),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        self.refuse(frame_type, (publish.correlation_id, self.position(messages)), refusal, bus, turn);
    }

    /// The `id` in the refusal of the latest messages, of which the sender has counted `counted`.
    pub(super) fn position(&self, counted: u64) -> u32 {
        let earlier = self.sender.messages_in - counted + u64::from(self.rate_dropped);
        if self.handshake.notices { notices::position(earlier) } else { 0 }
    }

    /// Handles a run that follows the already handled frame `first`. Returns the bytes consumed, or 0 if
    /// there is none.
    pub(super) fn run(
        &mut self,
        publish: &Publish<'_>,
        first: &[u8],
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        if !turn.has_budget() || bus.draining {
            return 0;
        }
        let name = HEADER_BYTES..first.len() - publish.payload.len();
        let is_uniform = publish.reply.is_none()
            && publish.header_bytes == 0
            && input.first_chunk::<4>() == first.first_chunk::<4>()
            && input.get(name.clone()).is_some_and(|next| swar::same(next, &first[name.clone()]));
        if !is_uniform {
            return if self.sender.may_mix() { self.mixed_run(publish, input, bus, turn) } else { 0 };
        }
        let Some(subject) = self.subject_of_run(publish.subject, bus, turn) else { return 0 };
        let body_bytes_max = (self.limits.body_bytes_max as usize).saturating_sub(name.len());
        let payload_bytes_max = self.run_payload_bytes_max(bus).min(body_bytes_max);
        let input_bytes_max = bus.run_bytes_max();
        let common = self.publication(subject, &Publish { payload: b"", ..*publish }, None, bus);
        self.sender.publish_run(&common, (Form::Native, input), bus, turn, |spans| {
            scan_run(input, first, name.len(), payload_bytes_max, input_bytes_max, spans);
        })
    }

    /// Handles leading frames that have the lane and compression of `first`, and any literal subjects or its
    /// interned one.
    #[inline(never)]
    fn mixed_run(&mut self, first: &Publish<'_>, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let number_of =
            |subject| if let SubjectRef::Interned(number) = subject { Some(number) } else { None };
        let number = number_of(first.subject);
        let Some(subject) = number.map_or(Some(SubjectId::NONE), |number| self.subject(number)) else {
            return 0;
        };
        let shared = Publish { reply: None, header_bytes: 0, payload: b"", ..*first };
        let common = self.publication(subject, &shared, None, bus);
        let payload_bytes_max = self.run_payload_bytes_max(bus);
        let mut is_unlike = false;
        let consumed = self.sender.publish_mixed(common, (Form::MixedNative, input), bus, turn, |rest| {
            let Ok(Decoded::Frame { frame: Frame::Publish(publish), consumed }) =
                decode_frame(rest, &self.limits)
            else {
                return None;
            };
            is_unlike =
                publish.flags.without_layout_bits() != common.flags || number_of(publish.subject) != number;
            (!is_unlike && publish.payload.len() <= payload_bytes_max).then_some((publish, consumed))
        });
        if consumed == 0 && is_unlike {
            self.sender.singles_left = SINGLES_AFTER_MISS as u16;
        }
        consumed
    }

    pub(super) fn run_payload_bytes_max(&self, bus: &Bus) -> usize {
        bus.limits()
            .shared_payload_bytes_min
            .saturating_sub(1)
            .min(self.advertised.payload_bytes_max as usize)
    }

    /// The id of a subject to which this client may publish a run.
    pub(super) fn subject_of_run(
        &mut self,
        subject: SubjectRef<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<SubjectId> {
        let account = self.sender.account;
        if !bus.accounts.mappings.is_empty() && self.may_be_mapped(subject, bus) {
            return None;
        }
        let id = match subject {
            SubjectRef::Interned(number) => self.subject(number)?,
            SubjectRef::Literal(text) if may_be_intercepted(text) => return None,
            // The match set refuses runs if the subject is valid only in NATS.
            SubjectRef::Literal(text) => bus.accounts.namespace(account).subjects.resolve_relaxed(text)?,
        };
        (self.sender.may_publish(id, bus, turn) && bus.may_take_run(account, id)).then_some(id)
    }

    /// Whether a publish to this subject will be refused.
    pub(super) fn is_denied(&self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        if self.is_mapped(subject, bus, turn) {
            return false;
        }
        let subjects = &bus.accounts.namespace(self.sender.account).subjects;
        match subject {
            SubjectRef::Literal(text) => self.sender.is_denied(text, turn),
            SubjectRef::Interned(number) => self
                .subject(number)
                .is_none_or(|id| self.sender.is_denied(subjects.text(id).as_bytes(), turn)),
        }
    }

    /// Handles a PUBLISH_BATCH. Kept out of line so that its loops have all registers. A batch that is not a
    /// run may be interrupted, and is then passed in again.
    #[inline(never)]
    pub(super) fn publish_batch(
        &mut self,
        batch: &PublishBatch<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let about = Publish {
            flags: batch.flags,
            timestamp_nanos: batch.timestamp_nanos,
            correlation_id: batch.correlation_id,
            subject: batch.subject,
            reply: None,
            header_bytes: 0,
            payload: b"",
        };
        let done = usize::from(std::mem::take(&mut self.batch_done));
        let messages = u64::from(batch.messages.count()) - done as u64;
        let payload_bytes = || batch.messages.payloads().skip(done).map(<[u8]>::len).sum();
        if let SubjectRef::Literal(text @ [b'$', ..]) = batch.subject
            && reserved::refuses_interning(text)
        {
            self.sender.count(messages, payload_bytes(), turn);
            let message = "batches cannot be published to a reserved subject";
            let refusal = (RefusalCode::InvalidSubject, message);
            return self.refuse_publish(&about, (FrameType::PublishBatch, messages), refusal, bus, turn);
        }
        if self.is_mapped(batch.subject, bus, turn) {
            return self.publish_each((batch, done), &about, None, bus, turn);
        }
        let largest = batch.messages.largest_bytes();
        let subject = match self.validate(&about, (FrameType::PublishBatch, largest), bus, turn) {
            Ok(subject) => subject,
            Err(refusal) => {
                self.sender.count(messages, payload_bytes(), turn);
                if bus.draining {
                    // The refusal has already counted one message.
                    turn.counters.add(Counter::DropsDraining, messages - 1);
                }
                return self.refuse_publish(&about, (FrameType::PublishBatch, messages), refusal, bus, turn);
            }
        };
        let common = self.publication(subject, &about, None, bus);
        let small = largest < bus.limits().shared_payload_bytes_min
            && batch.messages.bytes().len() + HEADER_BYTES <= bus.limits().outbox_segment_bytes;
        if small && done == 0 {
            let mut spans = std::mem::take(&mut bus.sinks.delivery.spans);
            refill(&mut spans, batch.messages.spans());
            debug_assert_eq!(spans.len() as u64, messages, "one span per message");
            let run = Run::new(Form::Batch(batch.messages), batch.messages.bytes(), &spans);
            let routed = bus.publish_run(&common, run, turn).messages() > 0;
            if routed {
                self.sender.count(messages, run.payload_bytes, turn);
            }
            bus.sinks.delivery.spans = spans;
            if routed {
                return;
            }
        }
        self.publish_each((batch, done), &about, Some(&Publication { backing, ..common }), bus, turn);
    }

    /// Publishes a batch from message `done` on, until the publisher is paused or has used a full budget in
    /// addition to the cost of parsing. Mapped messages have nothing in `common`.
    fn publish_each(
        &mut self,
        (batch, done): (&PublishBatch<'_>, usize),
        about: &Publish<'_>,
        common: Option<&Publication<'_>>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let until =
            turn.taken() + bus.sinks.delivery.turns.of_bulk(bus.limits().client_steps as usize) as i64;
        for (number, payload) in batch.messages.payloads().enumerate().skip(done) {
            if !turn.has_budget()
                && number > done
                && (turn.taken() >= until || bus.sinks.delivery.is_paused(self.sender.id))
            {
                self.batch_done = u16::try_from(number).expect("a batch has at most 1024 messages");
                return;
            }
            let Some(common) = common else {
                self.publish_mapped(&Publish { payload, ..*about }, None, bus, turn);
                continue;
            };
            // Other lookups may have reused the subject's id.
            let Ok(subject) = self.validate(about, (FrameType::PublishBatch, payload.len()), bus, turn)
            else {
                return;
            };
            self.sender.count(1, payload.len(), turn);
            turn.charge(steps_of(0));
            let payload = Payload::Copied(payload);
            bus.publish(&Publication { subject, payload, ..*common }, turn);
        }
    }
}

/// Removes server-owned headers and publishes the message.
#[cold]
fn publish_with_headers(
    client: &mut NativeClient,
    publication: &Publication<'_>,
    publish: &Publish<'_>,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> bool {
    let sanitized = SanitizedMessage::new(publish.payload, publication.header_bytes);
    let header_options = sanitized.header_options(bus.identity.unix_epoch_nanos);
    let publication = sanitized.of(publication, &header_options);
    if client.sender.principal.rights.is_some() {
        let subject = bus.accounts.namespace(publication.account).subjects.text(publication.subject);
        if client.sender.denies_child(subject.as_bytes(), publication.parts().0, turn) {
            let subject = subject.to_owned();
            let message = "this user may not work on the parent's capability, or not wait for the child";
            client.refuse_subject(subject.as_bytes(), message, publish, bus, turn);
            return true;
        }
    }
    let marked = client.sender.with_task_mark(&publication, bus, turn);
    let publication = marked.as_ref().map_or(publication, |copy| copy.of(&publication));
    let may_need_origin = client.sender.may_need_origin(publish, publication.subject, true, bus);
    let copy = may_need_origin.then(|| client.sender.with_origin(&publication, true, bus, turn)).flatten();
    let publication = copy.as_ref().map_or(publication, |copy| copy.of(&publication));
    if !bus.observes(&publication) && !header_options.is_for_mqtt_store {
        return bus.publish(&publication, turn);
    }
    if let Some(destination) = client.sender.denied_trace(&publication, turn) {
        let message = "this user may not publish to the trace destination";
        client.refuse_subject(destination, message, publish, bus, turn);
        return true;
    }
    if header_options.is_for_mqtt_store && !header_options.is_trace {
        client.sender.store_for_mqtt(&publication, bus, turn);
        return true;
    }
    bus.publish_observed(&publication, None, turn)
}

/// Out of line so that the loop has all registers.
#[inline(never)]
fn refill<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>) {
    list.clear();
    list.extend(items);
}
