//! Encodes messages for a link, and passes them to its outbox on this shard or another.

use super::backlog::Backlog;
use super::state::Job;
use crate::base::ids::{ConnectionId, ShardId, ShardSet};
use crate::base::reserved;
use crate::budget::steps::steps_of;
use crate::bus::fan_out::FanOut;
use crate::bus::sinks::Sinks;
use crate::bus::submission_ages;
use crate::bus::task_guards::{is_hidden_from, with_denials};
use crate::bus::tracing::recording::{DISABLED, Rewritten};
use crate::cluster::Role;
use crate::cluster::gateway::{PREFIX_BYTES, ReplyPrefix};
use crate::cluster::link::{LINE_BYTES_MAX, Link, LinkId};
use crate::cluster::notes::Note;
use crate::delivery::run::Run;
use crate::delivery::write_link::Frames;
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::mesh::Forwarded;
use crate::message::mesh_batch::{Forward, Recipient, Record, Routing};
use crate::message::origin::{PRIVATE_ANSWER, PRIVATE_REQUEST, Requester};
use crate::message::retained::Cause;
use crate::message::{HeaderOptions, Message, Payload, Publication, TRACE_DESTINATION, TRACE_DISABLED};
use crate::metrics::Counter;
use crate::monitoring::traces::Ticket;
use crate::router::MatchSet;
use ringbolt_protocol::headers;
use ringbolt_protocol::nats::encode::CRLF;
use ringbolt_protocol::nats::link::{Head, encode, is_word};
use serde::{Deserialize, Serialize};
use std::rc::Rc;

/// The outbox size at which stream consumers wait for a link.
const CONGESTION_BYTES_MAX: usize = 4 << 20;

