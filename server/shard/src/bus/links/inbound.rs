//! Messages from links that need more than a regular publish: stream deliveries, and relays between shards.

use super::outbound::{Relay, Search};
use crate::accounts::imports::Hop;
use crate::base::ids::{AccountId, ConnectionId, ShardId};
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::ack_results::without_result_headers;
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::bus::sinks::Sinks;
use crate::bus::stream_hooks::StreamHooks;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{MeshPublish, Reader, Routing, TEXT_BYTES_MAX};
use crate::message::origin::Requester;
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::router::subjects::SubjectId;
use crate::router::{GroupMatch, MatchSet, Target};
use ringbolt_protocol::command::{Flags, Priority};
use ringbolt_protocol::native::streams::StreamAnswer;
use ringbolt_protocol::nats::link::split_delivery_reply;
use ringbolt_protocol::subject::{Subject, covers};
use ringbolt_streams::GROUPS;

/// A consumer's delivery. It is routed by the deliver subject, and subscribers see the stored one.
struct StreamDelivery<'a> {
    routed: Message<'a>,
    shown: Message<'a>,
    hooks: Option<&'a StreamHooks>,
}

/// The receivers of a delivery.
#[derive(Clone, Copy)]
pub enum Audience<'a> {
    Everyone,
    /// Another shard has chosen them.
    Routed(Routing<'a>),
    /// The plain subscriptions of one client of this shard.
    Client(ConnectionId),
    /// A permitted member of a queue group.
    Member(Search<'a>),
}

/// Encodes a delivery for a native inbox. Its position in the stream is read from the ack subject.
fn native_answer(publication: &Publication<'_>) -> Option<Vec<u8>> {
    let (mut tokens, (headers, payload)) =
        (str::from_utf8(publication.reply?).ok()?.rsplit('.'), publication.parts());
    let mut number = || tokens.next()?.parse().ok();
    let [pending, unix_nanos, consumer_sequence, sequence, deliveries] =
        [number()?, number()?, number()?, number()?, number()?];
    let stored =
        StreamAnswer { is_message: true, headers, payload, sequence, unix_nanos, ..StreamAnswer::default() };
    let (consumer, stream) = (tokens.next()?, tokens.next()?);
    Some(StreamAnswer { stream, consumer, deliveries, consumer_sequence, pending, ..stored }.to_bytes())
}

impl Deliverable for StreamDelivery<'_> {
    fn published(&self) -> Option<&Message<'_>> {
        None
    }

    fn address(&self) -> (AccountId, &str) {
        self.routed.address()
    }

    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool {
        let (Sinks { delivery, memory, .. }, shown) = (&mut *fan_out.sinks, &self.shown);
        turn.charge(steps_of(shown.publication.payload.bytes().len()));
        let mut subjects = [shown.subject.as_bytes()].into_iter().chain(shown.publication.reply);
        if delivery.is_native(target) && subjects.any(|text| Subject::new(text).is_err()) {
            turn.counters.add(Counter::DropsNativeLimits, 1);
            return false;
        }
        if let Some(&lane) = self.hooks.and_then(|hooks| hooks.inboxes.get(&target.subscription)) {
            let Some(answer) = native_answer(shown.publication) else { return false };
            let (flags, payload) =
                (Flags::new(lane, shown.publication.flags.compression()), Payload::Copied(&answer));
            let header_options = &HeaderOptions { flags, ..*shown.publication.header_options };
            let publication = &Publication {
                flags,
                header_options,
                header_bytes: 0,
                payload,
                backing: None,
                ..*shown.publication
            };
            return delivery.deliver_from_stream(
                target,
                &Message { publication, ..*shown },
                true,
                memory,
                turn,
            );
        }
        // A durable group may have been recreated with other subjects since this member joined.
        let pattern = &delivery.subscriptions.at(target.subscription).details.pattern;
        (!self.routed.subject.starts_with(GROUPS) || covers(pattern, shown.subject))
            && delivery.deliver_from_stream(target, shown, true, memory, turn)
    }

    fn search(
        &self,
        fan_out: &mut FanOut<'_>,
        group: (&MatchSet, &GroupMatch),
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        fan_out.start_search(group, &self.routed, turn)
    }

    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        fan_out.relay((shard, group), &Relay::Delivery, &self.routed, turn)
    }
}

impl Bus {
    /// Publishes a message whose reply subject ends with the stored subject.
    #[inline(never)]
    pub fn publish_delivery(&mut self, subject: &str, publication: &Publication<'_>, turn: &mut Turn<'_>) {
        let source = *publication.source();
        self.route_delivery(subject, publication, source, Audience::Everyone, turn);
        if !self.accounts.imports.involves(publication.account) || subject.starts_with(GROUPS) {
            return;
        }
        let mut hops = self.next_hops(&Hop::first(publication.account, subject, None), turn);
        let copy = (!hops.is_empty()).then(|| without_result_headers(publication, turn)).flatten();
        let publication = &copy.as_ref().map_or(*publication, |copy| copy.of(publication));
        while let Some(hop) = hops.pop() {
            if !hop.is_request && hop.subject.len() <= TEXT_BYTES_MAX {
                let source =
                    if hop.is_stream { Source { is_imported: true, ..source } } else { Source::LOCAL };
                self.route_delivery(
                    &hop.subject,
                    &Publication { account: hop.account, ..*publication },
                    source,
                    Audience::Everyone,
                    turn,
                );
                hops.extend(self.next_hops(&hop, turn));
            }
        }
    }

