//! The admission of a publish: the rules that decide whether a client's message enters the bus.
//!
//! A rule that is added here holds for every dialect. NATS and native clients implement [`Publisher`], whose
//! `publish` reaches a [`Verdict`], and only word that verdict. An MQTT message gets its headers after its
//! topic has passed, and may then wait for the store, so that dialect calls the same steps one by one. A leaf
//! node has rights of its own, and shares the rules for headers. Runs and blocks take only messages for which
//! admission would do nothing but check the permission.

use super::sender::{Sender, Stage};
use crate::accounts::imports::Hop;
use crate::auth::Protocol;
use crate::base::ids::PublisherId;
use crate::base::reserved;
use crate::bus::mappings::Mappable;
use crate::bus::{Bus, system_requests};
use crate::event::turn::Turn;
use crate::message::result_address::is_result_subject;
use crate::message::{HeaderOptions, Publication, SanitizedMessage, TRACE_DISABLED, is_trace_only};
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::headers::result_subjects;
use ringbolt_protocol::subject::Subject;
use std::borrow::Cow;

/// What becomes of a publish that no rule refuses.
pub enum Verdict {
    /// The dialect confirms the message, and then calls [`Sender::deliver`].
    Admitted(SubjectId, Handling),
    /// An ack group has taken it as an acknowledgement or a result.
    Acknowledged,
    /// A mapping has dropped it.
    Dropped,
    /// The dialect has dealt with it in [`Publisher::resolve`].
    Settled,
}

/// What an admitted message needs.
pub enum Handling {
    /// The server acts on none of its headers.
    Plain,
    Headers,
    Registry,
    /// The streams of other servers answer it.
    Detour(Box<Hop>),
}

/// A broken rule, and the subject that has broken it.
pub struct Refusal {
    pub rule: Rule,
    pub subject: Box<[u8]>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    Permission,
    ReservedSubject,
    ReservedReply,
    ResultSubject,
    /// The task may not become a child of the parent that it names.
    Parent,
    /// The result of a job may not go to the job's reply subject.
    JobReply,
    TraceDestination,
}

impl Rule {
    #[cold]
    pub fn refuse<T>(self, subject: &[u8]) -> Result<T, Refusal> {
        Err(Refusal { rule: self, subject: subject.into() })
    }
}

/// A publish, and the shareable buffer that contains it.
pub(super) type Received<'a> = (&'a Publish<'a>, Option<&'a Bytes>);

/// A client whose publishes are admitted whole, as they arrive.
pub(super) trait Publisher {
    fn sender(&mut self) -> &mut Sender;

    /// The subject to which the client has given this number.
    fn interned(&self, _number: u32) -> Option<SubjectId> {
        None
    }

    /// Whether the dialect's parser has passed a payload that `resolve` will refuse for its size.
    fn is_oversized(&self, _publish: &Publish<'_>) -> bool {
        false
    }

