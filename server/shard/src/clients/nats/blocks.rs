//! Finds blocks in NATS input: consecutive operations that only one stream receives. They are publishes with
//! any subjects, replies and headers, or the acks of one consumer, or direct gets.
//!
//! A block ends before any operation for which [`NatsClient::publish`] would do more than queue it for that
//! stream.

use super::NatsClient;
use crate::ack_groups::ack_format;
use crate::base::ids::{PublisherId, StreamTarget};
use crate::base::reserved::{self, ACKNOWLEDGEMENTS};
use crate::budget::steps::{BLOCK_STEPS, BYTES_PER_STEP, steps_of_text};
use crate::bus::Bus;
use crate::bus::durable_members::GROUP_ACKS;
use crate::bus::stream_hooks::BlockBuffers;
use crate::event::turn::Turn;
use crate::metrics::subject_counts::SubjectKey;
use crate::router::{Alike, MatchSet};
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::nats::{fast_header_publish, fast_publish};
use ringbolt_protocol::subject::Subject;
use ringbolt_protocol::{headers, swar};
use ringbolt_streams::block_prefix;

/// The destination of a block, as far as its subjects so far have shown it.
struct Route<'i> {
    target: StreamTarget,
    /// For requests: the prefix that all their subjects share.
    prefix: &'i str,
    /// The subject that was last matched in the router, and those that are like it.
    matched: &'i str,
    alike: Alike,
    /// The previous subject, which has passed all checks.
    last: &'i str,
}

impl NatsClient {
    /// Queues the blocks at the start of `input`. Returns the bytes consumed.
    #[inline(never)]
    pub(super) fn blocks(&mut self, input: &[u8], bus: &mut Bus, turn: &mut Turn<'_>) -> usize {
        let account = self.sender.account;
        let publisher = PublisherId { shard: bus.sinks.own, connection: self.sender.id };
        let is_plain = !(self.options.verbose || self.options.pedantic || bus.draining)
            && self.sender.is_fast_path
            && bus.accounts.access().account(account.0).is_some_and(|own| own.streams.is_some())
            && bus.accounts.mappings.of(account).is_none()
            && !bus.accounts.imports.involves(account)
            && (bus.fan_outs.is_empty() || !bus.fan_outs.has_queued(publisher));
        bus.sinks.may_have_block = false;
        let Some(hooks) = bus.stream_hooks.as_mut().filter(|_| is_plain && !input.is_empty()) else {
            return 0;
        };
        let mut buffers = hooks.blocks.take().unwrap_or_default();
        let mut consumed = 0;
        while turn.has_budget()
            && let Some((target, bytes)) = self.collect_block(&input[consumed..], &mut buffers, bus, turn)
        {
            bus.queue_block(target, (publisher, account), &buffers.writer, turn);
            consumed += bytes;
        }
        bus.stream_hooks.as_mut().expect("streams are enabled").blocks = Some(buffers);
        consumed
    }

