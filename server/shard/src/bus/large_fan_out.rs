//! Incremental delivery of the large fan-outs in [`super::fan_out_queue`].

use super::Bus;
use super::fan_out::FanOut;
use super::fan_out_queue::{Audience, FanOutJob};
use crate::base::ids::{ConnectionId, PublisherId};
use crate::budget::memory_accounting::MemoryKind;
use crate::budget::steps::{BYTES_A_STEP, MEMBER_STEPS};
use crate::event::follow_up::FollowUp;
use crate::event::turn::Turn;
use crate::message::mesh_batch::{MeshPublish, Reader, Recipient, Routing};
use crate::message::{HeaderOptions, Message, Publication, steps_of_heeding};
use crate::metrics::Counter;
use crate::router::{MatchSet, Size};
use ringbolt_protocol::subject::Subject;
use std::rc::Rc;

/// Queue size above which the server's own large fan-outs are dropped.
const SAID_BYTES_MAX: usize = 1 << 20;

/// Unstarted messages may use this fraction of shard memory, and at least two maximum payloads.
const WAITING_OF_MEMORY: usize = 4;

impl Bus {
    /// Publishes to other shards at once and to local subscribers incrementally. The server cannot be paused,
    /// so its messages are dropped if the queue is long. Returns whether the message was accepted.
    #[cold]
    #[inline(never)]
    pub fn publish_wide(
        &mut self,
        publication: &Publication<'_>,
        except: Option<ConnectionId>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let waiting_bytes = self.outlets.ledger.of(MemoryKind::Wide) - self.wide.lists_bytes();
        if publication.publisher.is_server() && waiting_bytes > SAID_BYTES_MAX {
            turn.counters.add(Counter::DropsEmergency, 1);
            return false;
        }
        let space = self.accounts.space(publication.account);
        let (subject, subject_hash, route) = space.subjects.route(publication.subject, &space.router);
        let message = Message { subject, publication };
        let foreign = route.foreign || publication.foreign;
        let mut fan_out = FanOut { outlets: &mut self.outlets, subject_hash, hops: 0, foreign };
        fan_out.other_shards(route, &message, turn);
        fan_out.streams(route, &message, turn);
        let made = self.outlets.delivery.subscriptions_made;
        let part = FanOutJob::of(&message, subject_hash, Audience::Everyone(except), made);
        self.deliver_later(part, turn);
        true
    }

    /// Queues the reader's next message, which has a large fan-out or follows one from the same publisher.
    #[cold]
    #[inline(never)]
    pub fn keep_of_shard(&mut self, mut at: Reader<'_>, turn: &mut Turn<'_>) {
        let MeshPublish { subject, ref publication, way } = at.message();
        let subject = std::str::from_utf8(subject).expect("the subject is valid UTF-8");
        let to = Audience::OfShard { plain: way.plain, group: way.group().map(Into::into), hops: way.hops };
        let message = Message { subject, publication };
        let part = FanOutJob::of(&message, way.subject_hash, to, self.outlets.delivery.subscriptions_made);
        self.deliver_later(part, turn);
    }

    fn deliver_later(&mut self, part: FanOutJob, turn: &mut Turn<'_>) {
        let publisher = part.publisher;
        self.outlets.ledger.add(MemoryKind::Wide, part.bytes());
        if self.wide.push(part) {
            if publisher.shard == self.outlets.own {
                self.outlets.delivery.hold_back_and_end(publisher.connection, turn);
            } else {
                turn.outcomes.push(FollowUp::Pause(publisher));
            }
        }
        turn.counters.add(Counter::MessagesInPieces, 1);
        let limits = self.limits();
        let most = (limits.memory_bytes_max / WAITING_OF_MEMORY).max(2 * limits.payload_bytes_max);
        while let Some(bytes) = self.wide.drop_beyond(most) {
            self.outlets.ledger.subtract(MemoryKind::Wide, bytes);
            turn.counters.add(Counter::DropsEmergency, 1);
            turn.charge(MEMBER_STEPS);
        }
    }

