//! What streams send: routed by one subject, shown under another, and only while its receivers have room.

use super::listening::HIDDEN;
use super::parcel::{Parcel, publisher_of};
use super::port::Port;
use crate::accounts::links::Hop;
use crate::delivery::subscription::Subscription;
use crate::identity::{AccountId, ConnectionId, ShardId};
use crate::ledger::Kind;
use crate::message::{Marks, Message, Payload, Publication};
use crate::metrics::Counter;
use crate::reserved::SERVICE_REPLIES;
use crate::router::{GroupRoute, Route, Target};
use crate::steps::{MEMBER_STEPS, steps_of, steps_of_text};
use ringbolt_protocol::command::{Flags, Priority};
use ringbolt_protocol::headers::ServerHeaders;
use ringbolt_protocol::subject::Subject;
use ringbolt_streams::{ADVISED, Address, GROUPS, Outgoing, Reach, covers};
use std::borrow::Cow;

/// What an outbox is filled to.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// Subscriptions and groups of a shard that get one delivery of a consumer, in one go.
const RECEIVERS_MAX: usize = 256;

/// Where an address leads.
pub struct Destination<'a> {
    pub account: AccountId,
    pub subject: Cow<'a, str>,
    /// Who named the subject may not publish there: it alone is sent something.
    pub only: Option<ConnectionId>,
}

