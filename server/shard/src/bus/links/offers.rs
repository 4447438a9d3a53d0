//! Hands an ack group's messages to another ringbolt server when this one has no free or working member.
//!
//! An offer is a message frame with the queue list `$RB.offer TICKET DELIVERIES GROUP`, which no subscriber
//! sees. The answer is an empty frame with `$RB.taken TICKET` or `$RB.refused TICKET`. The sender keeps the
//! message until it is taken, so a link that breaks in between duplicates it.

use super::outbound::Relay;
use crate::ack_groups::hand_over::Taker;
use crate::base::ids::ShardId;
use crate::budget::steps::RETAIN_STEPS;
use crate::bus::Bus;
use crate::bus::fan_out::FanOut;
use crate::bus::sinks::Sinks;
use crate::cluster::link::{Link, LinkId};
use crate::cluster::notes::Note;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::limits::SHARDS_MAX;
use crate::message::mesh_batch::{MeshPublish, OfferAnswer, Recipient, Routing};
use crate::message::result_address::Origin;
use crate::message::retained::{Cause, TaskId};
use crate::message::source::Source;
use crate::message::{Message, Publication};
use crate::router::PeerInterest;

const OFFER: &str = "$RB.offer";
/// These replace the first word if the sender has members, but they fail.
const RETRY: &str = "$RB.retry";
const BACKLOG: &str = "$RB.backlog";
/// This one is followed by a fifth word: the shard that has announced a free slot.
const IDLE: &str = "$RB.idle";
const TAKEN: &str = "$RB.taken";
const REFUSED: &str = "$RB.refused";

/// Ack groups treat all other servers as this one shard.
pub const PEERS: ShardId = SHARDS_MAX as ShardId;

/// An offer or its answer can be dropped under overload. After this time the offer counts as refused.
const ANSWER_NANOS_MAX: u64 = 30_000_000_000;

impl FanOut<'_> {
    /// Offers a retained message to one of the servers that have `members` of its group.
    pub fn offer_to_peer(
        &mut self,
        members: &[PeerInterest],
        (task, group, cause): (TaskId, Key, Option<Cause>),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Taker {
        turn.charge(members.len());
        let is_able = |peer: &&PeerInterest| {
            let is_direct = !peer.link.is_route() || peer.origin.is_none();
            let is_passed_on = peer.link.shares_work && cause.is_none();
            peer.link.is_ringbolt
                && !peer.link.is_gateway()
                && (is_direct || is_passed_on)
                && Source::LOCAL.reaches(peer, message.subject)
        };
        let able: Vec<&PeerInterest> = members.iter().filter(is_able).collect();
        let name = members.first().and_then(|peer| peer.group.as_deref()).unwrap_or_default();
        let Some(link) = self.draw(0, &able, super::choice::balancing_key(name, message, turn), turn) else {
            return Taker::Nobody;
        };
        let verb = cause.map_or(OFFER, |cause| if cause == Cause::Retry { RETRY } else { BACKLOG });
        let queues = format!("{verb} {}.{task} {} {name}", self.sinks.own, message.publication.deliveries);
        let is_open = !link.is_congested.get() && self.sinks.ack_groups.offers.admits(PEERS, group);
        if is_open && self.send_offer(link, (task, &queues), message, turn) {
            Taker::Shard(PEERS)
        } else {
            Taker::Later
        }
    }

    /// Offers a retained message to a shard of another server. Returns whether the offer was sent.
    pub fn offer_to_idle(
        &mut self,
        (link, shard): (&Link, ShardId),
        (task, group): (TaskId, &str),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let queues =
            format!("{IDLE} {}.{task} {} {group} {shard}", self.sinks.own, message.publication.deliveries);
        self.send_offer(link, (task, &queues), message, turn)
    }

    fn send_offer(
        &mut self,
        link: &Link,
        (task, queues): (TaskId, &str),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let publisher = LinkId { shard: self.sinks.own, ..Publication::EMPTY.publisher };
        let message = Message { publication: &Publication { publisher, ..*message.publication }, ..*message };
        let is_sent = self.send_on(link, queues.as_bytes(), &message, turn);
        if is_sent {
            self.sinks.links.offers.insert(task, (link.id, turn.now));
        }
        is_sent
    }
}