    /// Continues queued fan-outs for `steps`, rounded up to whole increments.
    pub fn deliver_on(&mut self, steps: i64, turn: &mut Turn<'_>) {
        let piece = self.piece_steps();
        let mut left = steps;
        while let Some(publisher) = self.wide.next() {
            left -= self.deliver_piece(publisher, piece, turn);
            if left <= 0 {
                break;
            }
        }
    }

    /// Delivers one increment for a dequeued publisher and returns its cost. Several small messages share an
    /// increment, so that each does not wait for a round of all other publishers.
    fn deliver_piece(&mut self, publisher: PublisherId, most: i64, turn: &mut Turn<'_>) -> i64 {
        let (before, mut delivered) = (turn.left(), 0);
        loop {
            let mut part = self.wide.take(publisher).expect("the publisher has a queued message");
            let bytes = part.bytes();
            let over = self.deliver_some(&mut part, most - (before - turn.left()), turn);
            let taken = before - turn.left();
            self.outlets.ledger.subtract(MemoryKind::Wide, bytes);
            if !over {
                self.outlets.ledger.add(MemoryKind::Wide, part.bytes());
                self.wide.give_back(part);
                return taken;
            }
            if let Some(rest) = part.rest {
                self.wide.spare.keep(rest, turn.now, &mut self.outlets.ledger);
            }
            delivered += bytes;
            // Stop early enough that a subscriber to all of them can pause the publisher before it overflows.
            let goes_on = taken < most && delivered < self.limits().outbox_bytes_max / 16;
            if goes_on && self.wide.has_more_of(publisher) {
                continue;
            }
            if self.wide.finish(publisher) {
                if publisher.shard == self.outlets.own {
                    self.outlets.delivery.let_go(publisher.connection, turn);
                    if self.hurries {
                        // Resume even if the publisher is paused for another reason.
                        turn.outcomes.push(FollowUp::GoOn(publisher.connection));
                    }
                } else {
                    turn.outcomes.push(FollowUp::Resume(publisher));
                }
            }
            return taken;
        }
    }

    /// Delivers to at least one subscriber, within `most` steps. Returns whether the message is done.
    fn deliver_some(&mut self, part: &mut FanOutJob, most: i64, turn: &mut Turn<'_>) -> bool {
        let mut rest = part.rest.take();
        let marks = part.marks(self.identity.unix_epoch_nanos);
        if rest.is_none() && !self.is_wide_part(part, turn) {
            return self.deliver_narrow(part, &marks, turn);
        }
        let mut publication = part.publication(&marks, self.outlets.limits.shared_payload_bytes_min);
        // The account, and with it all subscribers, may have been removed.
        let Some(space) = self.accounts.known_space(part.account) else { return true };
        publication.subject = space.subjects.resolve(Subject::trusted(&part.subject));
        let (most, size) = (most as usize, publication.size(&part.subject));
        let each = 1 + size.sent_bytes() / BYTES_A_STEP;
        let targets_max = (most / each).max(1);
        // Under subscription churn, every increment would recompute the whole match set.
        let needs_route = rest.as_ref().is_none_or(|rest| rest.needs_route(targets_max));
        let route = needs_route.then(|| space.route(publication.subject).2);
        turn.charge(size.heeding_steps + route.map_or(0, MatchSet::walk_steps));
        let copy_steps = size.copied_bytes(&self.outlets.limits) / BYTES_A_STEP;
        let (message, subject_hash) =
            (Message { subject: &part.subject, publication: &publication }, part.subject_hash);
        let found = || route.expect("starting and listing look up the match set");
        let (spare, ledger) = (&mut self.wide.spare, &mut self.outlets.ledger);
        let rest_of = rest.get_or_insert_with(|| part.begin(found(), spare, ledger));
        if rest_of.touch_some() {
            turn.charge(most.max(1));
            part.rest = rest;
            return false;
        }
        if !rest_of.is_listed {
            turn.charge(found().plain.len() / 64 + found().groups.len());
            if part.list(found(), rest_of) {
                space.subjects.exchange_plain(publication.subject, &mut rest_of.targets);
                turn.charge(most.max(1));
                part.rest = rest;
                return false;
            }
        }
        let foreign = rest_of.foreign || publication.foreign;
        let mut fan_out = FanOut { outlets: &mut self.outlets, subject_hash, hops: part.hops(), foreign };
        let targets = &rest_of.targets[rest_of.next_target..];
        let mut taken = 0;
        if marks.is_past(turn.now) && !targets.is_empty() {
            turn.counters.add(Counter::DropsExpired, 1);
            rest_of.next_target = rest_of.targets.len();
        } else {
            let except = match part.to {
                Audience::Everyone(except) => except,
                Audience::OfShard { .. } | Audience::Nobody => None,
            };
            let some = &targets[..targets.len().min(targets_max)];
            let some = fan_out.outlets.delivery.as_far_as_ids_allow(some, most);
            fan_out.plain_as_of(some, (part.made, except), &message, turn);
            taken = some.len() * each;
            turn.charge(taken);
            rest_of.next_target += some.len();
        }
        if let Some(route) = route {
            let groups = &rest_of.groups[rest_of.next_group..];
            let beside = route.search_steps() + copy_steps;
            let count = most.saturating_sub(taken) / (MEMBER_STEPS + size.heeding_steps + beside);
            let some = &groups[..groups.len().min(count.max(usize::from(taken == 0)))];
            turn.charge(some.len() * beside);
            deliver_to_groups(&mut fan_out, (route, some), &part.to, &message, turn);
            rest_of.next_group += some.len();
        }
        let over = rest_of.is_over();
        part.rest = rest;
        over
    }