impl<'a> Destination<'a> {
    pub fn new(account: AccountId, subject: &'a str) -> Destination<'a> {
        Destination { account, subject: subject.into(), only: None }
    }
}

/// Queue groups that get a delivery: what is for a durable group is for no other.
fn groups<'r>(route: &'r Route, to: Address<'_>) -> impl Iterator<Item = &'r GroupRoute> {
    let is_meant = move |name: &str| {
        if to.subject.starts_with(GROUPS) { name == to.group } else { !name.starts_with(HIDDEN) }
    };
    route.groups.iter().filter(move |group| is_meant(&group.name)).take(RECEIVERS_MAX)
}

impl Port<'_, '_> {
    /// `None`: who asked is gone.
    pub fn resolve<'a>(&mut self, to: Address<'a>) -> Option<Destination<'a>> {
        let mut found = Destination::new(*self.known.accounts.get(to.account)?, to.subject);
        while found.subject.starts_with(SERVICE_REPLIES) {
            self.turn.charge(MEMBER_STEPS + steps_of_text(found.subject.len()));
            let (account, subject) = self.bus.accounts.links.answered(&found.subject, found.account)?;
            (found.account, found.subject) = (account, subject.into());
        }
        if let Some(asker) = to
            .asker
            .map(publisher_of)
            .filter(|asker| asker.shard == self.bus.outlets.own && !asker.is_server())
        {
            let sender = self.clients.get(asker.connection)?.sender();
            if sender.account != found.account {
                return None;
            }
            found.only = (!sender.may_publish_to(found.subject.as_bytes(), self.turn)).then_some(sender.id);
        }
        Some(found)
    }

    /// The same subject in the accounts that import it as a stream.
    pub fn beyond(&mut self, found: &Destination<'_>) -> Vec<Destination<'static>> {
        if found.only.is_some()
            || !self.bus.accounts.links.concern(found.account)
            || found.subject.starts_with(GROUPS)
        {
            return Vec::new();
        }
        let hops =
            self.bus.next_hops(&Hop::first(found.account, &found.subject, None), self.turn).into_iter();
        hops.filter(|hop| !hop.is_request)
            .map(|hop| Destination { account: hop.account, subject: hop.subject.into(), only: None })
            .collect()
    }

    /// The best of those who listen here, and on other shards: a slow one among others holds nobody up.
    pub fn reach_of(&mut self, found: &Destination<'_>, group: &str) -> (Reach, Reach) {
        if !self.find_route(found.account, &found.subject) {
            return (Reach::Nobody, Reach::Nobody);
        }
        let (route, outlets) = (&self.known.route, &mut self.bus.outlets);
        let most = if outlets.delivery.emergency.is_tight() {
            0
        } else {
            QUEUED_BYTES_MAX.min(outlets.limits.outbox_bytes_max / 4)
        };
        // Streams store advisories, and no deliveries of consumers.
        let is_served = |name: &str| !name.starts_with(HIDDEN) || group == ADVISED;
        let (all, group) = (route.groups.iter(), if group == ADVISED { "" } else { group });
        let groups = all.filter(|own| is_served(&own.name) && (group.is_empty() || *own.name == *group));
        let plain = if group.is_empty() { &route.plain[..] } else { &[] };
        let (mut here, mut elsewhere) = (Reach::Nobody, Reach::Nobody);
        for target in plain.iter().chain(groups.clone().flat_map(|group| &group.local)) {
            self.turn.charge(1);
            let subscription = outlets.delivery.subscriptions.at(target.subscription);
            let listens = subscription.left > 0 && found.only.is_none_or(|only| only.slot == target.slot);
            match outlets.delivery.receivers.at(target.slot).filter(|receiver| listens && receiver.open) {
                Some(receiver) if receiver.outbox.queued_bytes() <= most => return (Reach::Ready, elsewhere),
                Some(_) => here = Reach::Full,
                None => {}
            }
        }
        let members = groups.flat_map(|group| &group.remote).map(|&(shard, _)| shard);
        for shard in
            route.remote.iter().filter(|_| group.is_empty()).chain(members).filter(|_| found.only.is_none())
        {
            let congested = &self.known.congested;
            let is_full = outlets.mesh.is_half_full(shard)
                || !congested.is_empty()
                    && congested.contains(&(shard, found.account, found.subject.to_string()));
            elsewhere = elsewhere.max(if is_full { Reach::Full } else { Reach::Ready });
        }
        (here, elsewhere)
    }

    /// To all who listen there, on whatever shard.
    pub fn spread(&mut self, found: &Destination<'_>, to: Address<'_>, message: Outgoing<'_>) {
        if !self.find_route(found.account, &found.subject) {
            return;
        }
        let is_plain = !to.subject.starts_with(GROUPS);
        if is_plain {
            self.deliver_plain(found, to, message);
        }
        let route = &self.known.route;
        if found.only.is_some() || route.remote.is_empty() && route.groups.is_empty() {
            return;
        }
        let mut others: Vec<(Option<ShardId>, std::rc::Rc<str>)> =
            route.remote.iter().filter(|_| is_plain).map(|shard| (Some(shard), "".into())).collect();
        others.extend(
            groups(route, to).map(|group| {
                (group.remote_shard(self.turn.random.below(group.members())), group.name.clone())
            }),
        );
        let Some(account) =
            self.bus.accounts.access().account(found.account.0).map(|account| account.name.clone())
        else {
            return;
        };
        for (shard, group) in others {
            let there =
                Address { account: &account, subject: &found.subject, group: &group, asker: to.asker };
            match shard {
                None => self.deliver_to_member(found, there, message),
                Some(shard) => {
                    self.post_unless_full(shard, &Parcel::Routed(self.bus.outlets.own, there, message));
                }
            }
        }
    }

    pub fn post_unless_full(&mut self, shard: ShardId, parcel: &Parcel<'_>) {
        debug_assert_ne!(shard, self.bus.outlets.own, "what is here is delivered here");
        if self.bus.outlets.mesh.is_overfull(shard) {
            self.turn.counters.add(Counter::DropsMeshFull, 1);
        } else {
            self.post(shard, parcel);
        }
    }

    pub fn deliver_plain(&mut self, found: &Destination<'_>, to: Address<'_>, message: Outgoing<'_>) {
        debug_assert_eq!(self.known.routed.1, found.subject, "its route was found");
        let asker = to.asker.filter(|asker| asker.shard == self.bus.outlets.own).map(|asker| asker.slot);
        // Of others and of who asked: however many listen in, that one gets it.
        let mut served = [0, 0];
        self.turn.charge(self.known.route.plain.len() / 16);
        for place in 0..self.known.route.plain.len() {
            let target = self.known.route.plain[place];
            let is_own = asker == Some(target.slot);
            served[usize::from(is_own)] += 1;
            if served[usize::from(is_own)] > RECEIVERS_MAX {
                self.turn.counters.add(Counter::DropsStreamReceivers, 1);
            } else if is_own || found.only.is_none() {
                self.deliver(target, found, to, message);
            }
        }
    }

    pub fn deliver_to_member(&mut self, found: &Destination<'_>, to: Address<'_>, message: Outgoing<'_>) {
        debug_assert_eq!(self.known.routed.1, found.subject, "its route was found");
        let members = self.known.route.group(to.group).map_or(0, |group| group.local.len());
        let first = self.turn.random.below(members.max(1) as u32) as usize;
        for step in 0..members.min(RECEIVERS_MAX) {
            let target =
                self.known.route.group(to.group).expect("it has members").local[(first + step) % members];
            if self.deliver(target, found, to, message) {
                return;
            }
        }
        self.turn.counters.add(Counter::DropsNoQueueMember, 1);
    }

    /// If it gets typed answers.
    pub fn lane_of_inbox(&self, target: Target) -> Option<Priority> {
        self.bus.for_streams.as_ref()?.inboxes.get(&target.subscription).copied()
    }

    fn deliver(
        &mut self,
        target: Target,
        found: &Destination<'_>,
        to: Address<'_>,
        message: Outgoing<'_>,
    ) -> bool {
        self.turn.charge(steps_of(if self.known.shared.is_some() {
            message.header_bytes
        } else {
            message.whole.len()
        }));
        if message.whole.len() >= self.bus.limits().shared_payload_bytes_min {
            self.known.shared.get_or_insert_with(|| bytes::Bytes::copy_from_slice(message.whole));
        }
        let is_native = self.bus.outlets.delivery.subscriptions.at(target.subscription).is_native();
        let (mut marks, lane) = (marks_of(to, message, is_native), self.lane_of_inbox(target));
        let typed = lane.map(|lane| {
            self.turn.charge(MEMBER_STEPS + steps_of_text(message.whole.len()));
            if to.asker.is_none() {
                marks.flags = Flags::new(lane, marks.flags.compression());
            }
            crate::typed::answer(message)
        });
        let message = typed.as_ref().map_or(message, |(shown, whole)| Outgoing {
            shown,
            header_bytes: 0,
            whole,
            ..message
        });
        let (delivery, shown) = (
            &mut self.bus.outlets.delivery,
            if message.shown.is_empty() { &found.subject } else { message.shown },
        );
        let subscription = delivery.subscriptions.at_mut(target.subscription);
        let mut publication = publication_of(found.account, message, &marks);
        let shared = self.known.shared.as_ref().filter(|_| typed.is_none());
        publication.payload = shared.map_or(publication.payload, Payload::Shared);
        if subscription.is_native()
            && [shown.as_bytes()].into_iter().chain(publication.reply).any(|text| Subject::new(text).is_err())
        {
            self.turn.counters.add(Counter::DropsNativeLimits, 1);
            return false;
        }
        // Rights are about what was subscribed to.
        let judged = if to.subject.starts_with(GROUPS) { shown } else { &found.subject };
        // A group may have been made anew, of other subjects.
        if to.subject.starts_with(GROUPS) && !covers(&subscription.details.pattern, shown) {
            return false;
        }
        if subscription.is_dear() && !subscription.passes(judged, self.turn) {
            return false;
        }
        let (filter, was_exact) = (subscription.replace_filter(None), subscription.exact);
        if was_exact && (typed.is_some() || *subscription.details.pattern != *shown) {
            // Its deliveries have named its pattern without looking.
            let line = Subscription::nats_line("", false, subscription.sid());
            self.bus.outlets.ledger.subtract(Kind::Interest, subscription.line.len() - line.len());
            (subscription.line, subscription.exact) = (line, false);
        }
        let is_taken =
            delivery.deliver_shown(target, &Message { subject: shown, publication: &publication }, self.turn);
        let subscription = delivery.subscriptions.at_mut(target.subscription);
        subscription.replace_filter(filter);
        subscription.exact |= was_exact && subscription.is_native();
        is_taken
    }
}

/// It has the lane and the correlation id of the request: lanes of messages would undo a stream's order.
pub fn marks_of(to: Address<'_>, message: Outgoing<'_>, is_for_native: bool) -> Marks<'static> {
    let asker = to.asker.unwrap_or_default();
    let stored = if is_for_native {
        ServerHeaders::read(&message.whole[..message.header_bytes]).flags
    } else {
        Flags::default()
    };
    Marks {
        flags: Flags::new(Flags(asker.flags).priority(), stored.compression()),
        correlation_id: asker.correlation_id,
        ..Marks::PLAIN
    }
}

pub fn publication_of<'a>(
    account: AccountId,
    message: Outgoing<'a>,
    marks: &'a Marks<'a>,
) -> Publication<'a> {
    debug_assert!(message.header_bytes <= message.whole.len(), "headers are a part of it");
    Publication {
        account,
        flags: marks.flags,
        correlation_id: marks.correlation_id,
        reply: Some(message.reply).filter(|reply| !reply.is_empty()),
        marks,
        header_bytes: message.header_bytes as u32,
        payload: Payload::Copied(message.whole),
        ..Publication::EMPTY
    }
}