    fn may_be_mapped(&mut self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool;

    /// Checks the dialect's syntax and looks up the subject. `None` means that the message is dealt with.
    fn resolve(&mut self, received: Received<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> Option<SubjectId>;

    /// Words a verdict, and delivers an admitted message.
    fn answer(&mut self, verdict: Verdict, received: Received<'_>, bus: &mut Bus, turn: &mut Turn<'_>);

    /// Words a refusal.
    fn reject(&mut self, refusal: Refusal, publish: &Publish<'_>, bus: &mut Bus, turn: &mut Turn<'_>);

    #[inline(always)]
    fn publish(&mut self, received @ (publish, _): Received<'_>, bus: &mut Bus, turn: &mut Turn<'_>) {
        let reads_headers = !bus.only_relays_headers(self.sender().account, publish);
        if !bus.accounts.mappings.is_empty()
            && (reads_headers || self.may_be_mapped(publish.subject, bus, turn))
            && self.publish_mapped(received, bus, turn)
        {
            return;
        }
        self.sender().count(1, publish.payload.len(), turn);
        // In its own copy of the code, the verdict of a plain message is a constant and costs nothing.
        if reads_headers || matches!(publish.subject, SubjectRef::Literal([b'$', ..])) {
            self.conclude::<false>(received, reads_headers, bus, turn);
        } else {
            self.conclude::<true>(received, false, bus, turn);
        }
    }

    #[inline(always)]
    fn conclude<const IS_PLAIN: bool>(
        &mut self,
        received: Received<'_>,
        reads_headers: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) {
        match self.admit::<IS_PLAIN>(received, reads_headers, bus, turn) {
            Ok(verdict) => self.answer(verdict, received, bus, turn),
            Err(refusal) => self.reject(refusal, received.0, bus, turn),
        }
    }

    /// Handles a message if one of the account's mappings matches it. The rules apply to the new subject.
    #[cold]
    #[inline(never)]
    fn publish_mapped(
        &mut self,
        (publish, backing): Received<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (account, is_native) = (self.sender().account, self.sender().protocol == Protocol::Native);
        let text = match publish.subject {
            SubjectRef::Literal(text) if is_native && Subject::new(text).is_err() => return false,
            SubjectRef::Literal(text) => Cow::Borrowed(text),
            interned => match self.text_of(interned, bus) {
                [] => return false,
                text => Cow::Owned(text.to_vec()),
            },
        };
        bus.with_mapping(account, Mappable::new(&text, publish), turn, |mapped, bus, turn| {
            if let Some(mapped) = mapped {
                let backing = backing.filter(|_| mapped.has_payload(publish.payload));
                self.publish((&mapped.of(publish), backing), bus, turn);
            } else {
                self.sender().count(1, publish.payload.len(), turn);
                self.answer(Verdict::Dropped, (publish, None), bus, turn);
            }
        })
    }

    #[inline(always)]
    fn admit<const IS_PLAIN: bool>(
        &mut self,
        received @ (publish, _): Received<'_>,
        reads_headers: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Verdict, Refusal> {
        if reads_headers {
            let (text, sender) = (self.text_of(publish.subject, bus), self.sender());
            let block = &publish.payload[..publish.header_bytes as usize];
            sender.admit_headers(text, block, turn, |named, turn| sender.may_publish_to(named, turn))?;
        }
        let for_server = match publish.subject {
            _ if IS_PLAIN => None,
            SubjectRef::Literal(text @ [b'$', ..]) if !(reads_headers && is_trace_only(publish)) => {
                Some(text)
            }
            _ => None,
        };
        // An acknowledgement needs no permission, and its subject must not displace others from the cache.
        if let Some(text) = for_server
            && !self.is_oversized(publish)
            && self.sender().acknowledge(text, publish, bus, turn)?
        {
            return Ok(Verdict::Acknowledged);
        }
        let Some(subject) = self.resolve(received, bus, turn) else { return Ok(Verdict::Settled) };
        self.sender().admit_subject(subject, publish, bus, turn)?;
        let service = for_server.and_then(|text| self.sender().service_for(text, publish.reply, bus, turn));
        let handling = service.unwrap_or(if reads_headers { Handling::Headers } else { Handling::Plain });
        Ok(Verdict::Admitted(subject, handling))
    }

    /// Whether a publish is certain to be refused. Such a publish must not consume a shared rate limit.
    fn is_denied(&mut self, subject: SubjectRef<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let (text, sender) = (self.text_of(subject, bus), self.sender());
        let is_denied = sender.principal.permissions().is_some_and(|permissions| {
            permissions.responses.is_none()
                && !sender.may_publish_to(text, turn)
                && !str::from_utf8(text).is_ok_and(|subject| permissions.may_prepare_queue(subject))
        });
        text.is_empty() || is_denied && !self.may_be_mapped(subject, bus, turn)
    }

    /// Empty for a number that stands for no subject.
    #[inline]
    fn text_of<'a>(&mut self, subject: SubjectRef<'a>, bus: &'a mut Bus) -> &'a [u8] {
        match subject {
            SubjectRef::Literal(text) => text,
            SubjectRef::Interned(number) => {
                let subjects = &bus.accounts.namespace(self.sender().account).subjects;
                self.interned(number).map_or(b"", |id| subjects.text(id).as_bytes())
            }
        }
    }
}

impl Sender {
    /// Checks the headers that make the server act for the sender: publish a result, or hold up a parent.
    #[inline(never)]
    pub fn admit_headers(
        &self,
        subject: &[u8],
        block: &[u8],
        turn: &mut Turn<'_>,
        is_permitted: impl FnOnce(&[u8], &mut Turn<'_>) -> bool,
    ) -> Result<(), Refusal> {
        // A result is exempt, because some client libraries copy the job's headers into it.
        if let Some((first, repeated)) = result_subjects(block)
            && !subject.starts_with(reserved::ACKNOWLEDGEMENTS)
            && (repeated.is_some() || !is_result_subject(first) || !is_permitted(first, turn))
        {
            return Rule::ResultSubject.refuse(repeated.unwrap_or(first));
        }
        if self.denies_child(subject, block, turn) { Rule::Parent.refuse(subject) } else { Ok(()) }
    }

    /// Checks the subject and the reply subject, and submits a system request. `subject` is `NONE` if the
    /// text is not a valid subject.
    #[inline(always)]
    pub fn admit_subject(
        &mut self,
        subject: SubjectId,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        if subject == SubjectId::NONE || !self.may_publish(subject, bus, turn) {
            self.admit_by_exception(subject, publish, bus, turn)?;
        }
        if let SubjectRef::Literal(text) = publish.subject
            && reserved::is_special(text)
        {
            self.admit_reserved(text, publish, bus, turn)?;
        }
        match publish.reply {
            Some(reply) if reserved::refuses_reply(reply) => Rule::ReservedReply.refuse(reply),
            _ => Ok(()),
        }
    }

    /// Admits a response, and a worker's request for its queue. MQTT's headers are not yet known, so they may
    /// have options for that queue.
    #[cold]
    #[inline(never)]
    fn admit_by_exception(
        &self,
        subject: SubjectId,
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        let text: &[u8] = match publish.subject {
            SubjectRef::Literal(text) => text,
            SubjectRef::Interned(_) => {
                &Vec::from(bus.accounts.namespace(self.account).subjects.text(subject))
            }
        };
        if subject == SubjectId::NONE && self.may_publish_to(text, turn)
            || self.may_respond(text, bus, turn)
            || self.protocol != Protocol::Mqtt && self.may_prepare_queue(text, publish)
        {
            return Ok(());
        }
        if subject != SubjectId::NONE {
            self.trace_denial(subject, publish, bus, turn);
        }
        Rule::Permission.refuse(text)
    }

    /// MQTT clients may use no reserved subject.
    #[cold]
    #[inline(never)]
    fn admit_reserved(
        &self,
        subject: &[u8],
        publish: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        if self.protocol == Protocol::Mqtt || reserved::is_refused(subject) {
            return Rule::ReservedSubject.refuse(subject);
        }
        if !is_trace_only(publish) && !publish.reply.is_some_and(reserved::refuses_reply) {
            let payload = &publish.payload[publish.header_bytes as usize..];
            system_requests::submit(bus, (self.id, self.account), subject, publish.reply, payload, turn);
        }
        Ok(())
    }

    /// Checks the value of a message's trace header.
    pub fn admit_trace(&self, destination: Option<&[u8]>, turn: &mut Turn<'_>) -> Result<(), Refusal> {
        match destination.filter(|&to| to != TRACE_DISABLED) {
            Some(to) if reserved::refuses_reports(to) || !self.may_publish_to(to, turn) => {
                Rule::TraceDestination.refuse(to)
            }
            _ => Ok(()),
        }
    }

    /// The service that takes an admitted message in place of subscribers, unless it is only a response.
    #[inline]
    pub fn service_for(
        &self,
        subject: &[u8],
        reply: Option<&[u8]>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<Handling> {
        let service = if subject.starts_with(b"$R") {
            bus.registry_serves(self.account, subject, turn).then_some(Handling::Registry)?
        } else if bus.sinks.links.is_enabled && self.protocol == Protocol::Nats {
            Handling::Detour(bus.jetstream_detour(self.account, subject, reply)?.into())
        } else {
            return None;
        };
        self.may_publish_to(subject, turn).then_some(service)
    }

    /// The fields that all of the client's publishes to a subject share.
    #[inline]
    pub fn publication(&self, subject: SubjectId, bus: &Bus) -> Publication<'static> {
        debug_assert!(self.stage == Stage::Ready || self.protocol == Protocol::Mqtt, "not authenticated");
        let publisher = PublisherId { shard: bus.sinks.own, connection: self.id };
        Publication { publisher, account: self.account, subject, ..Publication::EMPTY }
    }

    /// Publishes an admitted message, with the marks that its sender's rights call for. Returns whether
    /// anyone took it. The trace destination is checked only here, where the headers are final.
    #[inline(always)]
    pub fn deliver(
        &self,
        publication: &Publication<'_>,
        handling: Handling,
        has_echo: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Refusal> {
        let is_plain = matches!(handling, Handling::Plain)
            && !self.may_need_origin(publication, has_echo, bus)
            && !self.may_need_task_mark(publication.subject, bus);
        if is_plain {
            return Ok(bus.publish(publication, turn));
        }
        self.deliver_with_headers(publication, handling, has_echo, bus, turn)
    }

    #[cold]
    #[inline(never)]
    fn deliver_with_headers(
        &self,
        publication: &Publication<'_>,
        handling: Handling,
        has_echo: bool,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<bool, Refusal> {
        let is_mqtt = self.protocol == Protocol::Mqtt;
        // An MQTT message has lost the server-owned headers of its client, and has got those of the store.
        let (whole, header_bytes) = (publication.payload.bytes(), publication.header_bytes);
        let sanitized = SanitizedMessage::unless_trusted(is_mqtt, whole, header_bytes);
        let options = &sanitized.header_options(bus.identity.unix_epoch_nanos);
        let mut publication = sanitized.of(publication, options);
        if self.protocol != Protocol::Native {
            (publication.flags, publication.correlation_id) = (options.flags, options.correlation_id);
        }
        // The services trace nothing, and a link removes the destination of a message that is not traced.
        match handling {
            Handling::Plain | Handling::Headers => {}
            Handling::Registry => {
                let may_publish_reply = publication.reply.is_some_and(|to| self.may_publish_to(to, turn));
                bus.ask_registry(&publication, may_publish_reply, turn);
                return Ok(true);
            }
            Handling::Detour(hop) => {
                let requester = self.requester(publication.reply, turn);
                let header_options = &HeaderOptions { requester, ..HeaderOptions::PLAIN };
                let request = sanitized.of(&self.publication(SubjectId::NONE, bus), header_options);
                return Ok(bus.take_detour(*hop, &request, turn));
            }
        }
        self.admit_trace(publication.trace_header(), turn)?;
        let marked = self.with_task_mark(&publication, bus, turn);
        let publication = marked.as_ref().map_or(publication, |copy| copy.of(&publication));
        let copy = self.with_origin(&publication, has_echo, bus, turn);
        let publication = &copy.as_ref().map_or(publication, |copy| copy.of(&publication));
        if options.is_for_mqtt_store && !options.is_trace && !is_mqtt {
            self.store_for_mqtt(publication, bus, turn);
            Ok(true)
        } else if bus.observes(publication) {
            Ok(bus.publish_observed(publication, None, turn))
        } else {
            Ok(bus.publish(publication, turn))
        }
    }
}
