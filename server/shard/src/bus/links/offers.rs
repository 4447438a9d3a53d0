//! Hands an ack group's messages to another ringbolt server when this one has no free or working member.
//!
//! An offer is a message frame with the queue list `$RB.offer TICKET DELIVERIES GROUP`, which no subscriber
//! sees. The answer is an empty frame with `$RB.taken TICKET` or `$RB.refused TICKET`. The sender keeps the
//! message until it is taken, so a link that breaks in between duplicates it.
//!
//! `$RB.replay` offers a replayed dead letter to a server that only leads to members. It alone crosses
//! gateways, and is answered on the connection that it came by. It alone may get the answer
//! `$RB.unwanted TICKET`, which means that no link of that server can carry it to a member.

use super::outbound::Relay;
use crate::ack_groups::hand_over::Taker;
use crate::ack_groups::offers::Target;
use crate::base::ids::{AccountId, ShardId};
use crate::budget::steps::RETAIN_STEPS;
use crate::bus::Bus;
use crate::bus::ack_exchange::AckExchange;
use crate::bus::fan_out::FanOut;
use crate::bus::sinks::Sinks;
use crate::cluster::link::{Link, LinkId};
use crate::cluster::notes::{Note, OfferAnswer};
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::dead_letter_reason::DeadLetterReason;
use crate::message::mesh_batch::{MeshPublish, Recipient, Routing};
use crate::message::origin::Origin;
use crate::message::retained::{Cause, Onward, State, Task, TaskId};
use crate::message::source::Source;
use crate::message::{Message, Publication};
use crate::router::{MatchSet, PeerInterest};

const OFFER: &str = "$RB.offer";
/// These replace the first word if the sender has members, but they fail.
const RETRY: &str = "$RB.retry";
const BACKLOG: &str = "$RB.backlog";
/// This one is followed by a fifth word: the shard that has announced a free slot.
const IDLE: &str = "$RB.idle";
const REPLAY: &str = "$RB.replay";
const ANSWERS: [(&str, OfferAnswer); 3] = [
    ("$RB.taken", OfferAnswer::Taken),
    ("$RB.refused", OfferAnswer::Full),
    ("$RB.unwanted", OfferAnswer::Unwanted),
];

/// An offer or its answer can be dropped under overload. After this time the offer counts as refused.
const ANSWER_NANOS_MAX: u64 = 30_000_000_000;
/// A stopping server recalls an offer after this fraction of its drain time. A hand-over may take a quarter.
const RECALL_DIVISOR: u64 = 16;

impl FanOut<'_> {
    /// Offers a retained message to one of the servers that have members of its group.
    pub fn offer_to_peer(
        &mut self,
        (match_set, name): (&MatchSet, &str),
        (task, &Task { group, onward, .. }, cause): (TaskId, &Task, Option<Cause>),
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Taker {
        let members = match_set.peers.of(Some(name));
        turn.charge(members.len());
        let onward = if cause.is_none() { onward } else { Onward::No };
        let leads_on = |peer: &PeerInterest| {
            peer.acknowledges
                && (onward == Onward::ToAll || onward == Onward::ToLeaves && peer.link.is_leaf())
        };
        let is_able = |peer: &&PeerInterest| {
            let is_direct = !peer.link.is_route() || peer.origin.is_none();
            (peer.link.shares_work() || leads_on(peer))
                && (is_direct || cause.is_none())
                && Source::LOCAL.reaches(peer, message.subject)
                && message.publication.payload.bytes().len() <= peer.link.payload_bytes_max
                && !self.sinks.links.offers.contains(peer.link.id, task)
        };
        let mut able: Vec<&PeerInterest> = members.iter().filter(is_able).collect();
        if able.is_empty() {
            return Taker::Nobody;
        }
        if onward != Onward::No {
            self.sinks.keep_direction(&mut able, onward, message);
        }
        let sites = able.iter().any(|peer| leads_on(peer)).then(|| self.sinks.ack_sites(name, message, turn));
        if let Some(sites) = &sites {
            // A nearer peer that leads only to other members would refuse it for ever.
            able.retain(|peer| leads_on(peer) || sites.contains(&Some(peer.link.id)));
        }
        let key = super::choice::balancing_key(name, message, turn);
        let Some(link) = self.choose_peer(able, group, key, turn) else { return Taker::Later };
        // A plain offer would miss a group of the same name in an importing account.
        let has_importers = match_set.is_exported
            && onward == Onward::ToAll
            && members.iter().any(|peer| peer.link.id == link.id && leads_on(peer));
        let verb = match cause {
            None if has_importers || sites.is_some_and(|sites| !sites.contains(&Some(link.id))) => REPLAY,
            None => OFFER,
            Some(Cause::Retry) => RETRY,
            Some(_) => BACKLOG,
        };
        let queues = format!("{verb} {}.{task} {} {name}", self.sinks.own, message.publication.deliveries);
        if self.send_offer(link, (task, &queues), message, turn) {
            Taker::Elsewhere(Target::Peer(link.id))
        } else {
            Taker::Later
        }
    }

    /// Chooses a server that can get an offer now. A message with a key waits for the server of that key,
    /// unless this one is stopping and that one is overdue, full or congested.
    fn choose_peer<'p>(
        &self,
        mut able: Vec<&'p PeerInterest>,
        group: Key,
        key: Option<&[u8]>,
        turn: &mut Turn<'_>,
    ) -> Option<&'p Link> {
        let ack_groups = &self.sinks.ack_groups;
        let is_prompt = |peer: &&PeerInterest| !self.sinks.links.offers.is_overdue(peer.link.id);
        let is_open =
            |link: &Link| !link.is_congested.get() && ack_groups.offers.admits(Target::Peer(link.id), group);
        let has_prompt = able.iter().any(is_prompt);
        if has_prompt {
            able.retain(is_prompt);
        }
        let first = self.draw(0, &able, key, turn)?;
        if is_open(first) {
            return Some(first);
        }
        let opens_soon = has_prompt && ack_groups.offers.is_saturated(Target::Peer(first.id));
        if key.is_some() && (ack_groups.accepts_acks || opens_soon) {
            return None;
        }
        able.retain(|peer| is_open(&peer.link));
        self.draw(0, &able, key, turn)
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
            self.sinks.links.offers.insert(link.id, task, turn.now);
        }
        is_sent
    }
}