    /// Like [`Bus::publish_delivery`], for some of the receivers in one account.
    pub(in crate::bus) fn deliver_to(
        &mut self,
        audience: Audience<'_>,
        delivery: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        self.route_delivery(delivery.subject, delivery.publication, Source::LOCAL, audience, turn);
    }

    fn route_delivery(
        &mut self,
        subject: &str,
        publication: &Publication<'_>,
        source: Source<'_>,
        audience: Audience<'_>,
        turn: &mut Turn<'_>,
    ) {
        let (ack, stored) = publication.reply.and_then(split_delivery_reply).expect("the reply was checked");
        let (Ok(valid), Ok(stored), Some(namespace)) = (
            Subject::relaxed(subject.as_bytes()),
            Subject::relaxed(stored),
            self.accounts.known_namespace(publication.account),
        ) else {
            return turn.counters.add(Counter::DropsLink, 1);
        };
        let id = namespace.subjects.resolve(valid);
        let (_, subject_hash, match_set) = namespace.match_set(id);
        turn.charge(match_set.walk_steps());
        // Stored priorities and deadlines would reorder the stream.
        let flags = Flags::new(Priority::Normal, publication.flags.compression());
        let header_options = &HeaderOptions {
            flags,
            permission_subject: Some(subject).filter(|_| !subject.starts_with(GROUPS)),
            source: Some(&source),
            ..HeaderOptions::PLAIN
        };
        let routed = Publication {
            flags,
            correlation_id: 0,
            header_options,
            subject: SubjectId::NONE,
            ..*publication
        };
        let message = &StreamDelivery {
            hooks: self.stream_hooks.as_ref(),
            routed: Message { subject, publication: &routed },
            shown: Message {
                subject: stored.as_str(),
                publication: &Publication { reply: Some(ack), ..routed },
            },
        };
        let way = if let Audience::Routed(way) = audience { Some(way) } else { None };
        let hops = way.map_or(0, |way| way.hops);
        let fan_out = &mut FanOut { sinks: &mut self.sinks, subject_hash, hops, foreign: false };
        if let Audience::Member(search) = audience {
            fan_out.search(search, match_set, (message, &message.routed), turn);
            return;
        }
        if let Audience::Client(client) = audience {
            turn.charge(match_set.plain.len() / 16);
            let targets = match_set.plain.iter().filter(|target| target.slot == client.slot);
            targets.for_each(|&target| _ = message.deliver(fan_out, target, turn));
            return fan_out.sinks.check_reader(client.slot, publication.account, subject);
        }
        match way.and_then(|way| way.group()).map(|name| match_set.group(name)) {
            Some(Some(group)) => fan_out.chosen((match_set, group), message, turn),
            Some(None) => turn.counters.add(Counter::DropsNoQueueMember, 1),
            None if subject.starts_with(GROUPS) => {
                let name = str::from_utf8(source.queues).unwrap_or_default();
                return fan_out.durable_member((match_set, name), message, &message.routed, turn);
            }
            None => match_set.plain.iter().for_each(|&target| _ = message.deliver(fan_out, target, turn)),
        }
        // Consumers go at the pace of their fastest reader.
        if let [only] = match_set.plain[..]
            && match_set.groups.is_empty()
            && match_set.remote.is_empty()
        {
            fan_out.sinks.check_reader(only.slot, publication.account, subject);
        }
        if way.is_none() {
            fan_out.inboxes(match_set, &message.routed, turn);
            fan_out.other_shards(match_set, message, turn);
            fan_out.groups_and_peers(match_set, message, &message.routed, turn);
        }
    }

    /// Handles a relay record and the reader's next message.
    #[inline(never)]
    pub fn receive_relay(&mut self, bytes: &[u8], reader: &mut Reader<'_>, turn: &mut Turn<'_>) {
        let publish = reader.message();
        let MeshPublish { subject, publication, way } = &publish;
        let subject = str::from_utf8(subject).expect("the subject is valid UTF-8");
        turn.charge(steps_of(publication.size(subject).copied_bytes(self.limits())));
        match postcard::from_bytes(bytes).expect("a shard wrote the record") {
            Relay::Frames(frames) => {
                _ = self.sinks.queue_frames(&frames, &Message { subject, publication }, turn);
            }
            Relay::Delivery => {
                self.route_delivery(subject, publication, Source::LOCAL, Audience::Routed(*way), turn);
            }
            Relay::Traced(ticket) => self.receive_traced(ticket, publish, turn),
            Relay::PrivateAnswer(connection, behind) => {
                let header_options =
                    &HeaderOptions::read(publication.parts().0, self.identity.unix_epoch_nanos);
                let publication = &Publication { header_options, ..*publication };
                self.deliver_private_answer((connection, behind), &Message { subject, publication }, turn);
            }
            Relay::Search(search, origin) => {
                let read = HeaderOptions::read(publication.parts().0, self.identity.unix_epoch_nanos);
                let header_options = &HeaderOptions { requester: Requester::named(origin), ..read };
                let publication = &Publication { header_options, ..*publication };
                self.continue_search(search, &Message { subject, publication }, turn);
            }
            Relay::Offer(ticket, cause) => self.ack_exchange().answer_offer((ticket, cause), publish, turn),
        }
    }
}
