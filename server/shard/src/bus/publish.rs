//! Publishing: matches a subject and starts the fan-out, for clients, other shards and the server itself.

use super::Bus;
use super::bulk_write::BulkWrite;
use super::fan_out::FanOut;
use super::sinks::Sinks;
use super::tracing::recording::Recording;
use crate::accounts::imports::Hop;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::base::task_requests::is_task_request;
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::{RESERVE_SHARE_STEPS, steps_of, steps_of_filling, steps_of_text};
use crate::delivery::buffer_pool::is_loose;
use crate::delivery::run::COMMON_BYTES_MIN;
use crate::event::turn::Turn;
use crate::message::mesh_batch::MeshPublish;
use crate::message::opaque_headers::is_opaque;
use crate::message::source::Source;
use crate::message::{HeaderOptions, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::metrics::subject_counts::SubjectKey;
use crate::router::{MatchSet, Size};
use bytes::Bytes;
use ringbolt_protocol::subject::Subject;

/// Limit on the subscribers searched for those of one client.
const SEARCHED_SUBSCRIBERS_MAX: usize = 1 << 10;
/// Messages are deferred by choice only below this fraction of shard memory, far below the drop limit.
const DEFERRED_MEMORY_DIVISOR: usize = 16;

impl Bus {
    /// Delivers a message to all subscribers. Returns whether one took it or it became a dead letter.
    #[inline(always)]
    pub fn publish(&mut self, publication: &Publication<'_>, turn: &mut Turn<'_>) -> bool {
        let account = publication.account;
        debug_assert!(
            publication.header_bytes as usize <= publication.payload.bytes().len(),
            "headers exceed the payload"
        );
        if self.traffic.sampler.is_due(1) {
            self.sample_subject(publication, publication.payload.bytes().len() as u64);
        }
        if publication.header_bytes > 0 && publication.header_options.need_attention()
            || self.accounts.exports(account, publication.subject)
            || !self.requests.is_idle()
        {
            return self.publish_slow_path(publication, None, turn);
        }
        self.publish_in_account(publication, None, turn)
    }

    #[cold]
    #[inline(never)]
    pub(super) fn sample_subject(&mut self, publication: &Publication<'_>, message_bytes: u64) {
        let subject = self.accounts.namespace(publication.account).subjects.text(publication.subject);
        self.traffic.sample(&SubjectKey::new(publication.account.0, subject), message_bytes);
    }

    /// The slow path of [`Bus::publish`], for header options, exports and tracked requests.
    #[cold]
    #[inline(never)]
    pub(super) fn publish_slow_path(
        &mut self,
        publication: &Publication<'_>,
        trace: Option<&Recording>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let is_only = publication.header_options.is_trace;
        if is_only && trace.is_none() {
            return true;
        }
        let shared = worth_sharing(publication, self.sinks.limits.shared_payload_bytes_min);
        let mut publication = &with_payload(publication, shared.as_ref());
        let late = if is_only { None } else { self.late_reply_requester(publication, turn) };
        let goes_on = self.accounts.exports(publication.account, publication.subject);
        let (importers, source, header_options, with_importers);
        if goes_on
            && self.sinks.links.is_enabled
            && let (subject, _, match_set) =
                self.accounts.namespace(publication.account).match_set(publication.subject)
            && match_set.peers.has_groups()
        {
            let subject = subject.to_owned();
            importers = self.importing_groups(publication.account, &subject, turn);
            source = Source { importers: Some(&importers), ..*publication.source() };
            header_options = HeaderOptions { source: Some(&source), ..*publication.header_options };
            with_importers = Publication { header_options: &header_options, ..*publication };
            publication = &with_importers;
        }
        let mut taken = match trace {
            None => self.publish_in_account(publication, late, turn),
            Some(trace) => self.publish_traced(publication, late, trace, turn),
        };
        if goes_on || publication.header_options.dead_letter_if_unroutable {
            let (subject, _, _) = self.accounts.namespace(publication.account).match_set(publication.subject);
            // Further lookups may reuse the subject's id.
            let subject = subject.to_owned();
            if goes_on {
                let trace_destination = trace.map(|trace| trace.destination.clone());
                let hop =
                    Hop { trace_destination, ..Hop::first(publication.account, &subject, publication.reply) };
                let mut hops = self.next_hops(&hop, turn);
                // In a cluster or a supercluster, the requester's server applies service imports.
                hops.retain(|hop| {
                    !hop.is_request || publication.source().link.is_none_or(|link| link.is_leaf())
                });
                taken |= self.publish_across_accounts(hops, publication, trace, turn);
            }
            // The subscribers of dead letters must not get a task request either.
            let wants_letter =
                publication.header_options.dead_letter_if_unroutable && !is_task_request(&subject);
            if !taken && !is_only && wants_letter {
                self.dead_letter_unroutable(&Message { subject: &subject, publication }, turn);
                return true;
            }
        }
        if taken && !is_only && publication.header_bytes > 0 && publication.source().link.is_none() {
            // The deadline in a task request is the task's, and its answer reports that it has passed.
            let subjects = &self.accounts.namespace(publication.account).subjects;
            if publication.header_options.deadline.is_none()
                || !is_task_request(subjects.text(publication.subject))
            {
                let most = self.sinks.limits.requests_bytes_max();
                self.requests.track_if_requested(publication, most, turn);
            }
        }
        taken
    }

    /// If the message is a late reply, returns the requester, which is skipped but counts as a recipient.
    fn late_reply_requester(
        &mut self,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<ConnectionId> {
        if self.requests.is_idle() {
            return None;
        }
        let account = publication.account;
        let (subject, _, match_set) = self.accounts.namespace(account).match_set(publication.subject);
        if !self.requests.tracks(account, subject) {
            return None;
        }
        // An incrementally delivered reply would arrive after the end-of-gather marker.
        if self.sinks.delivery.is_large_fan_out(match_set, publication.size(subject), turn) {
            self.requests.answer_calls(account, subject, publication, turn);
            return None;
        }
        self.requests.late(account, subject, publication, turn)
    }

    /// Delivers within the publisher's account, but not to `except`.
    #[inline]
    pub(super) fn publish_in_account(
        &mut self,
        publication: &Publication<'_>,
        except: Option<ConnectionId>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let namespace = self.accounts.namespace(publication.account);
        let (subject, subject_hash, match_set) =
            namespace.subjects.match_set(publication.subject, &namespace.router);
        if match_set.is_costly() {
            turn.charge(match_set.walk_steps());
            let size = publication.size(subject);
            // Once a message has overspent the event's budget, later ones are queued in order.
            let waits = turn.overspent() > self.sinks.limits.piece_steps.into()
                || !self.fan_outs.is_empty() && self.fan_outs.has_queued(publication.publisher)
                || is_late_fan_out(match_set, size, &self.sinks)
                    && !self.requests.tracks(publication.account, subject);
            if self.sinks.delivery.is_large_fan_out(match_set, size, turn)
                || waits && !publication.publisher.is_server() && !match_set.is_empty()
            {
                return self.publish_incrementally(publication, except, turn);
            }
            turn.charge(match_set.steps(size.sent_bytes()));
            if except.is_none()
                && let Some(writing) = bulk_write_for(match_set, publication, &self.sinks)
            {
                return self.publish_to_many(publication, writing, turn);
            }
        }
        if match_set.is_empty() {
            return except.is_some();
        }
        let (shared, with_shared);
        let mut publication = publication;
        let min = self.sinks.limits.shared_payload_bytes_min;
        if let Some(bytes) = worth_sharing(publication, min) {
            shared = bytes;
            with_shared = Publication { payload: Payload::Shared(&shared), ..*publication };
            publication = &with_shared;
        }
        let message = Message { subject, publication };
        let foreign = match_set.foreign || publication.foreign;
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign };
        match except {
            None => fan_out.everyone(match_set, &message, turn),
            Some(requester) => {
                fan_out.everyone_but(requester, match_set, &message, turn);
                true
            }
        }
    }

    /// Delivers within the publisher's account to many plain subscriptions.
    #[cold]
    #[inline(never)]
    fn publish_to_many(
        &mut self,
        publication: &Publication<'_>,
        writing: BulkWrite,
        turn: &mut Turn<'_>,
    ) -> bool {
        // Needed by the subscribers that cannot share one encoding.
        let shared = worth_sharing(publication, self.sinks.limits.shared_payload_bytes_min);
        let publication = &with_payload(publication, shared.as_ref());
        let namespace = self.accounts.namespace(publication.account);
        let (subject, subject_hash, match_set) =
            namespace.subjects.match_set(publication.subject, &namespace.router);
        let message = Message { subject, publication };
        let foreign = match_set.foreign || publication.foreign;
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign };
        fan_out.plain_many(match_set, writing, &message, turn) | fan_out.elsewhere(match_set, &message, turn)
    }

    /// Delivers a server message only to the plain subscriptions of one client.
    #[cold]
    pub fn send_to_client(
        &mut self,
        client: ConnectionId,
        subject: &str,
        publication: &Publication<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Ok(subject) = Subject::relaxed(subject.as_bytes()) else { return };
        let namespace = self.accounts.namespace(publication.account);
        let subject_id = namespace.subjects.resolve(subject);
        let (subject, _, match_set) = namespace.match_set(subject_id);
        let publication = Publication { subject: subject_id, ..*publication };
        let message = Message { subject, publication: &publication };
        self.sinks.reply_on_link(
            PublisherId { shard: self.sinks.own, connection: client },
            b"",
            &message,
            turn,
        );
        // Reply subjects have few subscribers.
        turn.charge(match_set.plain.len().min(SEARCHED_SUBSCRIBERS_MAX));
        for &target in
            match_set.plain.iter().take(SEARCHED_SUBSCRIBERS_MAX).filter(|target| target.slot == client.slot)
        {
            self.sinks.delivery.deliver(target, &message, turn);
        }
    }

    /// Delivers a message from another shard. Returns true if it must be deferred instead, which `now`
    /// forbids.
    #[inline(always)]
    pub fn publish_from_shard(&mut self, publish: MeshPublish<'_>, now: bool, turn: &mut Turn<'_>) -> bool {
        let MeshPublish { subject, mut publication, mut way } = publish;
        let (payload, read);
        if publication.header_bytes > 0 {
            payload = publication.payload;
            let block = &payload.bytes()[..publication.header_bytes as usize];
            if !is_opaque(block) {
                read = HeaderOptions::read(block, self.identity.unix_epoch_nanos);
                publication.header_options = &read;
            }
            turn.charge(steps_of_text(block.len()));
            if !now && self.accounts.access().span_percent > 0 {
                self.record_arrival(subject, publication, turn);
            }
        }
        // The settings that add the account have not arrived yet, so it has no local clients.
        let Some(namespace) = self.accounts.known_namespace(publication.account) else { return false };
        publication.subject = namespace.subjects.resolve_of_shard(subject, way.subject_hash);
        let (subject, subject_hash, match_set) =
            namespace.subjects.match_set(publication.subject, &namespace.router);
        turn.charge(steps_of(0));
        if match_set.is_costly() {
            if should_defer(match_set, publication.size(subject), !now, &self.sinks, turn) {
                return true;
            }
            if let Some(writing) = bulk_write_for(match_set, &publication, &self.sinks)
                && way.plain
                && !self.requests.tracks(publication.account, subject)
            {
                let foreign = match_set.foreign || self.sinks.delivery.is_foreign(publication.reply);
                let (message, sinks) = (Message { subject, publication: &publication }, &mut self.sinks);
                let mut fan_out = FanOut { sinks, subject_hash, hops: way.hops, foreign };
                fan_out.plain_many(match_set, writing, &message, turn);
                way.plain = false;
            }
        }
        let late = if way.plain && self.requests.tracks(publication.account, subject) {
            self.requests.late(publication.account, subject, &publication, turn)
        } else {
            None
        };
        let foreign = match_set.foreign || self.sinks.delivery.is_foreign(publication.reply);
        let message = Message { subject, publication: &publication };
        let sinks = &mut self.sinks;
        let mut fan_out = FanOut { sinks, subject_hash, hops: way.hops, foreign };
        match late {
            Some(requester) if way.plain => fan_out.plain_but(requester, match_set, &message, turn),
            None if way.plain => {
                fan_out.plain(match_set, &message, turn);
            }
            _ => {}
        }
        let Some(name) = way.group() else { return false };
        turn.charge(match_set.search_steps());
        match match_set.group(name) {
            Some(group) => fan_out.chosen((match_set, group), &message, turn),
            None if self.sinks.keep_in_transit(match_set.peers.of(Some(name)), &message, turn) => {}
            None => turn.count_drops(Counter::DropsNoQueueMember, 1, &message),
        }
        false
    }
}

