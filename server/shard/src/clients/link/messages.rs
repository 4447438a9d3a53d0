//! Publishes the messages that arrive on a link.

use super::gateway_prefix::{hides_denied_subject, without_prefixes};
use super::{ADDED_HEADER_BYTES, LinkClient};
use crate::ack_groups::ack_format::task_of;
use crate::base::ids::AccountId;
use crate::base::reserved;
use crate::base::task_requests::{has_crossed_import, is_privileged_request};
use crate::budget::steps::steps_of_text;
use crate::bus::{Bus, system_requests};
use crate::cluster::gateway::ReplyPrefix;
use crate::cluster::link::{LINE_BYTES_MAX, Link, MQTT_STORE_GROUP, Place, REGISTRY_GROUP, RESERVED_GROUPS};
use crate::cluster::notes::{FrameStage, MqttFrame};
use crate::delivery::run::{Form, Run};
use crate::event::turn::Turn;
use crate::message::origin::{Origin, Requester, split_queues};
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication, SanitizedMessage};
use crate::metrics::Counter;
use crate::monitoring::incidents::quoted;
use crate::router::subjects::SubjectId;
use bytes::Bytes;
use ringbolt_protocol::headers::{self, PUBLISHER};
use ringbolt_protocol::nats::link::{Head, split_delivery_reply};
use ringbolt_protocol::nats::{ParseLimits, SPAN_END_BYTES, scan_run};
use ringbolt_protocol::swar;
use ringbolt_streams::task_protocol;

/// A message as it arrives on a link.
#[derive(Clone, Copy)]
pub(super) struct Arrival<'a> {
    pub link: &'a Link,
    pub head: &'a Head<'a>,
    pub payload: &'a [u8],
    pub backing: Option<&'a Bytes>,
    pub sender: Sender,
    /// See [`Source::reply_prefix`].
    pub reply_prefix: Option<&'a ReplyPrefix>,
}

/// Who has chosen the queue groups and the other servers that receive a message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Sender {
    Peer,
    /// The peer has sent it to this server only. See [`Source::serves_all_groups`].
    WithoutChoice,
    /// Nobody has, so it is published as if by a client of this server.
    ThisServer,
}

impl LinkClient {
    /// Publishes the message in `frame`, and any run of like messages at the start of `rest`. Returns the
    /// length of that run.
    #[inline(always)]
    pub(super) fn message(
        &mut self,
        head: &Head<'_>,
        (payload, backing): (&[u8], Option<&Bytes>),
        (frame, rest): (&[u8], &[u8]),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        self.count(1, payload.len(), turn);
        let link = &*self.link.clone().expect("the link is established");
        let arrival = Arrival { link, head, payload, backing, sender: Sender::Peer, reply_prefix: None };
        if (ReplyPrefix::starts(head.reply) || ReplyPrefix::starts(head.subject))
            && self.publish_prefixed(arrival, bus, turn)
        {
            return 0;
        }
        let Some((account, subject)) = self.admit(arrival, bus, turn) else { return 0 };
        if !bus.accounts.mappings.is_empty() && self.publish_mapped(arrival, account, bus, turn) {
            return 0;
        }
        self.publish(arrival, (account, subject), (frame, rest), bus, turn)
    }