/// What another shard does with the message that follows this record.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Relay<'a> {
    Frames(#[serde(borrow)] Frames<'a>),
    /// Deliver it under the stored subject that its reply carries.
    Delivery,
    /// Take it into an ack group, and answer the peer with this ticket.
    Offer(&'a str, Option<Cause>),
    /// Deliver it, and report its recipients.
    Traced(Ticket),
    /// Deliver it only to this client, or over this link to the origin behind it.
    PrivateAnswer(ConnectionId, &'a str),
    /// Find a permitted member of its group. The text is the origin of a private request, or empty.
    Search(#[serde(borrow)] Search<'a>, &'a str),
}

/// The progress of one message's search for a permitted member.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize)]
pub struct Search<'a> {
    pub group: &'a str,
    /// The hashes of the servers that the message has left, in order and separated by spaces.
    pub visited: &'a str,
    /// The shards of this server whose members have not taken it.
    pub tried: ShardSet,
    /// The shard whose members are next, if one has been chosen.
    pub next: Option<ShardId>,
}

impl FanOut<'_> {
    /// Sends one frame of a message that this server does not trace. Returns whether it was queued.
    #[inline]
    pub fn send_on(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        if message.publication.header_bytes > 0 {
            return self.send_without_trace(link, queues, message, turn);
        }
        self.send_as_is(link, queues, message, turn)
    }

    /// A peer would publish a report to the trace destination, for which no permission has been checked.
    #[inline(never)]
    fn send_without_trace(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let publication = message.publication;
        if headers::find(publication.parts().0, TRACE_DESTINATION).is_none_or(|to| to == TRACE_DISABLED) {
            return self.send_as_is(link, queues, message, turn);
        }
        let copy = Rewritten::new(publication, &[DISABLED], turn);
        self.send_as_is(link, queues, &Message { publication: &copy.of(publication), ..*message }, turn)
    }

    /// Like [`FanOut::send_on`], but keeps a trace destination.
    #[inline]
    pub fn send_as_is(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Publication { flags, correlation_id, header_options, publisher, .. } = *message.publication;
        let lacks_headers = headers::needed(flags, correlation_id)
            && (header_options.flags, header_options.correlation_id)
                != (flags.without_layout_bits(), correlation_id);
        if publisher.is_server() && !server_may_send(message, queues) {
            turn.counters.add(Counter::DropsLink, 1);
            return false;
        }
        if lacks_headers || !link.takes_headers {
            return self.with_other_headers(link, queues, message, turn);
        }
        self.frame(link, queues, message, turn)
    }

    /// Writes a native message's flags and correlation id as headers, or removes headers for a very old peer.
    #[cold]
    #[inline(never)]
    fn with_other_headers(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (publication, mut whole) = (message.publication, Vec::new());
        let (block, body) = publication.parts();
        if link.takes_headers {
            headers::write(publication.flags, publication.correlation_id, block, &mut whole);
        }
        let header_bytes = whole.len() as u32;
        whole.extend_from_slice(body);
        turn.charge(steps_of(2 * whole.len()));
        let publication =
            &Publication { header_bytes, payload: Payload::Copied(&whole), backing: None, ..*publication };
        self.frame(link, queues, &Message { publication, ..*message }, turn)
    }

    #[inline]
    fn frame(&mut self, link: &Link, queues: &[u8], message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        match message.subject.as_bytes() {
            [b'$', b'T' | b'D', ..] => self.frame_for_tasks(link, queues, message, turn),
            [b'$', b'J', b'S', b'.', b'A', b'C', ..] if !link.is_trusted => {
                self.frame_for_tasks(link, queues, message, turn)
            }
            _ => self.write_frame(link, queues, message, turn),
        }
    }

    /// Applies the link's rules to the task behind a request, a result, an event or a dead letter.
    #[inline(never)]
    fn frame_for_tasks(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Message { subject, publication } = *message;
        let copy = with_denials(&link.outgoing.0, subject, publication, turn);
        if is_hidden_from(link, message, turn) || copy.is_some() && !link.takes_headers {
            return false;
        }
        let publication = &copy.as_ref().map_or(*publication, |copy| copy.of(publication));
        let shard = (&self.sinks.delivery, self.sinks.own);
        let aged = submission_ages::for_link(&Message { subject, publication }, shard, turn);
        let aged = aged.as_ref().map(|aged| aged.of(publication));
        let fits = |aged: &&Publication<'_>| {
            link.takes_headers && aged.payload.bytes().len() <= link.payload_bytes_max
        };
        let publication = aged.as_ref().filter(fits).unwrap_or(publication);
        let origin = self.sinks.origin_of_task_request(message);
        let requester = origin.as_deref().map_or(publication.header_options.requester, Requester::named);
        let header_options = &HeaderOptions { requester, ..*publication.header_options };
        let publication = &Publication { header_options, ..*publication };
        self.write_frame(link, queues, &Message { subject, publication }, turn)
    }

    fn write_frame(
        &mut self,
        link: &Link,
        queues: &[u8],
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (mut line, bytes) =
            (std::mem::take(&mut self.sinks.links.line), message.publication.payload.bytes().len());
        line.clear();
        let head = &Head { queues, ..self.head(link, message) };
        if head.reply.is_empty() {
            encode::message_line(&mut line, link.framing, head, bytes);
        } else {
            self.request_line(&mut line, link, (head, message), turn);
        }
        // An ack group turns an expired message into a dead letter, so it must arrive.
        let deadline = message.publication.header_options.deadline.filter(|_| queues.is_empty());
        let frames = Frames {
            connection: link.id.connection,
            line: &line,
            messages: 1,
            payload_bytes: bytes as u64,
            deadline,
        };
        let fits = bytes <= link.payload_bytes_max && line.len() <= LINE_BYTES_MAX;
        turn.counters.add(Counter::DropsLink, u64::from(!fits));
        let taken = fits && self.send_frames(link.id.shard, &frames, message, turn);
        self.sinks.links.line = line;
        taken
    }

    /// Writes the line of a request, with its origin if it is private.
    #[inline(never)]
    fn request_line(
        &self,
        line: &mut Vec<u8>,
        link: &Link,
        (head, message): (&Head<'_>, &Message<'_>),
        turn: &Turn<'_>,
    ) {
        let publication = message.publication;
        let is_private = publication.header_options.requester.is_private() && link.is_ringbolt;
        let with_origin = is_private.then(|| self.queues_with_origin(head.queues, publication));
        let head = &Head { queues: with_origin.as_deref().unwrap_or(head.queues), ..*head };
        if link.gateway.is_in_supercluster {
            self.line_in_supercluster(line, link, (head, message), turn);
        } else {
            encode::message_line(line, link.framing, head, publication.payload.bytes().len());
        }
    }

    #[inline(never)]
    fn queues_with_origin(&self, queues: &[u8], publication: &Publication<'_>) -> Vec<u8> {
        let separator = if queues.is_empty() { "" } else { " " };
        let origin = self.sinks.origin_of(publication);
        [queues, separator.as_bytes(), PRIVATE_REQUEST.as_bytes(), origin.as_bytes()].concat()
    }

    /// Writes the line of a request, whose reply subject gets a prefix if its interest may be unknown there.
    #[inline(never)]
    fn line_in_supercluster(
        &self,
        line: &mut Vec<u8>,
        link: &Link,
        (head, Message { publication, .. }): (&Head<'_>, &Message<'_>),
        turn: &Turn<'_>,
    ) {
        let links = &self.sinks.links;
        // The interest in a consumer's acknowledgements is as old as its stream.
        let is_new = || {
            !head.reply.starts_with(b"$JS.")
                && !ReplyPrefix::starts(head.reply)
                && links.recent.may_match(publication.account, head.reply, turn.now)
        };
        let prefix = match link.role {
            Role::Outbound => links.reply_prefix.filter(|_| is_new()),
            _ => publication.source().reply_prefix.copied(),
        };
        let prefixed = prefix.map(|prefix| prefix.before(head.reply));
        let head = &Head { reply: prefixed.as_deref().unwrap_or(head.reply), ..*head };
        encode::message_line(line, link.framing, head, publication.payload.bytes().len());
    }

    #[inline(always)]
    fn head<'a>(&'a self, link: &Link, message: &Message<'a>) -> Head<'a> {
        let publication = message.publication;
        Head {
            origin: if link.takes_origins { publication.source().origin } else { b"" },
            account: self.sinks.links.name_of(publication.account).as_bytes(),
            subject: message.subject.as_bytes(),
            reply: publication.reply.unwrap_or_default(),
            queues: b"",
            header_bytes: publication.header_bytes as usize,
        }
    }

    /// Sends a run to each peer in one piece. It must not be mixed, and peers must have no queue groups.
    #[inline(never)]
    pub fn run_to_peers(
        &mut self,
        match_set: &MatchSet,
        run: &Run<'_>,
        common: &Message<'_>,
        turn: &mut Turn<'_>,
    ) {
        let source = common.publication.source();
        for of_link in match_set.peers.all().chunk_by(|one, other| one.link == other.link) {
            let link = &*of_link[0].link;
            turn.charge(of_link.len() * (1 + link.outgoing.steps()));
            if !of_link.iter().any(|peer| source.reaches(peer, common.subject)) {
                continue;
            }
            let bytes_max = link.payload_bytes_max.min(2 * self.sinks.limits.outbox_segment_bytes);
            let may_need_prefix = link.gateway.is_in_supercluster && common.publication.reply.is_some();
            if run.needs_headers(common.publication)
                || run.bytes_to(common.subject) > bytes_max
                || may_need_prefix
            {
                run.each(common, |message| {
                    self.send_on(link, b"", message, turn);
                });
                continue;
            }
            let links = &mut self.sinks.links;
            let (mut line, mut all) = (std::mem::take(&mut links.line), std::mem::take(&mut links.frames));
            line.clear();
            all.clear();
            encode::message_line_start(&mut line, link.framing, &self.head(link, common));
            run.write_lines(&line, &mut all);
            let publication = &Publication {
                payload: Payload::Copied(&all[..all.len() - CRLF.len()]),
                ..*common.publication
            };
            let (messages, payload_bytes) = (run.messages(), run.payload_bytes as u64);
            let frames =
                Frames { connection: link.id.connection, line: b"", messages, payload_bytes, deadline: None };
            self.send_frames(link.id.shard, &frames, &Message { publication, ..*common }, turn);
            (self.sinks.links.line, self.sinks.links.frames) = (line, all);
        }
    }

    #[inline]
    fn send_frames(
        &mut self,
        shard: ShardId,
        frames: &Frames<'_>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        if shard == self.sinks.own {
            self.sinks.queue_frames(frames, message, turn)
        } else {
            self.relay((shard, None), &Relay::Frames(*frames), message, turn)
        }
    }

    /// Forwards a message to another shard, with the lanes and backpressure of any other.
    #[inline(never)]
    pub fn relay(
        &mut self,
        (shard, group): (ShardId, Option<&str>),
        relay: &Relay<'_>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let bytes = &mut self.sinks.links.record;
        bytes.clear();
        postcard::to_io(relay, &mut *bytes).expect("writing to a vector cannot fail");
        let FanOut { subject_hash, hops, .. } = *self;
        let way =
            Routing { subject_hash, plain: group.is_none(), recipient: group.map(Recipient::Group), hops };
        match self.sinks.mesh.relay(shard, &Record::Relay { bytes }, &Forward { message, way }, turn) {
            Forwarded::Taken => true,
            forwarded => self.apply_mesh_backpressure(forwarded, message.publication, turn),
        }
    }
}