impl Sinks {
    /// A replayed job turns back only if nobody is ahead. Two servers could otherwise exchange it for ever.
    #[cold]
    fn keep_direction(&self, able: &mut Vec<&PeerInterest>, onward: Onward, message: &Message<'_>) {
        let Some(from) = self.links.directory.get(&message.publication.publisher) else { return };
        let (origin, is_imported) = (from.origin.as_bytes(), onward == Onward::ToLeaves);
        let source = Source { link: Some(from), origin, is_imported, ..Source::LOCAL };
        if able.iter().any(|peer| source.reaches(peer, message.subject)) {
            able.retain(|peer| source.reaches(peer, message.subject));
        }
    }

    fn send_answer(
        &mut self,
        (link, account): (LinkId, AccountId),
        ticket: &str,
        answer: OfferAnswer,
        turn: &mut Turn<'_>,
    ) {
        let Some(link) = self.links.directory.get(&link).cloned() else { return };
        let (verb, _) = ANSWERS.into_iter().find(|&(_, own)| own == answer).expect("links have this answer");
        let queues = format!("{verb} {ticket}");
        // Permissions exempt this subject.
        let answer =
            Message { subject: "_R_.offer", publication: &Publication { account, ..Publication::EMPTY } };
        let mut fan_out = FanOut { sinks: self, subject_hash: 0, hops: 0, foreign: false };
        fan_out.send_on(&link, queues.as_bytes(), &answer, turn);
    }

    pub(super) fn close_offer(
        &mut self,
        link: LinkId,
        task: TaskId,
        answer: OfferAnswer,
        turn: &mut Turn<'_>,
    ) {
        let Some(offer) = self.links.offers.remove(link, task) else { return };
        let ack_groups = &mut self.ack_groups;
        let was_idle = ack_groups.sharing.offers.contains_key(&task);
        let (is_taken, has_no_way) = (answer == OfferAnswer::Taken, answer == OfferAnswer::Unwanted);
        let refusal = if was_idle { OfferAnswer::Busy } else { OfferAnswer::Full };
        let answer = if is_taken { OfferAnswer::Taken } else { refusal };
        if offer.is_recalled {
            return ack_groups.recalled_offer_answered(Target::Peer(link), task, answer);
        }
        if let Some(moved) =
            ack_groups.tasks.get(&task).filter(|own| is_taken && own.relocation == Some(Cause::Backlog))
        {
            ack_groups.relocations.probes.push(moved.group);
            ack_groups.unsettled = true;
        }
        ack_groups.offer_answered(Target::Peer(link), task, answer);
        let is_replay = |own: &Task| own.onward != Onward::No && own.state == State::Waiting;
        if has_no_way && ack_groups.tasks.get(&task).is_some_and(|own| is_replay(own)) {
            ack_groups.give_up(task, DeadLetterReason::Unroutable, turn);
        }
    }