/// Whether to defer a mesh message because its fan-out is large or the budget is spent. If not, charges it.
#[cold]
#[inline(never)]
fn should_defer(
    match_set: &MatchSet,
    size: Size,
    may_wait: bool,
    sinks: &Sinks,
    turn: &mut Turn<'_>,
) -> bool {
    turn.charge(match_set.walk_steps());
    let (delivery, mut steps) = (&sinks.delivery, sinks.limits.turn_steps as usize);
    // Deferring has a cost, so the short budget applies only while outboxes are filling.
    if delivery.pool.is_compact() {
        steps = if may_defer(sinks) { delivery.turns.of_bulk(steps) } else { delivery.turns.of(steps) };
    }
    let over = turn.taken() > steps as i64;
    let waits = may_wait
        && (over
            || is_late_fan_out(match_set, size, sinks)
            || delivery.is_large_fan_out(match_set, size, turn));
    if !waits {
        turn.charge(match_set.steps(size.sent_bytes()));
    }
    waits
}

/// How to write a message for many local subscribers. `None` selects the ordinary path.
#[inline]
fn bulk_write_for(match_set: &MatchSet, publication: &Publication<'_>, sinks: &Sinks) -> Option<BulkWrite> {
    let is_plain = publication.header_bytes == 0 && publication.reply.is_none() && !match_set.foreign;
    let (bytes, limits) = (publication.payload.bytes().len(), &sinks.limits);
    if !match_set.has_many_plain() {
        None
    } else if is_plain && (COMMON_BYTES_MIN..=limits.outbox_segment_bytes).contains(&bytes) {
        Some(BulkWrite::Once)
    } else {
        let is_copied = bytes < limits.shared_payload_bytes_min;
        (is_copied && sinks.delivery.pool.is_compact()).then_some(BulkWrite::Filling)
    }
}

