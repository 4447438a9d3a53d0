//! Incremental delivery of the large fan-outs in [`super::fan_out_queue`].

use super::Bus;
use super::fan_out::FanOut;
use super::fan_out_queue::{Audience, FanOutJob};
use super::sinks::Replay;
use crate::base::ids::{ConnectionId, PublisherId};
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::{BYTES_PER_STEP, MEMBER_STEPS};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{MeshPublish, Reader, Recipient, Routing};
use crate::message::{HeaderOptions, Message, Publication, steps_of_header_parsing};
use crate::metrics::Counter;
use crate::router::{MatchSet, Size};
use ringbolt_protocol::subject::Subject;
use std::rc::Rc;

/// Queue size above which the server's own large fan-outs are dropped.
const SERVER_BYTES_MAX: usize = 1 << 20;

/// Unstarted messages may use this fraction of shard memory, and at least two maximum payloads.
const QUEUE_MEMORY_DIVISOR: usize = 4;

impl Bus {
    /// Publishes to other shards at once and to local subscribers incrementally. The server cannot be paused,
    /// so its messages are dropped if the queue is long. Returns whether the message was accepted.
    #[cold]
    #[inline(never)]
    pub fn publish_incrementally(
        &mut self,
        publication: &Publication<'_>,
        except: Option<ConnectionId>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let waiting_bytes = self.sinks.memory.of(MemoryKind::FanOuts) - self.fan_outs.lists_bytes();
        if publication.publisher.is_server() && waiting_bytes > SERVER_BYTES_MAX {
            turn.counters.add(Counter::DropsEmergency, 1);
            return false;
        }
        let namespace = self.accounts.namespace(publication.account);
        let (subject, subject_hash, match_set) =
            namespace.subjects.match_set(publication.subject, &namespace.router);
        let message = Message { subject, publication };
        let foreign = match_set.foreign || publication.foreign;
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign };
        fan_out.other_shards(match_set, &message, turn);
        // A peer gets one frame for all its groups, so their members cannot be chosen later. A replay needs
        // their answer now.
        let skips_groups = !match_set.peers.is_empty()
            || publication.header_options.source.is_some()
            || fan_out.sinks.replay != Replay::No;
        if skips_groups {
            fan_out.across_servers(match_set, &message, turn);
        } else {
            fan_out.streams(match_set, &message, turn);
        }
        let made = self.sinks.delivery.subscriptions_made;
        let job = FanOutJob::of(&message, subject_hash, Audience::Everyone(except), made);
        self.deliver_later(FanOutJob { skips_groups, ..job }, turn);
        true
    }

    /// Queues the reader's next message, which has a large fan-out or follows one from the same publisher.
    #[cold]
    #[inline(never)]
    pub fn defer_mesh_message(&mut self, mut at: Reader<'_>, turn: &mut Turn<'_>) {
        self.defer(at.message(), turn);
    }

    /// Likewise for a message that [`Bus::publish_from_shard`] has not seen, so that it lacks its span.
    #[cold]
    #[inline(never)]
    pub fn defer_unread_message(&mut self, mut at: Reader<'_>, turn: &mut Turn<'_>) {
        let publish = at.message();
        self.record_arrival(publish.subject, publish.publication, turn);
        self.defer(publish, turn);
    }

    pub(super) fn defer(&mut self, publish: MeshPublish<'_>, turn: &mut Turn<'_>) {
        let MeshPublish { subject, ref publication, way } = publish;
        let subject = std::str::from_utf8(subject).expect("the subject is valid UTF-8");
        self.requests.answer_calls(publication.account, subject, publication, turn);
        let to = Audience::FromShard { plain: way.plain, group: way.group().map(Into::into), hops: way.hops };
        let message = Message { subject, publication };
        let job = FanOutJob::of(&message, way.subject_hash, to, self.sinks.delivery.subscriptions_made);
        self.deliver_later(job, turn);
    }

    fn deliver_later(&mut self, job: FanOutJob, turn: &mut Turn<'_>) {
        let publisher = job.publisher;
        self.sinks.memory.add(MemoryKind::FanOuts, job.bytes());
        if self.fan_outs.push(job) {
            if publisher.shard == self.sinks.own {
                self.sinks.delivery.pause_and_yield(publisher.connection, turn);
            } else {
                turn.follow_ups.push(FollowUp::Pause(publisher));
            }
        }
        turn.counters.add(Counter::MessagesInPieces, 1);
        let limits = self.limits();
        let most = (limits.memory_bytes_max / QUEUE_MEMORY_DIVISOR).max(2 * limits.payload_bytes_max);
        while let Some(bytes) = self.fan_outs.drop_beyond(most) {
            self.sinks.memory.subtract(MemoryKind::FanOuts, bytes);
            turn.counters.add(Counter::DropsEmergency, 1);
            turn.charge(MEMBER_STEPS);
        }
    }

    /// Continues queued fan-outs for `steps`, rounded up to whole increments.
    pub fn continue_fan_outs(&mut self, steps: i64, turn: &mut Turn<'_>) {
        let piece = self.piece_steps();
        let mut left = steps;
        while let Some(publisher) = self.fan_outs.next() {
            left -= self.deliver_increment(publisher, piece, turn);
            if left <= 0 {
                break;
            }
        }
    }

    /// Delivers one increment for a dequeued publisher and returns its cost. Several small messages share an
    /// increment, so that each does not wait for a round of all other publishers.
    fn deliver_increment(&mut self, publisher: PublisherId, most: i64, turn: &mut Turn<'_>) -> i64 {
        let (before, mut delivered) = (turn.left(), 0);
        loop {
            let mut job = self.fan_outs.take(publisher).expect("the publisher has a queued message");
            let bytes = job.bytes();
            let over = self.deliver_some(&mut job, most - (before - turn.left()), turn);
            let taken = before - turn.left();
            self.sinks.memory.subtract(MemoryKind::FanOuts, bytes);
            if !over {
                self.sinks.memory.add(MemoryKind::FanOuts, job.bytes());
                self.fan_outs.give_back(job);
                return taken;
            }
            if let Some(rest) = job.rest {
                self.fan_outs.spare.keep(rest, turn.now, &mut self.sinks.memory);
            }
            delivered += bytes;
            // Stop early enough that a subscriber to all of them can pause the publisher before it overflows.
            let goes_on = taken < most && delivered < self.limits().outbox_bytes_max / 16;
            if goes_on && self.fan_outs.has_more_of(publisher) {
                continue;
            }
            if self.fan_outs.finish(publisher) {
                if publisher.shard == self.sinks.own {
                    self.sinks.delivery.resume(publisher.connection, turn);
                    if self.ignores_backpressure {
                        // Resume even if the publisher is paused for another reason.
                        turn.follow_ups.push(FollowUp::Reschedule(publisher.connection));
                    }
                } else {
                    turn.follow_ups.push(FollowUp::Resume(publisher));
                }
            }
            return taken;
        }
    }

    /// Delivers to at least one subscriber, within `most` steps. Returns whether the message is done.
    fn deliver_some(&mut self, job: &mut FanOutJob, most: i64, turn: &mut Turn<'_>) -> bool {
        let mut rest = job.rest.take();
        let header_options = job.header_options(self.identity.unix_epoch_nanos);
        if rest.is_none() && !self.is_large_job(job, turn) {
            return self.deliver_whole(job, &header_options, turn);
        }
        let mut publication = job.publication(&header_options, self.sinks.limits.shared_payload_bytes_min);
        // The account, and with it all subscribers, may have been removed.
        let Some(namespace) = self.accounts.known_namespace(job.account) else { return true };
        publication.subject = namespace.subjects.resolve(Subject::trusted(&job.subject));
        let (most, size) = (most as usize, publication.size(&job.subject));
        let each = 1 + size.sent_bytes() / BYTES_PER_STEP;
        let targets_max = (most / each).max(1);
        // Under subscription churn, every increment would recompute the whole match set.
        let needs_match_set = rest.as_ref().is_none_or(|rest| rest.needs_match_set(targets_max));
        let match_set = needs_match_set.then(|| namespace.match_set(publication.subject).2);
        turn.charge(size.header_steps + match_set.map_or(0, MatchSet::walk_steps));
        let copy_steps = size.copied_bytes(&self.sinks.limits) / BYTES_PER_STEP;
        let (message, subject_hash) =
            (Message { subject: &job.subject, publication: &publication }, job.subject_hash);
        let found = || match_set.expect("starting and listing look up the match set");
        let (spare, memory) = (&mut self.fan_outs.spare, &mut self.sinks.memory);
        let progress = rest.get_or_insert_with(|| job.begin(found(), spare, memory));
        if progress.prefault() {
            turn.charge(most.max(1));
            job.rest = rest;
            return false;
        }
        if !progress.is_listed {
            turn.charge(found().plain.len() / 64 + found().groups.len());
            if job.list(found(), progress) {
                namespace.subjects.exchange_plain(publication.subject, &mut progress.targets);
                turn.charge(most.max(1));
                job.rest = rest;
                return false;
            }
        }
        let foreign = progress.foreign || publication.foreign;
        let mut fan_out = FanOut { sinks: &mut self.sinks, subject_hash, hops: job.hops(), foreign };
        let targets = &progress.targets[progress.next_target..];
        let mut taken = 0;
        if header_options.is_expired(turn.now) && !targets.is_empty() {
            turn.counters.add(Counter::DropsExpired, 1);
            progress.next_target = progress.targets.len();
        } else {
            let except = match job.to {
                Audience::Everyone(except) => except,
                Audience::FromShard { .. } | Audience::Nobody => None,
            };
            let some = &targets[..targets.len().min(targets_max)];
            let some = fan_out.sinks.delivery.as_far_as_ids_allow(some, most);
            fan_out.plain_as_of(some, (job.made, except), &message, turn);
            taken = some.len() * each;
            turn.charge(taken);
            progress.next_target += some.len();
        }
        if let Some(match_set) = match_set {
            let groups = &progress.groups[progress.next_group..];
            let beside = match_set.search_steps() + copy_steps;
            let count = most.saturating_sub(taken) / (MEMBER_STEPS + size.header_steps + beside);
            let some = &groups[..groups.len().min(count.max(usize::from(taken == 0)))];
            turn.charge(some.len() * beside);
            deliver_to_groups(&mut fan_out, (match_set, some), &job.to, &message, turn);
            progress.next_group += some.len();
        }
        let over = progress.is_over();
        job.rest = rest;
        over
    }

    /// Whether the local fan-out of a message is currently large.
    fn is_large_job(&mut self, job: &FanOutJob, turn: &mut Turn<'_>) -> bool {
        let Audience::FromShard { plain, .. } = job.to else { return job.to != Audience::Nobody };
        let Some(namespace) = self.accounts.known_namespace(job.account) else { return false };
        let subject = namespace.subjects.resolve(Subject::trusted(&job.subject));
        let (_, _, match_set) = namespace.match_set(subject);
        let text_bytes = job.subject.len() + job.reply.as_ref().map_or(0, |reply| reply.len());
        let size = Size {
            bytes: job.payload.len(),
            text_bytes,
            header_steps: steps_of_header_parsing(job.header_bytes),
        };
        plain && self.sinks.delivery.is_large_fan_out(match_set, size, turn)
    }

    /// Finishes a mesh message that only waited for earlier ones, or the placeholder of a dropped one.
    fn deliver_whole(
        &mut self,
        job: &FanOutJob,
        header_options: &HeaderOptions<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let Audience::FromShard { plain, ref group, hops } = job.to else {
            turn.charge(MEMBER_STEPS);
            return true;
        };
        let publication = job.publication(header_options, self.sinks.limits.shared_payload_bytes_min);
        let way = Routing {
            subject_hash: job.subject_hash,
            plain,
            recipient: group.as_deref().map(Recipient::Group),
            hops,
        };
        turn.charge(job.payload.len() / BYTES_PER_STEP);
        let publish = MeshPublish { subject: job.subject.as_bytes(), publication, way };
        // The message has answered its call when it was deferred.
        self.requests.calls.ignores_replies = true;
        let is_deferred = self.publish_from_shard(publish, true, turn);
        self.requests.calls.ignores_replies = false;
        !is_deferred
    }
}

/// Delivers to one member of each named group.
fn deliver_to_groups(
    fan_out: &mut FanOut<'_>,
    (match_set, names): (&MatchSet, &[Rc<str>]),
    to: &Audience,
    message: &Message<'_>,
    turn: &mut Turn<'_>,
) {
    for name in names {
        match (match_set.group(name), to) {
            (Some(group), Audience::Everyone(_)) => {
                fan_out.member((match_set, group), message, turn);
            }
            (Some(group), Audience::FromShard { .. }) => fan_out.chosen((match_set, group), message, turn),
            (None, Audience::Everyone(_) | Audience::FromShard { .. })
                if fan_out.sinks.keep_in_transit(match_set.peers.of(Some(name)), message, turn) => {}
            (None, _) | (_, Audience::Nobody) => turn.counters.add(Counter::DropsNoQueueMember, 1),
        }
    }
}