    /// Fills the writer with one block. Returns its destination and the bytes consumed.
    fn collect_block(
        &mut self,
        input: &[u8],
        buffers: &mut BlockBuffers,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<(StreamTarget, usize)> {
        let bytes_max = bus.sinks.delivery.turns.of(bus.limits().outbox_segment_bytes / 2);
        let mut route = None;
        let (mut consumed, mut messages, mut payload_bytes) = (0, 0, 0);
        buffers.writer.clear();
        while consumed < bytes_max
            && turn.has_budget()
            && let Some((publish, length)) = fast_publish(&input[consumed..], &self.limits)
                .or_else(|| fast_header_publish(&input[consumed..], &self.limits))
            && let SubjectRef::Literal(subject) = publish.subject
            && let Some(reply) = plain_reply(&publish, bus)
            && let Some(route) = self.follow_route(&mut route, subject, &mut buffers.match_set, bus, turn)
            && route.takes(&publish)
        {
            let header_bytes = publish.header_bytes as usize;
            buffers.writer.push(route.last, reply, header_bytes, publish.payload);
            turn.charge(1 + length / BYTES_PER_STEP + steps_of_text(subject.len() + header_bytes));
            consumed += length;
            messages += 1;
            payload_bytes += publish.payload.len();
            if bus.traffic.sampler.is_due(1) {
                let key = SubjectKey::new(self.sender.account.0, route.last);
                bus.traffic.sample(&key, publish.payload.len() as u64);
            }
        }
        let target = route.filter(|_| messages > 0)?.target;
        turn.charge(BLOCK_STEPS);
        self.sender.count(messages, payload_bytes, turn);
        Some((target, consumed))
    }

    /// Checks the next subject of a block. Returns `None` if it is not permitted, or has other receivers.
    #[inline]
    fn follow_route<'i, 'r>(
        &self,
        route: &'r mut Option<Route<'i>>,
        text: &'i [u8],
        match_set: &mut MatchSet,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<&'r Route<'i>> {
        if route.as_ref().is_some_and(|route| swar::same(route.last.as_bytes(), text)) {
            return route.as_ref();
        }
        let subject = Subject::relaxed(text).ok()?;
        let last = subject.as_str();
        let is_permitted = self.sender.principal.rights.is_none() || self.sender.may_publish_to(text, turn);
        if !is_permitted || bus.requests.tracks(self.sender.account, last) {
            return None;
        }
        let router = &bus.accounts.namespace(self.sender.account).router;
        let is_known = route.as_ref().is_some_and(|route| router.is_alike(route.alike, route.matched, last));
        if !is_known {
            let alike = router.match_alike(subject, match_set);
            turn.charge(match_set.walk_steps());
            let target = match_set.only_stream()?;
            let prefix = match route {
                Some(route) if route.target != target => return None,
                Some(route) => route.prefix,
                None if target == StreamTarget::Api => request_prefix(last)?,
                None => "",
            };
            *route = Some(Route { target, prefix, matched: last, alike, last: "" });
        }
        let route = route.as_mut().filter(|route| route.allows(last))?;
        route.last = last;
        Some(route)
    }
}

impl Route<'_> {
    /// Whether nothing intercepts a subject that the router sends to the target.
    #[inline]
    fn allows(&self, subject: &str) -> bool {
        match self.target {
            StreamTarget::Api => subject
                .as_bytes()
                .get(..self.prefix.len())
                .is_some_and(|own| swar::same(own, self.prefix.as_bytes())),
            StreamTarget::Stream(_) => {
                !subject.starts_with(['$', '_']) || subject.starts_with("$KV.") || subject.starts_with("$O.")
            }
            StreamTarget::Inbox(_) => false,
        }
    }

    /// Requests in a block have no headers, and acks have no reply subject.
    #[inline]
    fn takes(&self, publish: &Publish<'_>) -> bool {
        let wants_confirmation =
            publish.reply.is_some() && self.prefix.as_bytes().starts_with(ACKNOWLEDGEMENTS);
        self.target != StreamTarget::Api || publish.header_bytes == 0 && !wants_confirmation
    }
}

/// The prefix of a request that may begin a block. The shard itself handles the acks of queue groups.
fn request_prefix(subject: &str) -> Option<&str> {
    let is_of_group = subject.starts_with(GROUP_ACKS) || subject.starts_with(ack_format::PREFIX);
    block_prefix(subject).filter(|_| !is_of_group).map(|bytes| &subject[..bytes])
}

/// The reply subject, which may be empty. `None` if the reply, the headers or the size need a closer look.
#[inline]
fn plain_reply<'i>(publish: &Publish<'i>, bus: &Bus) -> Option<&'i str> {
    let block = &publish.payload[..publish.header_bytes as usize];
    let is_plain = publish.payload.len() < bus.limits().shared_payload_bytes_min
        && (block.is_empty() || !bus.accounts.reads_trace_parents && headers::is_inert(block));
    match publish.reply {
        None => is_plain.then_some(""),
        Some(reply) => str::from_utf8(reply).ok().filter(|_| is_plain && !reserved::refuses_reply(reply)),
    }
}
