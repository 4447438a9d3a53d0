//! Native publishes: single frames, runs and batches. A run is checked and matched once.

use super::NativeClient;
use crate::ack_groups::ack_format::task_of;
use crate::base::reserved;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::runs::SINGLES_AFTER_MISS;
use crate::clients::admission::{Handling, Publisher, Received, Refusal, Rule, Verdict};
use crate::clients::runs::may_be_intercepted;
use crate::clients::sender::Sender;
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};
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

/// A refusal in the terms of the native protocol.
type Fault = (RefusalCode, &'static str);

const RESERVED_REPLY: Fault = (RefusalCode::InvalidSubject, "the reply subject is reserved");

impl Publisher for NativeClient {
    #[inline(always)]
    fn sender(&mut self) -> &mut Sender {
        &mut self.sender
    }

    #[inline(always)]
    fn interned(&self, number: u32) -> Option<SubjectId> {
        self.subject(number)
    }

    #[inline(always)]
    fn is_oversized(&self, publish: &Publish<'_>) -> bool {
        publish.payload.len() > self.advertised.payload_bytes_max as usize
    }

    #[inline(never)]
    fn may_be_mapped(&mut self, subject: SubjectRef<'_>, bus: &mut Bus, _: &mut Turn<'_>) -> bool {
        let namespace = bus.accounts.namespace(self.sender.account);
        let text = match subject {
            SubjectRef::Literal(text) => Some(text),
            SubjectRef::Interned(number) => {
                self.subject(number).map(|id| namespace.subjects.text(id).as_bytes())
            }
        };
        text.is_some_and(|text| namespace.router.rules().mapped.may_match(text))
    }

    #[inline(always)]
    fn resolve(
        &mut self,
        (publish, backing): Received<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<SubjectId> {
        match self.validate(publish, publish.payload.len(), bus, turn) {
            Ok(subject) => return Some(subject),
            Err((RefusalCode::InvalidSubject, _)) if self.answer_job(publish, backing, bus, turn) => {}
            Err(fault) => self.refuse_publish(publish, (FrameType::Publish, 1), fault, bus, turn),
        }
        None
    }

    #[inline(always)]
    fn answer(
        &mut self,
        verdict: Verdict,
        (publish, backing): Received<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let message = match verdict {
            Verdict::Admitted(subject, handling) => {
                let publication = &self.publication(subject, publish, backing, bus);
                match self.sender.deliver(publication, handling, true, bus, turn) {
                    Ok(false) if publish.reply.is_some() && !self.sender.is_served(publish, bus) => {}
                    Ok(_) => return,
                    Err(refusal) => return self.reject(refusal, publish, bus, turn),
                }
                turn.counters.add(Counter::NoResponders, 1);
                "the request's subject has no subscribers"
            }
            Verdict::Dropped if publish.reply.is_some() => "a subject mapping dropped the request",
            Verdict::Dropped | Verdict::Acknowledged | Verdict::Settled => return,
        };
        self.refuse_publish(
            publish,
            (FrameType::Publish, 1),
            (RefusalCode::NoResponders, message),
            bus,
            turn,
        );
    }

    #[cold]
    #[inline(never)]
    fn reject(&mut self, refusal: Refusal, publish: &Publish<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let fault = self.fault_of(&refusal, bus, turn);
        self.refuse_publish(publish, (FrameType::Publish, 1), fault, bus, turn);
    }
}

impl NativeClient {
    /// Words a refusal, and counts it if it is a violation of permissions.
    fn fault_of(&mut self, refusal: &Refusal, bus: &mut Bus, turn: &mut Turn<'_>) -> Fault {
        let message = match refusal.rule {
            Rule::ReservedSubject => {
                return (RefusalCode::InvalidSubject, "the subject is reserved for the server");
            }
            Rule::ReservedReply => return RESERVED_REPLY,
            Rule::Permission => "this user may not publish to this subject",
            Rule::ResultSubject => "the result subject is not valid, or this user may not publish to it",
            Rule::Parent => "this user may not work on the parent's capability, or not wait for the child",
            Rule::JobReply => "this user may not publish to the job's reply subject",
            Rule::TraceDestination => "this user may not publish to the trace destination",
        };
        self.sender.deny_publish("Subject", &refusal.subject, bus, turn);
        (RefusalCode::NotPermitted, message)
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
        Publication {
            flags: publish.flags.without_layout_bits(),
            timestamp_nanos: publish.timestamp_nanos,
            correlation_id: publish.correlation_id,
            // It was validated on arrival, so it is not foreign.
            reply: publish.reply,
            header_bytes: publish.header_bytes,
            payload: Payload::Copied(publish.payload),
            backing,
            ..self.sender.publication(subject, bus)
        }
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
            if let Err(refusal) = self.sender.submit_result(job, response, bus, turn) {
                self.reject(refusal, publish, bus, turn);
            }
            return true;
        }
        let Some(subject) = self.resolve((response, backing), bus, turn) else { return true };
        match self.sender.admit_subject(subject, response, bus, turn) {
            Ok(()) => {
                self.answer(Verdict::Admitted(subject, Handling::Headers), (response, backing), bus, turn);
                bus.sinks.acknowledge(self.sender.ack_sender(), job, b"", None, turn);
            }
            Err(refusal) => self.reject(refusal, publish, bus, turn),
        }
        true
    }

    /// Checks the size and the syntax of a publish, and returns its subject.
    #[inline(always)]
    fn validate(
        &mut self,
        publish: &Publish<'_>,
        payload_bytes: usize,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<SubjectId, Fault> {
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
            // Such a reply may mark a job as answered, which must be known before any permission is used up.
            if reserved::refuses_reply(reply) {
                return Err(RESERVED_REPLY);
            }
        }
        match publish.subject {
            SubjectRef::Interned(number) => self
                .subject(number)
                .ok_or((RefusalCode::UnknownInternedSubject, "this subject id was not defined by INTERN")),
            SubjectRef::Literal(text) => {
                let subject = Subject::new(text)
                    .map_err(|_| (RefusalCode::InvalidSubject, "the subject is not valid"))?;
                turn.charge(steps_of_text(text.len()));
                Ok(bus.accounts.namespace(self.sender.account).subjects.resolve(subject))
            }
        }
    }

    /// Validates a batch whose largest message has so many bytes. Response permissions do not cover batches.
    #[inline(always)]
    fn admit_batch(
        &mut self,
        about: &Publish<'_>,
        payload_bytes: usize,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<SubjectId, Fault> {
        let subject = self.validate(about, payload_bytes, bus, turn)?;
        if self.sender.may_publish(subject, bus, turn) {
            return Ok(subject);
        }
        let refusal = Refusal { rule: Rule::Permission, subject: self.text_of(about.subject, bus).into() };
        Err(self.fault_of(&refusal, bus, turn))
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
        if !bus.accounts.mappings.is_empty() && self.may_be_mapped(subject, bus, turn) {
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
        let about = about(batch);
        let done = usize::from(std::mem::take(&mut self.batch_done));
        let messages = u64::from(batch.messages.count()) - done as u64;
        let payload_bytes = || batch.messages.payloads().skip(done).map(<[u8]>::len).sum();
        if let SubjectRef::Literal(text) = batch.subject
            && reserved::refuses_interning(text)
        {
            self.sender.count(messages, payload_bytes(), turn);
            let message = "batches cannot be published to a reserved subject";
            let refusal = (RefusalCode::InvalidSubject, message);
            return self.refuse_publish(&about, (FrameType::PublishBatch, messages), refusal, bus, turn);
        }
        if !bus.accounts.mappings.is_empty() && self.may_be_mapped(batch.subject, bus, turn) {
            return self.publish_each((batch, done), &about, None, bus, turn);
        }
        let largest = batch.messages.largest_bytes();
        let subject = match self.admit_batch(&about, largest, bus, turn) {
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
                self.publish((&Publish { payload, ..*about }, None), bus, turn);
                continue;
            };
            // Other lookups may have reused the subject's id.
            let Ok(subject) = self.admit_batch(about, payload.len(), bus, turn) else {
                return;
            };
            self.sender.count(1, payload.len(), turn);
            turn.charge(steps_of(0));
            let publication = &Publication { subject, payload: Payload::Copied(payload), ..*common };
            // Only headers can be refused there, and a batch has none.
            _ = self.sender.deliver(publication, Handling::Plain, true, bus, turn);
        }
    }
}

/// What the messages of a batch have in common.
#[inline]
pub(super) fn about<'a>(batch: &PublishBatch<'a>) -> Publish<'a> {
    let PublishBatch { flags, timestamp_nanos, correlation_id, subject, .. } = *batch;
    Publish { flags, timestamp_nanos, correlation_id, subject, reply: None, header_bytes: 0, payload: b"" }
}

/// Out of line so that the loop has all registers.
#[inline(never)]
fn refill<T>(list: &mut Vec<T>, items: impl Iterator<Item = T>) {
    list.clear();
    list.extend(items);
}