    /// Takes back the offers that will get no answer, or none before this server has stopped.
    pub fn expire_offers(&mut self, turn: &mut Turn<'_>) {
        for link in self.links.offers.links() {
            turn.charge(1);
            let is_closed = !self.links.directory.contains_key(&link);
            let nanos = if is_closed { 0 } else { ANSWER_NANOS_MAX };
            for task in self.links.offers.open_for(link, nanos, turn) {
                self.close_offer(link, task, OfferAnswer::Full, turn);
            }
            if is_closed {
                self.links.offers.forget(link);
                turn.charge(self.ack_groups.offers.forget_peer(link));
            } else if !self.ack_groups.accepts_acks {
                self.recall_offers(link, turn);
            }
        }
        if self.must_end_backoffs() {
            self.ack_groups.end_backoffs(turn);
        }
    }

    fn recall_offers(&mut self, link: LinkId, turn: &mut Turn<'_>) {
        for task in self.links.offers.open_for(link, self.limits.drain_nanos_max / RECALL_DIVISOR, turn) {
            if self.links.offers.recall(link, task) {
                self.ack_groups.recall(Target::Peer(link), task);
            }
        }
    }

    /// A retry that comes early on another server is better than one that is lost with this server.
    fn must_end_backoffs(&self) -> bool {
        !self.ack_groups.accepts_acks && self.ack_groups.has_backoffs() && self.has_peer_for_offers()
    }

    pub fn has_peer_for_offers(&self) -> bool {
        self.links.directory.values().any(|link| link.is_ringbolt && !link.is_gateway())
    }

    /// Whether messages of ack groups may still move to other servers.
    pub fn is_handing_over(&self) -> bool {
        !self.links.offers.is_empty() || self.ack_groups.stranded.is_searching() || self.must_end_backoffs()
    }
}

impl AckExchange<'_> {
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
        let local = local.filter(|origin| usize::from(origin.client.shard) < self.sinks.limits.shards);
        offer.publication.publisher = local.map_or(link, |origin| origin.client);
        let is_taken = self.sinks.ack_groups.accepts_acks
            && match cause {
                None => self.take_over(offer, turn) == OfferAnswer::Taken,
                Some(cause) => self.adopt(offer, cause, Default::default(), turn).is_ok(),
            };
        let answer = if is_taken { OfferAnswer::Taken } else { OfferAnswer::Full };
        self.sinks.send_answer((link, account), ticket, answer, turn);
    }
}

impl Bus {
    /// Handles the queue list of a frame if it is the answer to an offer.
    #[cold]
    pub fn receive_offer_answer(&mut self, link: LinkId, queues: &[u8], turn: &mut Turn<'_>) -> Option<()> {
        let (verb, ticket) = str::from_utf8(queues).ok()?.split_once(' ')?;
        let (_, answer) = ANSWERS.into_iter().find(|&(own, _)| own == verb)?;
        let (shard, task) = read_ticket(ticket)?;
        turn.charge(RETAIN_STEPS);
        let note = Note::OfferAnswered { link, task, answer };
        (usize::from(shard) < self.limits().shards).then(|| self.tell_shard(shard, note, turn))
    }

    /// Handles a frame from a link if it is an offer.
    #[cold]
    pub fn receive_offer(&mut self, link: &Link, offer: &Message<'_>, turn: &mut Turn<'_>) -> Option<()> {
        let publication = offer.publication;
        let mut words = str::from_utf8(publication.source().queues).ok()?.split(' ');
        let is_known = |verb: &&str| {
            *verb == REPLAY || !link.is_gateway() && [OFFER, RETRY, BACKLOG, IDLE].contains(verb)
        };
        let (verb, ticket) = (words.next().filter(is_known)?, words.next()?);
        read_ticket(ticket)?;
        turn.charge(RETAIN_STEPS);
        let causes = [(RETRY, Cause::Retry), (BACKLOG, Cause::Backlog), (IDLE, Cause::Idle)];
        let cause = causes.into_iter().find_map(|(word, cause)| (word == verb).then_some(cause));
        let (publication, name) =
            (Publication { deliveries: words.next()?.parse().ok()?, ..*publication }, words.next()?);
        if verb == REPLAY {
            let answer = self.take_replay(name, &Message { publication: &publication, ..*offer }, turn);
            self.sinks.send_answer((link.id, publication.account), ticket, answer, turn);
            return Some(());
        }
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
            self.ack_exchange().answer_offer(
                (ticket, cause),
                MeshPublish { subject: subject.as_bytes(), publication, way },
                turn,
            );
        }
        Some(())
    }
}

fn read_ticket(ticket: &str) -> Option<(ShardId, TaskId)> {
    let (shard, task) = ticket.split_once('.')?;
    shard.parse().ok().zip(task.parse().ok())
}
