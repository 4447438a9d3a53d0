//! Announces the capacity of this shard's ack groups, and steers new messages by that of all shards.
//!
//! Other shards get a note. Each shard also enters its server's announcements into the ledger of interest, as
//! a reserved queue group whose weight is the capacity. Links therefore carry them in order with the interest
//! of the members, repeat them after a reconnect and withdraw them when they end.

use super::ack_exchange::AckExchange;
use super::fan_out::FanOut;
use super::links::announce::Announcer;
use super::sinks::Replay;
use crate::ack_groups::capacity::{Capacity, Conditions};
use crate::ack_groups::directory::{Draw, GroupId, Site, SiteId};
use crate::ack_groups::hand_over::STEPS_AT_ONCE;
use crate::ack_groups::reviews::Announced;
use crate::base::ids::{AccountId, ShardId};
use crate::base::random::stable_hash;
use crate::budget::steps::{MEMBER_STEPS, steps_of_text};
use crate::cluster::ledger::{Holder, Topic};
use crate::cluster::link::{CapacityName, Link, RESERVED_GROUPS};
use crate::cluster::notes::Note;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::Message;
use crate::message::mesh_batch::Record;
use crate::router::{GroupMatch, PeerInterest};
use smallvec::SmallVec;
use std::rc::Rc;