/// The subjects of clients have passed a parser, but those of the server may come from JSON. The peer also
/// cannot tell that the server has published a message, and would take it for a client's request.
#[inline(never)]
fn server_may_send(message: &Message<'_>, queues: &[u8]) -> bool {
    let prefix_bytes = ReplyPrefix::split(message.subject.as_bytes()).map_or(0, |_| PREFIX_BYTES);
    is_word(message.subject.as_bytes())
        && message.publication.reply.is_none_or(is_word)
        && (!reserved::is_api_request(&message.subject[prefix_bytes..])
            || queues.starts_with(PRIVATE_ANSWER.as_bytes()))
}

impl Sinks {
    pub(super) fn congestion_bytes(&self) -> usize {
        CONGESTION_BYTES_MAX.min(self.limits.outbox_bytes_max / 4)
    }

    #[inline]
    pub(super) fn queue_frames(
        &mut self,
        frames: &Frames<'_>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let policy = || match self.links.ports.get(&frames.connection) {
            Some(port) => port.backlog.policy(&port.link, &self.limits),
            None => SlowConsumerPolicy::Hold,
        };
        let queued = self.delivery.write_frames(frames, message, policy, turn);
        match queued {
            None => turn.count_drops(Counter::DropsLink, frames.messages, message),
            Some(bytes) if bytes > self.congestion_bytes() => {
                self.report_congestion(frames.connection, bytes - frames.bytes(message), bytes, turn);
            }
            Some(_) => {}
        }
        queued.is_some()
    }

    /// Takes the size of a link's outbox before and after a write.
    #[cold]
    fn report_congestion(&mut self, id: ConnectionId, before: usize, after: usize, turn: &mut Turn<'_>) {
        let was_congested = before > self.congestion_bytes();
        let port = self.links.ports.get_mut(&id).expect("the link was established");
        if was_congested && port.link.is_congested.get() {
            port.backlog.record(before, after, self.limits.outbox_bytes_max, turn.now);
        } else {
            port.backlog = Backlog::new(after, turn.now);
        }
        let link = Rc::clone(&port.link);
        if !link.is_congested.replace(true) {
            self.tell_other_shards(&Note::Congested(link.id, true), turn);
            self.links.jobs.push_back(Job::Watch(link));
        }
    }

    /// Sends a reply to one connection, if that is a link. An inbound gateway is answered on the outbound
    /// one.
    #[cold]
    pub fn reply_on_link(&mut self, id: LinkId, queues: &[u8], message: &Message<'_>, turn: &mut Turn<'_>) {
        let link = self.links.directory.get(&id).and_then(|link| match link.role {
            Role::Inbound => self.links.outbound_with(link.gateway.hash),
            _ => Some(link),
        });
        if let Some(link) = link.filter(|link| link.may_send(message.subject)).cloned() {
            FanOut { sinks: self, subject_hash: 0, hops: 0, foreign: false }
                .send_on(&link, queues, message, turn);
        }
    }
}