impl Sinks {
    pub(super) fn close_offer(&mut self, link: LinkId, task: TaskId, is_taken: bool) {
        if self.links.offers.get(&task).is_some_and(|&(asked, _)| asked == link) {
            self.links.offers.remove(&task);
            let ack_groups = &mut self.ack_groups;
            if let Some(moved) =
                ack_groups.tasks.get(&task).filter(|own| is_taken && own.relocation == Some(Cause::Backlog))
            {
                ack_groups.relocations.probes.push(moved.group);
                ack_groups.unsettled = true;
            }
            let was_idle = ack_groups.sharing.offers.contains_key(&task);
            let refusal = if was_idle { OfferAnswer::Busy } else { OfferAnswer::Full };
            ack_groups.offer_answered(PEERS, task, if is_taken { OfferAnswer::Taken } else { refusal });
        }
    }

    /// Takes back the offers that will get no answer.
    pub fn expire_offers(&mut self, turn: &mut Turn<'_>) {
        for (task, (link, since)) in self.links.offers.clone() {
            turn.charge(1);
            if !self.links.directory.contains_key(&link) || turn.now.since(since) > ANSWER_NANOS_MAX {
                self.close_offer(link, task, false);
            }
        }
    }
}

impl Bus {
    /// Handles a frame from a link if it is an offer or an answer.
    #[cold]
    pub fn receive_offer(&mut self, publication: &Publication<'_>, turn: &mut Turn<'_>) -> Option<()> {
        let mut words = str::from_utf8(publication.source().queues).ok()?.split(' ');
        let (verb, ticket) = (
            words.next().filter(|verb| [OFFER, RETRY, BACKLOG, IDLE, TAKEN, REFUSED].contains(verb))?,
            words.next()?,
        );
        let (shard, task) = ticket.split_once('.')?;
        let (shard, task): (ShardId, TaskId) = (shard.parse().ok()?, task.parse().ok()?);
        turn.charge(RETAIN_STEPS);
        let causes = [(RETRY, Cause::Retry), (BACKLOG, Cause::Backlog), (IDLE, Cause::Idle)];
        let cause = causes.into_iter().find_map(|(word, cause)| (word == verb).then_some(cause));
        if verb == TAKEN || verb == REFUSED {
            let note = Note::OfferAnswered { link: publication.publisher, task, is_taken: verb == TAKEN };
            return (usize::from(shard) < self.limits().shards).then(|| self.tell_shard(shard, note, turn));
        }
        let (publication, name) =
            (Publication { deliveries: words.next()?.parse().ok()?, ..*publication }, words.next()?);
        let named = words.next().and_then(|word| word.parse().ok());
        let named = named.filter(|&shard: &ShardId| usize::from(shard) < self.limits().shards);
        let (subject, subject_hash, match_set) =
            self.accounts.namespace(publication.account).match_set(publication.subject);
        let (own, subject) = (self.sinks.own, subject.to_owned());
        let fan_out = &mut FanOut { sinks: &mut self.sinks, subject_hash, hops: 0, foreign: false };
        let shard = named.or_else(|| {
            let group = match_set.group(name)?;
            fan_out
                .home(group, &publication, turn)
                .or_else(|| group.remote_shard(turn.random.below(group.members())))
        });
        let message = Message { subject: &subject, publication: &publication };
        if !shard.is_some_and(|shard| {
            shard != own && fan_out.relay((shard, Some(name)), &Relay::Offer(ticket, cause), &message, turn)
        }) {
            let way =
                Routing { subject_hash, plain: false, recipient: Some(Recipient::Group(name)), hops: 0 };
            self.answer_offer(
                (ticket, cause),
                MeshPublish { subject: subject.as_bytes(), publication, way },
                turn,
            );
        }
        Some(())
    }

    pub(super) fn answer_offer(
        &mut self,
        (ticket, cause): (&str, Option<Cause>),
        mut offer: MeshPublish<'_>,
        turn: &mut Turn<'_>,
    ) {
        let Publication { publisher: link, account, .. } = offer.publication;
        // A message that returns to its publisher's server must still not be echoed.
        let origin = Origin::of(offer.publication.parts().0);
        let local = origin.filter(|origin| origin.server_id == self.identity.server_id);
        let local = local.filter(|origin| usize::from(origin.client.shard) < self.limits().shards);
        offer.publication.publisher = local.map_or(link, |origin| origin.client);
        let is_taken = self.sinks.ack_groups.accepts_acks
            && match cause {
                None => self.take_over(offer, turn) == OfferAnswer::Taken,
                Some(cause) => self.adopt(offer, cause, Default::default(), turn).is_ok(),
            };
        let queues = format!("{} {ticket}", if is_taken { TAKEN } else { REFUSED });
        // Permissions exempt this subject.
        let answer =
            Message { subject: "_R_.offer", publication: &Publication { account, ..Publication::EMPTY } };
        self.sinks.reply_on_link(link, queues.as_bytes(), &answer, turn);
    }
}
