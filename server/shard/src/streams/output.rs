//! Encodes a stream's output for each receiver that the fan-out chooses.

use super::envelope::{Envelope, EnvelopeWriter, Output};
use crate::base::ids::{AccountId, ConnectionId, PublisherId, ShardId};
use crate::budget::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use crate::bus::fan_out::{Deliverable, FanOut};
use crate::bus::sinks::Sinks;
use crate::event::turn::Turn;
use crate::message::mesh_batch::TEXT_BYTES_MAX;
use crate::message::result_address::{NO_RESULT_HEADERS, has_result_headers};
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::router::{GroupMatch, MatchSet, Target};
use bytes::Bytes;
use ringbolt_protocol::command::{Flags, Priority};
use ringbolt_protocol::headers::{self, ServerHeaders};
use ringbolt_protocol::native::streams::StreamAnswer;
use ringbolt_protocol::subject::{Subject, covers};
use ringbolt_streams::{Address, Content, DeliveryInfo, GROUPS, Outgoing, Response};
use std::cell::OnceCell;
use std::collections::BTreeMap;

/// Output whose address is resolved to a subject in one account.
pub struct StreamMessage<'a> {
    pub account: AccountId,
    pub output: &'a Output<'a>,
    /// The one copy of a large payload that all receivers share.
    pub shared: &'a OnceCell<Bytes>,
    /// The native subscriptions that receive a [`StreamAnswer`], with the lane of pushed messages.
    pub inboxes: &'a BTreeMap<u32, Priority>,
    pub envelopes: &'a EnvelopeWriter,
}

impl Deliverable for StreamMessage<'_> {
    fn published(&self) -> Option<&Message<'_>> {
        None
    }

    fn address(&self) -> (AccountId, &str) {
        (self.account, self.output.to.subject)
    }

    fn deliver(&self, fan_out: &mut FanOut<'_>, target: Target, turn: &mut Turn<'_>) -> bool {
        let Sinks { delivery, memory, limits, .. } = &mut *fan_out.sinks;
        let Output { to, message, .. } = *self.output;
        turn.charge(steps_of(self.shared.get().map_or(message.whole.len(), |_| message.header_bytes)));
        let subscription = delivery.subscriptions.at(target.subscription);
        let (mut header_options, lane) =
            (self.output.header_options(subscription.is_native()), self.inboxes.get(&target.subscription));
        if let (Some(&lane), None) = (lane, to.asker) {
            header_options.flags = Flags::new(lane, header_options.flags.compression());
        }
        // Members of a durable group subscribed to the stored subjects, other clients to the address.
        let is_durable = to.subject.starts_with(GROUPS);
        header_options.permission_subject = (!is_durable).then_some(to.subject);
        let (mut shown, mut publication) =
            (message.shown, self.output.publication(self.account, &header_options));
        let answer;
        if lane.is_some() {
            turn.charge(MEMBER_STEPS + steps_of_text(message.whole.len()));
            (shown, answer) = native_answer(message, self.output.content);
            (publication.header_bytes, publication.payload) = (0, Payload::Copied(&answer));
        } else if message.whole.len() >= limits.shared_payload_bytes_min {
            publication.payload =
                Payload::Shared(self.shared.get_or_init(|| Bytes::copy_from_slice(message.whole)));
        }
        let subject = if shown.is_empty() { to.subject } else { shown };
        let mut subjects = [subject.as_bytes()].into_iter().chain(publication.reply);
        if subscription.is_native() && subjects.any(|text| Subject::new(text).is_err()) {
            turn.counters.add(Counter::DropsNativeLimits, 1);
            return false;
        }
        // The group may have been recreated with other subjects since this member joined.
        if is_durable && !covers(&subscription.details.pattern, subject) {
            return false;
        }
        let message = Message { subject, publication: &publication };
        delivery.deliver_from_stream(target, &message, lane.is_some() || subject != to.subject, memory, turn)
    }

    fn search(
        &self,
        fan_out: &mut FanOut<'_>,
        group: (&MatchSet, &GroupMatch),
        turn: &mut Turn<'_>,
    ) -> Option<bool> {
        let reply = self.output.reply_on_links().filter(|reply| reply.len() <= TEXT_BYTES_MAX)?;
        let publication = &Publication {
            reply: Some(&reply),
            ..self.output.publication(self.account, &HeaderOptions::PLAIN)
        };
        fan_out.start_search(group, &Message { subject: self.output.to.subject, publication }, turn)
    }

    fn forward(
        &self,
        fan_out: &mut FanOut<'_>,
        shard: ShardId,
        group: Option<&str>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let to = Address { group: group.unwrap_or_default(), ..self.output.to };
        let output = Output { to, ..*self.output };
        if to.asker.is_none() {
            return self.envelopes.send_output(shard, &output, fan_out.sinks, turn);
        }
        self.envelopes.send(shard, &Envelope::Routed { from: fan_out.sinks.own, output }, fan_out.sinks, turn)
    }
}