impl AckExchange<'_> {
    /// Announces a new member's pattern. This precedes its interest, so that a publisher's shard that knows
    /// the group also knows that it is an ack group.
    #[cold]
    pub(super) fn announce_member(&mut self, key: Key, pattern: &str, turn: &mut Turn<'_>) {
        let Some((account, name)) = self.sinks.ack_groups.group_of(key) else { return };
        let (group, site) = ((account, name.into()), SiteId::new(pattern, None, self.sinks.own));
        let sites = self.sinks.ack_groups.sharing.directory.get(&group);
        if !self.sinks.is_alone() && sites.is_none_or(|sites| sites.find(&site).is_none()) {
            self.announce_capacity(&group, pattern, Some(Capacity::unmeasured()), turn);
        }
        self.sinks.review_members(key);
    }

    /// Withdraws the announcement of a pattern that has no local subscription left, or all announcements of a
    /// group without members.
    #[cold]
    pub(super) fn withdraw_member(
        &mut self,
        key: Key,
        (account, name, pattern): (AccountId, &str, &str),
        is_last: bool,
        turn: &mut Turn<'_>,
    ) {
        let (ack_groups, own, group) = (&self.sinks.ack_groups, self.sinks.own, (account, name.into()));
        let Some(sites) = ack_groups.sharing.directory.get(&group) else { return };
        let mut ended: SmallVec<[Rc<str>; 1]> = SmallVec::new();
        if ack_groups.groups.get(key).is_none_or(|group| group.members.is_empty()) {
            turn.charge(sites.all().len());
            let local = sites.all().iter().filter(|site| site.id.is_on(own));
            ended.extend(local.map(|site| Rc::clone(&site.id.pattern)));
        } else if is_last {
            ended.push(pattern.into());
        }
        for pattern in ended {
            self.announce_capacity(&group, &pattern, None, turn);
        }
        self.sinks.review_members(key);
    }

    /// Reviews the due groups within one increment's budget.
    #[cold]
    pub fn review_ack_groups(&mut self, turn: &mut Turn<'_>) {
        let until = turn.left() - self.sinks.delivery.turns.of(STEPS_AT_ONCE) as i64;
        while turn.left() > until
            && let Some(key) = self.sinks.ack_groups.next_review()
        {
            turn.charge(MEMBER_STEPS);
            if let Some((account, name)) = self.sinks.ack_groups.group_of(key) {
                let group = (account, name.into());
                self.measure(key, &group, turn);
                self.share_backlog(key, &group, until, turn);
            }
        }
    }

    /// Measures a group and announces what has changed.
    fn measure(&mut self, key: Key, id: &GroupId, turn: &mut Turn<'_>) {
        let (own, bytes_max) = (self.sinks.own, self.sinks.limits.work_bytes_max);
        // A shard that does not read its input must not collect announcements without limit.
        let is_jammed = (0..self.sinks.limits.shards as ShardId)
            .any(|shard| shard != own && self.sinks.mesh.is_overfull(shard));
        let ack_groups = &mut self.sinks.ack_groups;
        let has_memory = ack_groups.bounded_bytes() < bytes_max / 2;
        let Some(sites) = ack_groups.sharing.directory.get(id) else { return };
        let group = &mut ack_groups.groups[key];
        group.reviews.has_free_elsewhere = sites.has_free_elsewhere();
        if is_jammed || group.reviews.is_paused(turn.now) {
            return ack_groups.watch(key);
        }
        let size = group.members.count() + sites.all().len();
        turn.charge(size);
        let conditions =
            Conditions { now: turn.now, is_busy: group.reviews.begin(size, turn.now), has_memory };
        let reviews = &mut group.reviews;
        reviews.epoch = (reviews.epoch + u32::from(std::mem::take(&mut reviews.must_announce))) % 4;
        let mut announced = sites.all().iter().filter(|site| site.id.is_on(own)).collect::<Vec<_>>();
        announced.sort_unstable_by_key(|site| &site.id.pattern);
        let mut announced = announced.into_iter().peekable();
        let mut changes: SmallVec<[(Rc<str>, Option<Capacity>); 1]> = SmallVec::new();
        let (mut summary, epoch) = (None, group.reviews.epoch);
        for (pattern, mut capacity) in group.capacities(&ack_groups.tasks, &self.sinks.delivery, conditions) {
            capacity.epoch = epoch;
            while let Some(ended) = announced.next_if(|site| *site.id.pattern < *pattern) {
                changes.push((Rc::clone(&ended.id.pattern), None));
            }
            let before = announced.next_if(|site| *site.id.pattern == *pattern);
            if before.is_none_or(|site| capacity.differs_from(site.capacity)) {
                changes.push((pattern.into(), Some(capacity)));
            }
            let state = match capacity.free {
                _ if !capacity.is_fast || capacity.is_reserved => Announced::Detailed,
                0 => Announced::Saturated,
                _ => Announced::Free,
            };
            summary =
                Some(if summary.is_none_or(|others| others == state) { state } else { Announced::Detailed });
        }
        changes.extend(announced.map(|site| (Rc::clone(&site.id.pattern), None)));
        group.reviews.announced = summary.unwrap_or_default();
        // A fast member that starts a long job becomes slow without any event.
        let may_slow_down = conditions.is_busy || group.in_flight() > 0 && group.members.has_fast();
        if may_slow_down || group.reviews.has_arrivals && self.sinks.links.is_enabled {
            ack_groups.watch(key);
        }
        for (pattern, capacity) in changes {
            self.announce_capacity(id, &pattern, capacity, turn);
        }
    }

    fn announce_capacity(
        &mut self,
        group: &GroupId,
        pattern: &str,
        capacity: Option<Capacity>,
        turn: &mut Turn<'_>,
    ) {
        let (shard, weight) = (self.sinks.own, capacity.map_or(0, Capacity::encode));
        if self.sinks.limits.shards > 1 {
            turn.charge(MEMBER_STEPS + self.sinks.limits.shards * (1 + steps_of_text(pattern.len())));
            let (account, name) = (group.0, group.1.to_string());
            let note = Note::Capacity { shard, account, name, pattern: pattern.to_owned(), weight };
            let bytes = postcard::to_extend(&note, Vec::new()).expect("a vector has no size limit");
            self.sinks.mesh.broadcast(&Record::Link { sequence: 0, bytes: &bytes }, turn);
        }
        self.apply_shard_capacity(shard, group, pattern, weight, turn);
    }

    /// Applies the announcement of a shard of this server.
    pub(super) fn apply_shard_capacity(
        &mut self,
        shard: ShardId,
        group: &GroupId,
        pattern: &str,
        weight: u32,
        turn: &mut Turn<'_>,
    ) {
        if self.sinks.links.is_enabled && !group.1.starts_with(RESERVED_GROUPS) {
            let name = CapacityName { shard, zone: self.zone(), group: &group.1 }.to_string();
            let topic = Topic::new(group.0, pattern, Some(&name));
            let mut announcer = Announcer { sinks: self.sinks, accounts: self.accounts };
            announcer.record_interest(&topic, &Holder::Server, weight, turn);
        }
        self.apply_capacity(group, (SiteId::new(pattern, None, shard), None, false), weight, turn);
    }

    /// Applies the announcement of a shard of another server.
    pub(super) fn apply_peer_capacity(
        &mut self,
        link: Rc<Link>,
        (account, pattern): (AccountId, &str),
        name: CapacityName<'_>,
        weight: u32,
        turn: &mut Turn<'_>,
    ) {
        let site = (SiteId::new(pattern, Some(link.id), name.shard), Some(link), name.zone != self.zone());
        self.apply_capacity(&(account, name.group.into()), site, weight, turn);
    }

    fn apply_capacity(
        &mut self,
        group: &GroupId,
        (id, link, is_in_other_zone): (SiteId, Option<Rc<Link>>, bool),
        weight: u32,
        turn: &mut Turn<'_>,
    ) {
        turn.charge(MEMBER_STEPS + steps_of_text(group.1.len() + id.pattern.len()));
        let (ack_groups, own) = (&mut self.sinks.ack_groups, self.sinks.own);
        let (directory, is_own) = (&mut ack_groups.sharing.directory, id.is_on(own));
        match Capacity::decode(weight) {
            Some(capacity) => {
                directory.set(group, Site::new(id, link, is_in_other_zone, capacity), own, turn);
            }
            None => directory.remove(group, &id, own, turn),
        }
        let has_free_elsewhere = directory.get(group).is_some_and(|sites| sites.has_free_elsewhere());
        if !is_own && let Some(&key) = ack_groups.names.get(&(group.0, Box::from(&*group.1))) {
            let local = &mut ack_groups.groups[key];
            local.reviews.has_free_elsewhere = has_free_elsewhere;
            if has_free_elsewhere && local.waiting() > 0 {
                ack_groups.review(key);
            }
        }
    }

    fn zone(&mut self) -> u32 {
        let name = self.sinks.links.settings.zone.as_bytes();
        *self.sinks.ack_groups.sharing.zone.get_or_insert_with(|| stable_hash(0, name) as u32)
    }
}