    /// Whether the local fan-out of a message is currently large.
    fn is_wide_part(&mut self, part: &FanOutJob, turn: &mut Turn<'_>) -> bool {
        let Audience::OfShard { plain, .. } = part.to else { return part.to != Audience::Nobody };
        let Some(space) = self.accounts.known_space(part.account) else { return false };
        let subject = space.subjects.resolve(Subject::trusted(&part.subject));
        let (_, _, route) = space.route(subject);
        let text_bytes = part.subject.len() + part.reply.as_ref().map_or(0, |reply| reply.len());
        let size = Size {
            bytes: part.payload.len(),
            text_bytes,
            heeding_steps: steps_of_heeding(part.header_bytes),
        };
        plain && self.outlets.delivery.is_wide(route, size, turn)
    }

    /// Finishes a mesh message that only waited for earlier ones, or the placeholder of a dropped one.
    fn deliver_narrow(&mut self, part: &FanOutJob, marks: &HeaderOptions<'_>, turn: &mut Turn<'_>) -> bool {
        let Audience::OfShard { plain, ref group, hops } = part.to else {
            turn.charge(MEMBER_STEPS);
            return true;
        };
        let publication = part.publication(marks, self.outlets.limits.shared_payload_bytes_min);
        let way = Routing {
            subject_hash: part.subject_hash,
            plain,
            recipient: group.as_deref().map(Recipient::Group),
            hops,
        };
        turn.charge(part.payload.len() / BYTES_A_STEP);
        let publish = MeshPublish { subject: part.subject.as_bytes(), publication, way };
        !self.publish_from_shard(publish, true, turn)
    }
}

/// Delivers to one member of each named group.
fn deliver_to_groups(
    fan_out: &mut FanOut<'_>,
    (route, names): (&MatchSet, &[Rc<str>]),
    to: &Audience,
    message: &Message<'_>,
    turn: &mut Turn<'_>,
) {
    for name in names {
        match (route.group(name), to) {
            (Some(group), Audience::Everyone(_)) => {
                fan_out.member(group, message, turn);
            }
            (Some(group), Audience::OfShard { .. }) => fan_out.chosen(group, message, turn),
            (None, _) | (_, Audience::Nobody) => turn.counters.add(Counter::DropsNoQueueMember, 1),
        }
    }
}