impl StreamMessage<'_> {
    /// Sends a delivery to the mirrors and sources that listen at its address.
    #[inline(never)]
    pub fn copy(&self, fan_out: &mut FanOut<'_>, match_set: &MatchSet, turn: &mut Turn<'_>) {
        let Output { to, message, .. } = *self.output;
        let reply = [message.reply, b"@", message.shown.as_bytes()].concat();
        let publication = &Publication {
            publisher: PublisherId { shard: fan_out.sinks.own, connection: ConnectionId::COPIER },
            reply: Some(&reply),
            ..self.output.publication(self.account, &HeaderOptions::PLAIN)
        };
        fan_out.inboxes(match_set, &Message { subject: to.subject, publication }, turn);
    }

    /// Sends to other shards, queue groups and other servers, or `only` to one link.
    #[inline(never)]
    pub fn across_servers(
        &self,
        fan_out: &mut FanOut<'_>,
        match_set: &MatchSet,
        (source, only): (&Source<'_>, Option<ConnectionId>),
        turn: &mut Turn<'_>,
    ) {
        let Output { to, message, .. } = *self.output;
        turn.charge(steps_of(message.whole.len()));
        let header_options = HeaderOptions { source: Some(source), ..self.output.header_options(false) };
        let mut publication = self.output.publication(self.account, &header_options);
        let reply = self.output.reply_on_links();
        publication.reply = reply.as_deref().or(publication.reply);
        let framed = &Message { subject: to.subject, publication: &publication };
        if let Some(connection) = only {
            return fan_out.sinks.reply_on_link(
                PublisherId { shard: fan_out.sinks.own, connection },
                b"",
                framed,
                turn,
            );
        }
        if to.subject.starts_with(GROUPS) {
            return fan_out.durable_member((match_set, to.group), self, framed, turn);
        }
        fan_out.other_shards(match_set, self, turn);
        fan_out.groups_and_peers(match_set, self, framed, turn);
    }
}

impl<'a> Output<'a> {
    /// Output takes the lane and correlation id of its request. The stored lanes would reorder a stream, so
    /// only native members of durable groups get those.
    pub fn header_options(&self, with_compression: bool) -> HeaderOptions<'a> {
        let (asker, block) =
            (self.to.asker.unwrap_or_default(), &self.message.whole[..self.message.header_bytes]);
        let stored = if with_compression && !block.is_empty() {
            ServerHeaders::read(block).flags
        } else {
            Flags::default()
        };
        let lane =
            if with_compression && self.to.subject.starts_with(GROUPS) { stored } else { Flags(asker.flags) };
        let flags = Flags::new(lane.priority(), stored.compression());
        HeaderOptions { flags, correlation_id: asker.correlation_id, ..HeaderOptions::PLAIN }
    }

    /// On a link, the stored subject of a delivery follows its reply subject.
    pub fn reply_on_links(&self) -> Option<Vec<u8>> {
        let Outgoing { shown, reply, .. } = self.message;
        (!shown.is_empty() && !reply.is_empty()).then(|| [reply, b"@", shown.as_bytes()].concat())
    }

    /// The output as another account receives it. `buffer` takes the copy, if one is needed.
    pub fn for_another_account<'b>(&self, buffer: &'b mut Vec<u8>) -> Output<'b>
    where
        'a: 'b,
    {
        let (block, body) = self.message.whole.split_at(self.message.header_bytes);
        if !has_result_headers(block) {
            return *self;
        }
        headers::with(block, &NO_RESULT_HEADERS, buffer);
        let header_bytes = buffer.len();
        buffer.extend_from_slice(body);
        let mut content = self.content;
        if let Content::Stored { own_header_bytes, .. } = &mut content {
            *own_header_bytes = (*own_header_bytes + header_bytes).saturating_sub(block.len());
        }
        Output { to: self.to, message: Outgoing { header_bytes, whole: buffer, ..self.message }, content }
    }

    pub fn publication(&self, account: AccountId, header_options: &'a HeaderOptions<'a>) -> Publication<'a> {
        Publication {
            account,
            flags: header_options.flags,
            correlation_id: header_options.correlation_id,
            reply: Some(self.message.reply).filter(|reply| !reply.is_empty()),
            header_options,
            header_bytes: self.message.header_bytes as u32,
            payload: Payload::Copied(self.message.whole),
            ..Publication::EMPTY
        }
    }
}

/// Returns the subject of the stored message, if there is one, and the encoded [`StreamAnswer`].
fn native_answer<'a>(message: Outgoing<'a>, content: Content<'a>) -> (&'a str, Vec<u8>) {
    let ((headers, payload), empty) = (message.whole.split_at(message.header_bytes), StreamAnswer::default());
    let stored = StreamAnswer { is_message: true, headers, payload, ..empty };
    let answer = match content {
        Content::PubAck { stream, sequence, duplicate } => {
            StreamAnswer { stream, sequence, duplicate, ..empty }
        }
        Content::Delivery(info) => {
            let DeliveryInfo { stream, consumer, deliveries, consumer_sequence, pending, .. } = info;
            let stored = StreamAnswer { sequence: info.sequence, unix_nanos: info.unix_nanos, ..stored };
            StreamAnswer { stream, consumer, deliveries, consumer_sequence, pending, ..stored }
        }
        Content::Stored { stream, subject, sequence, unix_nanos, own_header_bytes: end } => {
            let headers = &if end == 0 { Vec::new() } else { [&headers[..end], b"\r\n"].concat() };
            return (subject, StreamAnswer { stream, sequence, unix_nanos, headers, ..stored }.to_bytes());
        }
        Content::NoResponders => StreamAnswer { status: 503, ..empty },
        Content::Response(Response { status, error, description, stream, consumer, sequence, pending }) => {
            StreamAnswer { status, error, description, stream, consumer, sequence, pending, ..empty }
        }
        _ => empty,
    };
    (message.shown, answer.to_bytes())
}
