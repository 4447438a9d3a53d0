//! `PUB` and `HPUB`: validation, no-responders replies, and runs, which are checked and matched once.

use super::NatsClient;
use crate::base::ids::PublisherId;
use crate::base::reserved;
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::bus::mappings::Mappable;
use crate::clients::runs::may_be_intercepted;
use crate::clients::sender::Stage;
use crate::delivery::run::Form;
use crate::event::turn::Turn;
use crate::message::{HeaderOptions, Payload, Publication, SanitizedMessage, is_trace_only};
use crate::metrics::Counter;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::encode::{self, MessageLine};
use ringbolt_protocol::nats::{ParseLimits, fast_header_publish, fast_publish, scan_run};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::{headers, swar};

/// `PUB` and a space.
const PUBLISH_BYTES: usize = 4;

impl NatsClient {
    #[inline]
    pub(super) fn publish(
        &mut self,
        publish: &Publish<'_>,
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        let SubjectRef::Literal(text) = publish.subject else { return };
        let reads_headers = !bus.only_relays_headers(self.sender.account, publish);
        if !bus.accounts.mappings.is_empty()
            && (reads_headers || self.may_be_mapped(text, bus, turn))
            && self.publish_mapped(publish, backing, bus, turn)
        {
            return;
        }
        self.sender.count(1, publish.payload.len(), turn);
        if reads_headers && let Some(subject) = self.sender.denied_result(publish, turn) {
            return self.refuse_publish_to(subject, bus, turn);
        }
        if text.first() == Some(&b'$') && self.intercept(text, publish, bus, turn) {
            return;
        }
        let subject = self.look_up(text, bus, turn);
        let allowed = match subject {
            Some(subject) => self.sender.may_publish(subject, bus, turn),
            None => self.sender.may_publish_to(text, turn),
        } || self.sender.may_respond(text, bus, turn)
            || self.sender.may_prepare_queue(text, publish);
        if self.options.pedantic && !Subject::relaxed(text).is_ok_and(is_literal) {
            self.error("Invalid Publish Subject", bus, turn);
        }
        if !allowed {
            if let Some(subject) = subject {
                self.sender.trace_denial(subject, publish, bus, turn);
            }
            return self.refuse_publish_to(text, bus, turn);
        }
        if reserved::is_special(text) && !self.sender.publish_special(text, publish, bus, turn) {
            return self.refuse_publish_to(text, bus, turn);
        }
        if let Some(reply) = publish.reply.filter(|reply| reserved::refuses_reply(reply)) {
            return self.refuse_reply_to(reply, bus, turn);
        }
        self.answer_ok(bus, turn);
        if bus.draining {
            return turn.counters.add(Counter::DropsDraining, 1);
        }
        // A subject with an empty token matches nothing, not even `>`.
        let taken = match subject {
            Some(subject) => self.publish_to(subject, (publish, reads_headers), backing, bus, turn),
            None => false,
        };
        if !taken && publish.reply.is_some() {
            self.no_responders(publish, bus, turn);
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
        let SubjectRef::Literal(text) = publish.subject else { return false };
        bus.with_mapping(self.sender.account, Mappable::new(text, publish), turn, |mapped, bus, turn| {
            if let Some(mapped) = mapped {
                let backing = backing.filter(|_| mapped.has_payload(publish.payload));
                self.publish(&mapped.of(publish), backing, bus, turn);
            } else {
                self.sender.count(1, publish.payload.len(), turn);
                self.answer_ok(bus, turn);
                if publish.reply.is_some() {
                    self.no_responders(publish, bus, turn);
                }
            }
        })
    }

    #[inline(never)]
    fn may_be_mapped(&mut self, text: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        // Such a subject becomes the last one only once it has passed.
        if may_be_intercepted(text) {
            return bus.accounts.is_mapped(self.sender.account, text);
        }
        let Some(subject) = self.look_up(text, bus, turn) else { return false };
        let (_, _, match_set) = bus.accounts.namespace(self.sender.account).match_set(subject);
        turn.charge(match_set.walk_steps());
        self.repeats_subject = !match_set.is_mapped;
        match_set.is_mapped
    }

    /// Whether a publish to this subject will be refused.
    pub(super) fn is_denied(&mut self, text: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let is_permitted = self.sender.principal.rights.is_none()
            || !may_be_intercepted(text)
                && self
                    .look_up(text, bus, turn)
                    .is_some_and(|subject| self.sender.may_publish(subject, bus, turn));
        !is_permitted
            && self.sender.is_denied(text, turn)
            && !bus.accounts.is_mapped(self.sender.account, text)
    }

    /// Resolves a subject, if it is valid in NATS.
    #[inline(always)]
    fn look_up(&mut self, text: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> Option<SubjectId> {
        if self.repeats_subject && self.is_last(text, bus) {
            return Some(self.last_subject);
        }
        turn.charge(steps_of_text(text.len()));
        let found = bus.accounts.namespace(self.sender.account).subjects.resolve_relaxed(text);
        self.repeats_subject = found == Some(self.last_subject);
        self.last_subject = found.unwrap_or(SubjectId::NONE);
        found
    }

    /// Whether this is the client's last subject and its cached id is still valid.
    #[inline(always)]
    fn is_last(&self, text: &[u8], bus: &mut Bus) -> bool {
        bus.accounts.namespace(self.sender.account).subjects.is(self.last_subject, text)
    }

    /// Handles the acknowledgements of ack groups, denied children of tasks, and requests for the registry or
    /// for the streams of other servers.
    #[cold]
    fn intercept(
        &mut self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if self.sender.denies_child(subject, &publish.payload[..publish.header_bytes as usize], turn) {
            self.refuse_publish_to(subject, bus, turn);
            return true;
        }
        if is_trace_only(publish) {
            return false;
        }
        if let Some(outcome) = self.sender.acknowledge(subject, publish, bus, turn) {
            match outcome {
                Ok(()) => self.answer_ok(bus, turn),
                Err(reply) => self.refuse_publish_to(reply.as_bytes(), bus, turn),
            }
            return true;
        }
        subject.starts_with(b"$R") && self.ask_registry(subject, publish, bus, turn)
            || bus.sinks.links.is_enabled && self.ask_other_servers(subject, publish, bus, turn)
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
        let Some(subject) = self.sender.registry_subject(text, publish, bus, turn) else { return false };
        self.answer_ok(bus, turn);
        // Further requests must not be taken for a run.
        self.last_subject = SubjectId::NONE;
        let sanitized = SanitizedMessage::new(publish.payload, publish.header_bytes);
        let options = sanitized.header_options(bus.identity.unix_epoch_nanos);
        let publication = Publication {
            flags: options.flags,
            correlation_id: options.correlation_id,
            reply: publish.reply,
            foreign: bus.sinks.delivery.is_foreign(publish.reply),
            ..sanitized.of(&self.publication(subject, bus), &options)
        };
        self.sender.ask_registry(&publication, bus, turn);
        true
    }

    #[cold]
    #[inline(never)]
    fn ask_other_servers(
        &mut self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Some(hop) = bus.jetstream_detour(self.sender.account, subject, publish.reply) else {
            return false;
        };
        if bus.draining
            || !self.sender.may_publish_to(subject, turn)
            || publish.reply.is_some_and(reserved::refuses_reply)
        {
            return false;
        }
        self.answer_ok(bus, turn);
        self.last_subject = SubjectId::NONE;
        let sanitized = SanitizedMessage::new(publish.payload, publish.header_bytes);
        let options =
            HeaderOptions { requester: self.sender.requester(publish.reply, turn), ..HeaderOptions::PLAIN };
        let publication = sanitized.of(&self.publication(SubjectId::NONE, bus), &options);
        if !bus.take_detour(hop, &publication, turn) && publish.reply.is_some() {
            self.no_responders(publish, bus, turn);
        }
        true
    }

    #[inline]
    fn publish_to(
        &mut self,
        subject: SubjectId,
        (publish, reads_headers): (&Publish<'_>, bool),
        backing: Option<&Bytes>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let publication = Publication {
            reply: publish.reply,
            foreign: bus.sinks.delivery.is_foreign(publish.reply),
            header_bytes: publish.header_bytes,
            payload: Payload::Copied(publish.payload),
            backing,
            ..self.publication(subject, bus)
        };
        let may_need_origin = self.sender.may_need_origin(publish, subject, self.options.echo, bus);
        if !reads_headers && !may_need_origin {
            bus.publish(&publication, turn)
        } else {
            publish_with_headers(self, &publication, (publish.payload, may_need_origin), bus, turn)
        }
    }

    /// The fields that all of the client's publishes to a subject share.
    #[inline]
    fn publication(&self, subject: SubjectId, bus: &Bus) -> Publication<'static> {
        debug_assert_eq!(self.sender.stage, Stage::Ready, "the client is authenticated");
        Publication {
            publisher: PublisherId { shard: bus.sinks.own, connection: self.sender.id },
            account: self.sender.account,
            subject,
            ..Publication::EMPTY
        }
    }

    /// Sends a 503 status if the client enabled no-responders and subscribes to the reply subject.
    #[cold]
    fn no_responders(&mut self, publish: &Publish<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.sender.is_served(publish, bus) {
            return;
        }
        turn.counters.add(Counter::NoResponders, 1);
        // Exclude subscriptions that have just had their last delivery.
        bus.remove_expired(turn);
        let (Some(reply), true) = (publish.reply, self.options.no_responders) else { return };
        let (Ok(subject), SubjectRef::Literal(asked)) = (Subject::relaxed(reply), publish.subject) else {
            return;
        };
        let namespace = bus.accounts.namespace(self.sender.account);
        let reply_id = namespace.subjects.resolve(subject);
        let (_, _, match_set) = namespace.match_set(reply_id);
        let Some(own) = match_set.plain.iter().find(|target| target.slot == self.sender.id.slot) else {
            return;
        };
        let mut block = b"NATS/1.0 503\r\n".to_vec();
        headers::put("Nats-Subject", asked, &mut block);
        block.extend_from_slice(encode::CRLF);
        let line = MessageLine {
            subject: reply,
            sid: bus.sinks.delivery.subscriptions.at(own.subscription).sid(),
            reply: None,
            header_bytes: block.len(),
            payload_bytes: block.len(),
        };
        let mut answer = Vec::new();
        encode::message_line(&mut answer, &line);
        answer.extend_from_slice(&block);
        answer.extend_from_slice(encode::CRLF);
        bus.sinks.delivery.send_reply(self.sender.id, &answer, turn);
    }

    /// Handles a run at the start of `input`, whose first message has so many bytes. `previous` is the
    /// subject that was just published singly, if any. Returns the bytes consumed, or 0 if there is no run.
    #[inline(always)]
    pub(super) fn run(
        &mut self,
        (first, bytes): (&Publish<'_>, usize),
        previous: &[u8],
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        if !self.repeats_subject && self.sender.singles_left > 0 {
            self.sender.singles_left -= 1;
            return 0;
        }
        let head = &input[..PUBLISH_BYTES + first.subject.literal_bytes() + 1];
        let Some(next) = input[bytes..].get(..head.len()) else { return 0 };
        if first.reply.is_none() && input[0] == b'P' && swar::same(next, head) {
            self.uniform_run(head, previous, input, bus, turn).unwrap_or(0)
        } else if self.sender.may_mix() {
            self.mixed_run(input, bus, turn)
        } else {
            0
        }
    }

    /// Verbose and pedantic clients need a reply per message.
    fn may_run(&self, bus: &Bus) -> bool {
        !(self.options.verbose || self.options.pedantic || bus.draining)
    }

    #[inline(never)]
    fn uniform_run(
        &mut self,
        head: &[u8],
        previous: &[u8],
        input: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<usize> {
        let text = &head[PUBLISH_BYTES..head.len() - 1];
        // Only a single message shows whether the server intercepts such a subject, and pays for the fresh
        // memory of large outboxes.
        let is_plain = !may_be_intercepted(text) && !bus.sinks.delivery.pool.is_compact()
            || self.is_last(text, bus) && text == previous && !reserved::is_special(text);
        if !is_plain || !self.may_run(bus) {
            return None;
        }
        let subject = self.look_up(text, bus, turn)?;
        self.repeats_subject = true;
        if !self.sender.may_publish(subject, bus, turn) || !bus.may_take_run(self.sender.account, subject) {
            return None;
        }
        let payload_bytes_max = bus.limits().shared_payload_bytes_min.saturating_sub(1);
        let input_bytes_max = bus.run_bytes_max();
        let common = self.publication(subject, bus);
        Some(self.sender.publish_run(&common, (Form::Nats, input), bus, turn, |spans| {
            scan_run(input, head, &self.limits, payload_bytes_max, input_bytes_max, spans);
        }))
    }

    #[inline(never)]
    fn mixed_run(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        if !self.may_run(bus) {
            return 0;
        }
        let payload_bytes_max =
            bus.limits().shared_payload_bytes_min.saturating_sub(1).min(self.limits.payload_bytes_max);
        let limits = ParseLimits { payload_bytes_max, ..self.limits };
        let common = self.publication(SubjectId::NONE, bus);
        self.sender.publish_mixed(common, (Form::MixedNats, input), bus, turn, |rest| {
            usual_publish(rest, &limits).filter(|(publish, bytes)| *bytes == shortest_bytes(publish))
        })
    }
}

/// Parses a `PUB` or `HPUB` as client libraries write it.
#[inline(always)]
pub(super) fn usual_publish<'i>(input: &'i [u8], limits: &ParseLimits) -> Option<(Publish<'i>, usize)> {
    if input.starts_with(b"P") { fast_publish(input, limits) } else { fast_header_publish(input, limits) }
}

/// The length of a publish without leading zeros or empty headers, which a run would copy into deliveries.
#[inline(always)]
fn shortest_bytes(publish: &Publish<'_>) -> usize {
    let digits = |size: usize| match size {
        0..10 => 1,
        10..100 => 2,
        100..1000 => 3,
        _ => size.ilog10() as usize + 1,
    };
    let subjects = publish.subject.literal_bytes() + publish.reply.map_or(0, |reply| reply.len() + 1);
    let headers =
        if publish.header_bytes > 0 { "H ".len() + digits(publish.header_bytes as usize) } else { 0 };
    "PUB  \r\n\r\n".len() + subjects + headers + digits(publish.payload.len()) + publish.payload.len()
}

/// Removes server-owned headers and publishes the message. Flags and correlation id come from the headers.
#[cold]
fn publish_with_headers(
    client: &mut NatsClient,
    publication: &Publication<'_>,
    (payload, may_need_origin): (&[u8], bool),
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) -> bool {
    let sanitized = SanitizedMessage::new(payload, publication.header_bytes);
    let header_options = sanitized.header_options(bus.identity.unix_epoch_nanos);
    let (flags, correlation_id) = (header_options.flags, header_options.correlation_id);
    let publication = Publication { flags, correlation_id, ..sanitized.of(publication, &header_options) };
    let marked = client.sender.with_task_mark(&publication, bus, turn);
    let publication = marked.as_ref().map_or(publication, |copy| copy.of(&publication));
    let with_origin = || client.sender.with_origin(&publication, client.options.echo, bus, turn);
    let copy = may_need_origin.then(with_origin).flatten();
    let publication = copy.as_ref().map_or(publication, |copy| copy.of(&publication));
    if !bus.observes(&publication) && !header_options.is_for_mqtt_store {
        return bus.publish(&publication, turn);
    }
    if let Some(destination) = client.sender.denied_trace(&publication, turn) {
        client.refuse_publish_to(destination, bus, turn);
        return true;
    }
    if header_options.is_for_mqtt_store && !header_options.is_trace {
        client.sender.store_for_mqtt(&publication, bus, turn);
        return true;
    }
    bus.publish_observed(&publication, None, turn)
}

/// Whether no token is a wildcard.
fn is_literal(subject: Subject<'_>) -> bool {
    subject.tokens().all(|token| token != "*" && token != ">")
}