impl FanOut<'_> {
    /// Replaces the shard that was drawn for a new message, if another has more capacity. `None` is this
    /// shard, where a replay always starts.
    #[inline(never)]
    pub(super) fn steer_to_shard(
        &mut self,
        group: &GroupMatch,
        drawn: Option<ShardId>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<ShardId> {
        let (id, own) = ((message.publication.account, Rc::clone(&group.name)), self.sinks.own);
        let sites = self.sinks.ack_groups.sharing.directory.get_mut(&id);
        if sites.is_some() && self.sinks.replay != Replay::No {
            return None;
        }
        let Some(sites) = sites.filter(|sites| !sites.is_even()) else { return drawn };
        let shard = drawn.unwrap_or(own);
        let draw = Draw {
            subject: message.subject,
            lane: message.publication.lane(),
            server_name: "",
            is_drawn: |site: &Site| site.id.is_on(shard),
            members: members_on(group, shard, own),
            is_reachable: |site: &Site| site.link.is_none() && members_on(group, site.id.shard, own) > 0,
        };
        let Some(site) = sites.choose(&draw, turn) else { return drawn };
        site.record_sent(turn.now);
        Some(site.id.shard).filter(|&shard| shard != own)
    }

    /// Replaces the server that was drawn for a new message, if another has more capacity. `None` is this
    /// server.
    #[inline(never)]
    pub(super) fn steer_to_server<'p>(
        &mut self,
        (group, able): (Option<&GroupMatch>, &[&'p PeerInterest]),
        drawn: Option<&'p Link>,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> Option<&'p Link> {
        let Some(name) = able.first().and_then(|peer| peer.group.clone()) else { return drawn };
        let sites = self.sinks.ack_groups.sharing.directory.get_mut(&(message.publication.account, name));
        let Some(sites) = sites.filter(|sites| !sites.is_even()) else { return drawn };
        let peers_of = |link| able.iter().filter(move |peer| Some(peer.link.id) == link);
        let (own, drawn_id) = (self.sinks.own, drawn.map(|link| link.id));
        let draw = Draw {
            subject: message.subject,
            lane: message.publication.lane(),
            server_name: &self.sinks.links.server_name,
            is_drawn: |site: &Site| site.id.link == drawn_id,
            members: match drawn {
                Some(_) => peers_of(drawn_id).fold(0, |sum: u32, peer| sum.saturating_add(peer.weight)),
                None => group.map_or(0, GroupMatch::members),
            },
            is_reachable: |site: &Site| match &site.link {
                Some(link) => !link.is_congested.get() && peers_of(site.id.link).next().is_some(),
                None => group.is_some_and(|group| members_on(group, site.id.shard, own) > 0),
            },
        };
        let Some(site) = sites.choose(&draw, turn) else { return drawn };
        // On this server, the choice of the shard counts the message.
        let peer = peers_of(site.id.link).next()?;
        site.record_sent(turn.now);
        Some(&peer.link)
    }
}

fn members_on(group: &GroupMatch, shard: ShardId, own: ShardId) -> u32 {
    if shard == own {
        return group.local.len() as u32;
    }
    group.remote.iter().find(|&&(other, _)| other == shard).map_or(0, |&(_, count)| count)
}