/// Whether to defer a fan-out that arrives after a short turn's budget is spent. It would use up the reserve
/// or the mesh time meant for the small messages behind it.
#[inline]
pub(super) fn is_late_fan_out(match_set: &MatchSet, size: Size, sinks: &Sinks) -> bool {
    let Sinks { delivery, limits, .. } = sinks;
    let filling = || if delivery.pool.is_compact() { steps_of_filling(size.copied_bytes(limits)) } else { 0 };
    delivery.is_late
        && delivery.turns.is_short()
        && match_set.has_many_plain()
        && match_set.plain.len() * (1 + filling()) > RESERVE_SHARE_STEPS
        && may_defer(sinks)
}

/// Whether there is memory to defer messages that could be delivered now.
#[inline]
fn may_defer(sinks: &Sinks) -> bool {
    sinks.memory.of(MemoryKind::FanOuts) < sinks.limits.memory_bytes_max / DEFERRED_MEMORY_DIVISOR
}

/// The publication with the shared payload, if there is one.
fn with_payload<'p>(publication: &Publication<'p>, shared: Option<&'p Bytes>) -> Publication<'p> {
    Publication { payload: shared.map_or(publication.payload, Payload::Shared), ..*publication }
}

/// Makes a large payload shareable, as a slice of its input buffer or by one copy.
#[inline]
fn worth_sharing(publication: &Publication<'_>, bytes_min: usize) -> Option<Bytes> {
    let Payload::Copied(payload) = publication.payload else { return None };
    (payload.len() >= bytes_min).then(|| match publication.backing {
        // A small slice would keep the whole buffer alive.
        Some(whole) if !is_loose(payload.len(), whole.len()) => whole.slice_ref(payload),
        _ => Bytes::copy_from_slice(payload),
    })
}