    /// Checks a message with the subject that it has on the wire. A refused message is counted.
    #[inline(always)]
    pub(super) fn admit(
        &mut self,
        Arrival { link, head, payload, .. }: Arrival<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<(AccountId, SubjectId)> {
        let Some(found) = self.look_up(link, head, bus, turn) else {
            turn.counters.add(if bus.draining { Counter::DropsDraining } else { Counter::DropsLink }, 1);
            return None;
        };
        if !link.is_trusted && !self.screen(link, head, payload.split_at(head.header_bytes), bus, turn) {
            turn.counters.add(Counter::DropsLink, 1);
            return None;
        }
        Some(found)
    }

    /// Publishes an admitted message. Returns the length of the run that followed it.
    #[inline(always)]
    pub(super) fn publish(
        &mut self,
        Arrival { link, head, payload, backing, sender, reply_prefix }: Arrival<'_>,
        (account, subject): (AccountId, SubjectId),
        (frame, rest): (&[u8], &[u8]),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        let origin = if link.is_route() { head.origin } else { link.origin.as_bytes() };
        let source = &Source {
            link: Some(link).filter(|_| sender != Sender::ThisServer),
            origin,
            queues: head.queues,
            serves_all_groups: sender == Sender::WithoutChoice,
            is_returned: sender == Sender::ThisServer,
            reply_prefix,
            ..Source::LOCAL
        };
        let reply = Some(head.reply).filter(|reply| !reply.is_empty());
        let publication = &Publication {
            publisher: link.id,
            account,
            subject,
            reply,
            foreign: bus.sinks.delivery.is_foreign(reply),
            header_options: &HeaderOptions { source: Some(source), ..HeaderOptions::PLAIN },
            header_bytes: head.header_bytes as u32,
            payload: Payload::Copied(payload),
            backing,
            ..Publication::EMPTY
        };
        let is_reserved = |text: &[u8]| matches!(text, [b'$', ..]);
        if head.header_bytes > 0
            || is_reserved(head.subject)
            || is_reserved(head.reply)
            || is_reserved(head.queues)
            || reply.is_some() && is_private_request(link, head)
            || link.incoming.has_rules() && bus.accounts.may_become_task_request(account, subject)
        {
            publish_unusual(self, link, head, publication, bus, turn);
            return 0;
        }
        bus.publish(publication, turn);
        if reply.is_some() || !head.queues.is_empty() || rest.is_empty() {
            return 0;
        }
        let line = frame[..frame.len() - payload.len() - SPAN_END_BYTES].trim_ascii_end();
        let start =
            &line[..line.iter().rposition(|byte| !byte.is_ascii_digit()).map_or(0, |blank| blank + 1)];
        let is_run = rest.get(..start.len()).is_some_and(|next| swar::same(next, start))
            && turn.has_budget()
            && bus.sinks.delivery.is_open(self.sender.id)
            && bus.accounts.namespace(account).subjects.is(subject, head.subject)
            && bus.may_take_run(account, subject);
        if is_run { self.run(start, rest, publication, bus, turn) } else { 0 }
    }

    #[inline]
    fn count(&mut self, messages: u64, payload_bytes: usize, turn: &mut Turn<'_>) {
        self.sender.count(messages, payload_bytes, turn);
        turn.counters.add(Counter::LinkMessagesIn, messages);
        turn.counters.add(Counter::LinkBytesIn, payload_bytes as u64);
    }

    /// Holds an accepted leaf node to the limits and rights of a client. Returns whether the message passes.
    #[inline(never)]
    fn screen(
        &mut self,
        link: &Link,
        head: &Head<'_>,
        (block, body): (&[u8], &[u8]),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> bool {
        if head.subject.len() + head.reply.len() > bus.limits().control_line_bytes_max
            || body.len() + ADDED_HEADER_BYTES > self.limits.payload_bytes_max
        {
            let line =
                || format!("Message to {} exceeds max_payload or max_control_line", quoted(head.subject));
            self.complain(line, bus, turn);
            return false;
        }
        if hides_denied_subject((link, &self.sender), head.subject, &bus.sinks.links, turn)
            || self.lacks_privilege(head.subject, block, turn)
        {
            self.sender.deny_publish("Subject", head.subject, bus, turn);
            return false;
        }
        let admitted = self.sender.admit_headers(head.subject, block, turn, |to, _| is_permitted(link, to));
        if let Err(refusal) = admitted {
            self.sender.deny_publish("Subject", &refusal.subject, bus, turn);
            return false;
        }
        let is_refused = exceeds_rights(link, head, body);
        if is_refused {
            self.sender.deny_publish("Reply", head.reply, bus, turn);
        }
        !is_refused
    }

    /// Whether a leaf node sends a privileged request that its user could not send as a client.
    #[inline]
    pub(super) fn lacks_privilege(&self, subject: &[u8], block: &[u8], turn: &mut Turn<'_>) -> bool {
        let subject = without_prefixes(subject);
        subject.starts_with(task_protocol::REQUESTS.as_bytes())
            && str::from_utf8(subject).is_ok_and(|text| is_privileged_request(text, block))
            && (has_crossed_import(block)
                || !self.sender.may_publish_to(subject, turn)
                || self.sender.denies_child(subject, block, turn))
    }

    /// The account and subject of a message that is valid and permitted.
    #[inline(always)]
    fn look_up(
        &mut self,
        link: &Link,
        head: &Head<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<(AccountId, SubjectId)> {
        let links = &bus.sinks.links;
        let name = if let Place::Pinned(name) = &link.place { name.as_bytes() } else { head.account };
        let is_last = |account| swar::same(links.name_of(account).as_bytes(), name);
        if !link.is_leaf() && !self.account.is_some_and(is_last) {
            self.account = links.numbers.get(str::from_utf8(name).ok()?).copied();
        }
        let account = self.account.filter(|_| !bus.draining)?;
        let subjects = &mut bus.accounts.namespace(account).subjects;
        if !subjects.is(self.last_subject, head.subject) {
            turn.charge(steps_of_text(head.subject.len()));
            self.last_subject = subjects.resolve_relaxed(head.subject)?;
        }
        turn.charge(link.incoming.steps());
        let text = subjects.text(self.last_subject);
        let mut is_barred = || {
            self.sender.denies_local_subject(text, turn)
                || link.is_leaf() && bus.sinks.links.names_a_cluster(text)
        };
        if link.may_receive(text) && !(text.starts_with('$') && is_barred()) {
            return Some((account, self.last_subject));
        }
        if !link.is_trusted {
            self.sender.deny_publish("Subject", head.subject, bus, turn);
        }
        None
    }

    /// Forgets the last account, whose name may now have another number. A leaf link ends with its account.
    pub fn change_access(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let Some(account) = self.account.take_if(|account| !bus.accounts.has(*account))
            && !self.sender.is_route
        {
            let name = quoted(bus.sinks.links.name_of(account).as_bytes());
            self.fail(format!("the account {name} was removed").into(), bus, turn);
        }
    }

    /// After its start, a frame has the same bytes as the `MSG` that delivers it.
    #[inline(never)]
    fn run(
        &mut self,
        start: &[u8],
        input: &[u8],
        common: &Publication<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize {
        let limits = ParseLimits {
            line_bytes_max: LINE_BYTES_MAX,
            payload_bytes_max: self.limits.payload_bytes_max - ADDED_HEADER_BYTES,
            headers: false,
        };
        let payload_bytes_max = bus.limits().shared_payload_bytes_min.saturating_sub(1);
        let input_bytes_max = bus.sinks.delivery.turns.of(bus.limits().outbox_segment_bytes / 2);
        let mut spans = std::mem::take(&mut bus.sinks.delivery.spans);
        scan_run(input, start, &limits, payload_bytes_max, input_bytes_max, &mut spans);
        let run = Run::new(Form::Nats, input, &spans);
        let routed = if run.messages() > 0 { bus.publish_run(common, run, turn) } else { run };
        self.count(routed.messages(), routed.payload_bytes, turn);
        let consumed = routed.end().map_or(0, |end| end + SPAN_END_BYTES);
        bus.sinks.delivery.spans = spans;
        consumed
    }
}

fn is_permitted(link: &Link, subject: &[u8]) -> bool {
    str::from_utf8(subject).is_ok_and(|text| link.incoming.allows_strictly(text, None))
}

/// Whether a leaf node's message would do what its user could not do as a client.
#[inline(never)]
fn exceeds_rights(link: &Link, head: &Head<'_>, body: &[u8]) -> bool {
    // Acknowledgements are exempt from permissions, but this kind also fetches messages.
    let subject = without_prefixes(head.subject);
    let pulls =
        subject.starts_with(reserved::ACKNOWLEDGEMENTS) && body.trim_ascii_start().starts_with(b"+NXT");
    // A responder must not be made to speak as the server, to command it, or to acknowledge its own work.
    let is_reserved = |reply: &[u8]| {
        reserved::is_server_only(reply)
            || reply.starts_with(b"$SYS.REQ.")
            || reply.starts_with(task_protocol::REQUESTS.as_bytes())
            || task_of(reply).is_some()
    };
    pulls && !is_permitted(link, subject)
        // One prefix is gone already. The next server would remove another, and trust what it hid.
        || without_prefixes(head.reply).len() < head.reply.len()
        || head.reply.starts_with(b"$") && is_reserved(head.reply)
        || split_delivery_reply(head.reply)
            .is_some_and(|(_, shown)| reserved::is_server_only(shown) || !is_permitted(link, shown))
}

/// Whether a leaf node may not publish to the reply subject of its message.
#[inline]
fn is_denied_reply(link: &Link, reply: &[u8]) -> bool {
    !link.is_trusted && !reply.is_empty() && !str::from_utf8(reply).is_ok_and(|reply| link.may_receive(reply))
}

#[inline(never)]
fn is_private_request(link: &Link, head: &Head<'_>) -> bool {
    !split_queues(head.queues).1.is_empty() || is_denied_reply(link, head.reply)
}

/// Who may receive the answer to a message. A job that has been in an ack group has its origin in a header.
/// An origin only narrows the receivers, so that of any peer counts.
fn requester_of<'a>((link, behind): (&Link, &'a str), reply: &[u8], block: &'a [u8]) -> Requester<'a> {
    if reply.is_empty() || reply.starts_with(reserved::ACKNOWLEDGEMENTS) {
        return Requester::ANYONE;
    }
    let is_private = |text: &&[u8]| Origin::parse(text).is_some_and(|origin| origin.is_private);
    let behind = match behind {
        "" => headers::find(block, PUBLISHER).filter(is_private).map_or("", Origin::checked),
        named => named,
    };
    let is_publisher = is_denied_reply(link, reply) || link.is_gateway() && !behind.is_empty();
    Requester { is_publisher, behind }
}

/// Handles a frame if it is one that ringbolt servers send among themselves.
fn receive_reserved(link: &Link, message: &Message<'_>, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
    let publication = message.publication;
    let queues = publication.source().queues;
    let whole = publication.payload.bytes();
    // These subjects are exempt from permissions, so no subscriber gets them.
    if message.subject.starts_with(reserved::MQTT_PEERS) {
        if link.is_ringbolt && queues == MQTT_STORE_GROUP.as_bytes() {
            let account = publication.account;
            bus.mqtt.take_frame(
                MqttFrame { stage: FrameStage::Piece, link: link.id, account, bytes: whole.to_vec() },
                &bus.sinks.limits,
                turn,
            );
        }
        return true;
    }
    link.is_ringbolt
        && queues.starts_with(RESERVED_GROUPS.as_bytes())
        && (bus.receive_private_answer(message, turn)
            || bus.receive_search(message, turn)
            || !link.is_leaf() && bus.receive_outcome(message, turn)
            || !link.is_gateway()
                && (bus.receive_registry_frame(link, queues, whole, turn)
                    || bus.receive_claim(link, queues, whole, turn)
                    || bus.receive_offer_answer(link.id, queues, turn).is_some())
            || bus.receive_offer(link, message, turn).is_some())
}

/// Whether an event has come from another cluster to one with its own tasks, which may have the same ids.
fn is_event_of_other_tasks(subject: &[u8], event: &Publication<'_>, bus: &Bus) -> bool {
    let source = event.source();
    subject.starts_with(task_protocol::EVENTS.as_bytes())
        && source.link.is_some_and(|link| !link.is_route() || !source.origin.is_empty())
        && bus.stream_hooks.is_some()
        && bus.accounts.access().account(event.account.0).is_some_and(|own| own.streams.is_some())
}

/// Handles headers, private requests, reserved frames, stream deliveries and requests to the server.
#[inline(never)]
fn publish_unusual(
    client: &LinkClient,
    link: &Link,
    head: &Head<'_>,
    publication: &Publication<'_>,
    bus: &mut Bus,
    turn: &mut Turn<'_>,
) {
    if is_event_of_other_tasks(head.subject, publication, bus) {
        return;
    }
    turn.charge(steps_of_text(head.header_bytes));
    let (whole, header_bytes) = (publication.payload.bytes(), publication.header_bytes);
    let message = SanitizedMessage::unless_trusted(link.is_trusted, whole, header_bytes);
    let (queues, behind) = split_queues(head.queues);
    let source = Source { queues, ..*publication.source() };
    // The publisher's server has found a subscriber, so the message is not unroutable.
    let options = HeaderOptions {
        source: Some(&source),
        dead_letter_if_unroutable: false,
        ..message.header_options(bus.identity.unix_epoch_nanos)
    };
    let publication = &Publication {
        flags: options.flags,
        correlation_id: options.correlation_id,
        ..message.of(publication, &options)
    };
    let for_tasks =
        client.sender.with_task_mark_of_link((link, client.user.as_ref()), publication, bus, turn);
    let publication = &for_tasks.as_ref().map_or(*publication, |copy| copy.of(publication));
    let requester = requester_of((link, behind), head.reply, &whole[..head.header_bytes]);
    let marked = requester.is_private().then(|| bus.mark(publication, requester, turn));
    let publication = &marked.as_ref().map_or(*publication, |marked| marked.of(publication));
    let subject = str::from_utf8(head.subject).expect("the subject is valid");
    let message = &Message { subject, publication };
    if !link.is_leaf() && bus.receive_outcome_answer(message, turn)
        || receive_reserved(link, message, bus, turn)
    {
        return;
    }
    if split_delivery_reply(head.reply).is_some() {
        return bus.publish_delivery(subject, publication, turn);
    }
    if !options.is_trace
        && head.subject.starts_with(b"$R")
        && publication.source().serves(REGISTRY_GROUP)
        && bus.registry_serves(publication.account, head.subject, turn)
    {
        let may_publish_reply = str::from_utf8(head.reply).is_ok_and(|reply| link.may_receive(reply));
        return bus.ask_registry(publication, may_publish_reply, turn);
    }
    if reserved::is_special(head.subject) && !options.is_trace {
        let asker = (link.id.connection, publication.account);
        let private_reply = bus.sinks.private_reply_of(publication);
        let reply = private_reply.as_deref().or(publication.reply);
        system_requests::submit(bus, asker, head.subject, reply, publication.parts().1, turn);
    }
    let sent = &whole[..head.header_bytes];
    let translated = link.is_leaf().then(|| bus.translate_marks(link, sent, message, turn)).flatten();
    let publication = &translated.as_ref().map_or(*publication, |copy| copy.of(publication));
    if bus.observes(publication) {
        bus.publish_observed(publication, None, turn);
    } else {
        bus.publish(publication, turn);
    }
}
