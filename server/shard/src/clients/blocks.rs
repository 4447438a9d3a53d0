//! Finds blocks in a client's input: consecutive operations that only one stream receives. They are publishes
//! with any subjects, replies and headers, or the acks or pulls of one consumer, or gets.
//!
//! A block ends before any operation for which the dialect's `publish` would do more than queue it for that
//! stream.

use super::sender::Sender;
use crate::base::ids::{PublisherId, StreamTarget};
use crate::base::reserved;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{BLOCK_STEPS, BYTES_PER_STEP, steps_of_text};
use crate::bus::Bus;
use crate::bus::stream_blocks::{SINGLE_REQUESTS_MAX, is_served_together, request_prefix};
use crate::bus::stream_hooks::BlockBuffers;
use crate::event::turn::Turn;
use crate::metrics::subject_counts::SubjectKey;
use crate::router::{Alike, MatchSet};
use ringbolt_protocol::command::{Publish, SubjectRef};
use ringbolt_protocol::subject::{Subject, SubjectError};
use ringbolt_protocol::swar;

/// An operation that may join a block as far as its dialect is concerned.
pub struct Candidate<'i> {
    pub publish: Publish<'i>,
    /// The validated reply subject, or empty.
    pub reply: &'i str,
    /// The length of the operation.
    pub bytes: usize,
}

/// The destination of a block, as far as its subjects so far have shown it.
struct Route<'i> {
    target: StreamTarget,
    /// For requests: their [`request_prefix`].
    prefix: &'i str,
    /// The subject that was last matched in the router, and those that are like it.
    matched: &'i str,
    alike: Alike,
    /// The previous subject, which has passed all checks.
    last: &'i str,
}

impl Sender {
    /// Queues the blocks at the start of `input`, and returns the bytes consumed. `dialect` has the functions
    /// that read an operation and that validate a subject.
    #[inline]
    pub(super) fn queue_blocks<'i, R, V>(
        &mut self,
        input: &'i [u8],
        dialect: (R, V),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> usize
    where
        R: Fn(&'i [u8]) -> Option<Candidate<'i>>,
        V: Fn(&'i [u8]) -> Result<Subject<'i>, SubjectError>,
    {
        let publisher = PublisherId { shard: bus.sinks.own, connection: self.id };
        let is_plain = !input.is_empty()
            && !bus.draining
            && bus.accounts.access().account(self.account.0).is_some_and(|own| own.streams.is_some())
            && (bus.fan_outs.is_empty() || !bus.fan_outs.has_queued(publisher));
        let Some(hooks) = bus.stream_hooks.as_mut().filter(|_| is_plain) else { return 0 };
        let mut buffers = hooks.blocks.take().unwrap_or_default();
        let mut consumed = 0;
        while turn.has_budget()
            && consumed < input.len()
            && let Some((target, bytes)) =
                self.collect_block(&input[consumed..], &dialect, &mut buffers, bus, turn)
        {
            bus.queue_block(target, (publisher, self.account), &buffers.writer, turn);
            consumed += bytes;
        }
        bus.stream_hooks.as_mut().expect("streams are enabled").blocks = Some(buffers);
        consumed
    }

    /// Fills the writer with one block. Returns its destination and the bytes consumed.
    fn collect_block<'i, R, V>(
        &mut self,
        input: &'i [u8],
        (read, validate): &(R, V),
        BlockBuffers { writer, match_set }: &mut BlockBuffers,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<(StreamTarget, usize)>
    where
        R: Fn(&'i [u8]) -> Option<Candidate<'i>>,
        V: Fn(&'i [u8]) -> Result<Subject<'i>, SubjectError>,
    {
        let bytes_max = bus.sinks.delivery.turns.of(bus.limits().outbox_segment_bytes / 2);
        let allowance = self.allowance(bus, turn);
        let mut route = None;
        let mut requests = None;
        let (mut consumed, mut messages, mut payload_bytes) = (0, 0, 0);
        writer.clear();
        while consumed < bytes_max
            && turn.has_budget()
            && allowance.admits(messages, payload_bytes)
            && let Some(Candidate { publish, reply, bytes }) = read(&input[consumed..])
            && let SubjectRef::Literal(subject) = publish.subject
            && self.is_plain(&publish, bus)
            && let Some(route) = self.follow_route(&mut route, (subject, validate), match_set, bus, turn)
            && (route.target != StreamTarget::Api
                || requests.get_or_insert_with(|| Requests::like(route.last, reply)).take(&publish, messages))
            && writer.correlate(publish.correlation_id)
        {
            let header_bytes = publish.header_bytes as usize;
            writer.push(route.last, reply, header_bytes, publish.payload);
            turn.charge(1 + bytes / BYTES_PER_STEP + steps_of_text(subject.len() + header_bytes));
            consumed += bytes;
            messages += 1;
            payload_bytes += publish.payload.len();
            if bus.traffic.sampler.is_due(1) {
                let key = SubjectKey::new(self.account.0, route.last);
                bus.traffic.sample(&key, publish.payload.len() as u64);
            }
        }
        let target = route.filter(|_| messages > 0)?.target;
        turn.charge(BLOCK_STEPS);
        self.count_run(messages, payload_bytes, bus, turn);
        Some((target, consumed))
    }

    /// False if the size, the headers or the reply subject need a closer look.
    #[inline(always)]
    fn is_plain(&self, publish: &Publish<'_>, bus: &Bus) -> bool {
        let block = &publish.payload[..publish.header_bytes as usize];
        publish.payload.len() < bus.limits().shared_payload_bytes_min
            && (block.is_empty() || bus.ignores_headers(self.account, block))
            && !publish.reply.is_some_and(reserved::refuses_reply)
    }

    /// Checks the next subject of a block. Returns `None` if it is not permitted, or has other receivers.
    #[inline]
    fn follow_route<'i, 'r>(
        &self,
        route: &'r mut Option<Route<'i>>,
        (text, validate): (&'i [u8], impl Fn(&'i [u8]) -> Result<Subject<'i>, SubjectError>),
        match_set: &mut MatchSet,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Option<&'r Route<'i>> {
        if route.as_ref().is_some_and(|route| swar::same(route.last.as_bytes(), text)) {
            return route.as_ref();
        }
        let subject = validate(text).ok()?;
        let last = subject.as_str();
        let is_permitted = self.principal.rights.is_none() || self.may_publish_to(text, turn);
        if !is_permitted || bus.requests.tracks(self.account, last) {
            return None;
        }
        let router = &bus.accounts.namespace(self.account).router;
        let is_known = route.as_ref().is_some_and(|route| router.is_alike(route.alike, route.matched, last));
        if !is_known {
            // The requests of tasks form no blocks, and need not be matched twice.
            if is_task_request(last) {
                return None;
            }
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
    #[inline(always)]
    fn allows(&self, subject: &str) -> bool {
        match self.target {
            StreamTarget::Api if !self.prefix.ends_with('.') => subject == self.prefix,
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
}

/// What the first request of a block decides for the others.
struct Requests {
    have_replies: bool,
    count_max: u64,
}

impl Requests {
    fn like(subject: &str, reply: &str) -> Requests {
        let count_max = if is_served_together(subject, reply) { u64::MAX } else { SINGLE_REQUESTS_MAX };
        Requests { have_replies: !reply.is_empty(), count_max }
    }

    /// Whether a request may follow `count` others. Acks with and without a reply have different windows.
    #[inline]
    fn take(&self, publish: &Publish<'_>, count: u64) -> bool {
        publish.header_bytes == 0 && publish.reply.is_some() == self.have_replies && count < self.count_max
    }
}
