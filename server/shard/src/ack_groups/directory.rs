//! The announced capacity of ack groups on all shards and servers, and the choice between them.
//!
//! A *site* is one shard's members of a group that have one pattern. A new message goes to the site with a
//! free slot that the group's strategy prefers. If no site has one, all publishers choose the same site, so
//! that the group has one backlog and its order holds across shards. Fast sites share the backlog instead,
//! because one shard would limit their rate.

use super::capacity::{Capacity, MEMBERS_MAX, ROOM_MAX};
use crate::base::ids::{AccountId, Nanos, ShardId, TICK_NANOS};
use crate::base::lanes::Lane;
use crate::cluster::link::{Link, LinkId};
use crate::event::turn::Turn;
use crate::message::retained::TaskId;
use ringbolt_protocol::subject::{is_literal, matches};
use smallvec::SmallVec;
use std::collections::BTreeMap;
use std::rc::Rc;

/// A site announces a change within this time, so messages sent earlier are part of its announced state.
const SHARD_DELAY_NANOS: u64 = 2_000_000;
const LINK_DELAY_NANOS: u64 = 20_000_000;
/// A slow site announces within a tick of receiving a message. One that takes this long may have failed.
const SILENT_NANOS: u64 = 5 * TICK_NANOS;
/// Sites examined per step.
const SITES_PER_STEP: usize = 2;

/// An account and the routed name of a group.
pub type GroupId = (AccountId, Rc<str>);

/// Identifies a site within its group. Literal patterns sort before wildcards.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct SiteId {
    has_wildcard: bool,
    pub pattern: Rc<str>,
    /// `None` for a shard of this server.
    pub link: Option<LinkId>,
    pub shard: ShardId,
}

impl SiteId {
    pub fn new(pattern: &str, link: Option<LinkId>, shard: ShardId) -> SiteId {
        SiteId { has_wildcard: !is_literal(pattern), pattern: pattern.into(), link, shard }
    }

    pub fn is_on(&self, shard: ShardId) -> bool {
        self.link.is_none() && self.shard == shard
    }
}

#[derive(Debug)]
pub struct Site {
    pub id: SiteId,
    pub link: Option<Rc<Link>>,
    pub is_in_other_zone: bool,
    pub capacity: Capacity,
    /// The number of announcements received.
    pub serial: u32,
    /// The new messages sent here since the last announcement, and the time of the last one.
    sent: u32,
    sent_at: Nanos,
    /// The time of the first of them.
    first_sent_at: Option<Nanos>,
    /// Unanswered offers, and the messages declined since the last announcement.
    pub offers: u32,
    pub declined: Vec<TaskId>,
}

impl Site {
    pub fn new(id: SiteId, link: Option<Rc<Link>>, is_in_other_zone: bool, capacity: Capacity) -> Site {
        Site {
            id,
            link,
            is_in_other_zone,
            capacity,
            serial: 0,
            sent: 0,
            sent_at: Nanos(0),
            first_sent_at: None,
            offers: 0,
            declined: Vec::new(),
        }
    }

    fn bytes(&self) -> usize {
        2 * size_of::<Site>() + self.id.pattern.len()
    }

    fn is_leaf(&self) -> bool {
        self.link.as_ref().is_some_and(|link| !link.is_route())
    }

    /// The messages sent here that the last announcement may not include.
    fn unseen(&self, now: Nanos) -> u32 {
        let delay = if self.link.is_some() { LINK_DELAY_NANOS } else { SHARD_DELAY_NANOS };
        if now.since(self.sent_at) < delay { self.sent } else { 0 }
    }

    pub fn record_sent(&mut self, now: Nanos) {
        if !self.capacity.is_fast {
            (self.sent, self.sent_at) = (self.unseen(now).saturating_add(1), now);
            self.first_sent_at.get_or_insert(now);
        }
    }

    /// Whether the site may get more than its share by member count. Its server drops a message that
    /// permissions forbid, and one that has stopped would collect all messages, because it seems idle.
    fn is_dependable(&self, now: Nanos) -> bool {
        let is_silent =
            self.link.is_some() && self.first_sent_at.is_some_and(|at| now.since(at) > SILENT_NANOS);
        !self.capacity.is_filtered && !is_silent
    }

    /// Orders sites with free slots: the cluster before leaf nodes, then by strategy, then by zone.
    pub fn rank(&self, sent: u32) -> (bool, u64, bool) {
        (self.is_leaf(), self.capacity.cost(sent), self.is_in_other_zone)
    }

    /// Orders sites for the backlog. The name and shard are the same on all servers, and fast sites tie.
    fn backlog_rank<'a>(&'a self, own_name: &'a str) -> (bool, bool, u8, &'a str, ShardId) {
        let name = self.link.as_ref().map_or(own_name, |link| &link.server_name);
        let (name, shard) = if self.capacity.is_fast { ("", 0) } else { (name, self.id.shard) };
        (self.is_leaf(), self.is_in_other_zone, self.capacity.speed(), name, shard)
    }
}

/// A new message, for which a site was drawn at random by the number of members.
pub struct Draw<'a, D, R> {
    pub subject: &'a str,
    pub lane: Lane,
    pub server_name: &'a str,
    /// Selects the sites of the drawn shard or server, which has this many members.
    pub is_drawn: D,
    pub members: u32,
    pub is_reachable: R,
}

/// The sites of one group, sorted by id.
#[derive(Debug, Default)]
pub struct Sites {
    all: Vec<Site>,
    /// The number of sites that have a free slot, and how many of them are on other shards or servers.
    free: usize,
    free_elsewhere: usize,
    /// The number of sites that are slow, reserve their slots or are far away.
    uneven: usize,
}

impl Sites {
    /// Adds a site to the counts, or removes it with a `sign` of -1.
    fn count(&mut self, index: usize, own: ShardId, sign: isize) {
        let site = &self.all[index];
        let Capacity { free, is_fast, is_reserved, .. } = site.capacity;
        let is_uneven = !is_fast || is_reserved || site.is_in_other_zone || site.is_leaf();
        for (count, applies) in [
            (&mut self.free, free > 0),
            (&mut self.free_elsewhere, free > 0 && !site.id.is_on(own)),
            (&mut self.uneven, is_uneven),
        ] {
            *count = count.strict_add_signed(if applies { sign } else { 0 });
        }
    }

    pub fn has_free_elsewhere(&self) -> bool {
        self.free_elsewhere > 0
    }

    /// Whether no site is a better choice than another.
    #[inline]
    pub fn is_even(&self) -> bool {
        self.uneven == 0 && (self.free == 0 || self.free == self.all.len())
    }

    pub fn all(&self) -> &[Site] {
        &self.all
    }

    pub fn at_mut(&mut self, index: usize) -> &mut Site {
        &mut self.all[index]
    }

    pub fn find(&self, id: &SiteId) -> Option<usize> {
        self.all.binary_search_by(|site| site.id.cmp(id)).ok()
    }

    /// The indexes of the sites whose pattern matches a subject.
    pub fn matching(&self, subject: &str, turn: &mut Turn<'_>) -> SmallVec<[usize; 16]> {
        let wildcards = self.all.partition_point(|site| !site.id.has_wildcard);
        let first = self.all[..wildcards].partition_point(|site| *site.id.pattern < *subject);
        let exact = (first..wildcards).take_while(|&index| *self.all[index].id.pattern == *subject);
        let others =
            (wildcards..self.all.len()).filter(|&index| matches(&self.all[index].id.pattern, subject));
        let found: SmallVec<[usize; 16]> = exact.chain(others).collect();
        turn.charge(2 + (found.len() + self.all.len() - wildcards) / SITES_PER_STEP);
        found
    }

    /// Chooses the site for a new message. Returns `None` if the draw stands.
    pub fn choose(
        &mut self,
        draw: &Draw<'_, impl Fn(&Site) -> bool, impl Fn(&Site) -> bool>,
        turn: &mut Turn<'_>,
    ) -> Option<&mut Site> {
        let (mut found, now) = (self.matching(draw.subject, turn), turn.now);
        let drawn = found.iter().map(|&index| &self.all[index]).filter(|site| (draw.is_drawn)(site));
        let counts = drawn.map(|site| site.capacity.members);
        let announced = counts.fold(0, |sum: u32, count| match count {
            MEMBERS_MAX => u32::MAX,
            _ => sum.saturating_add(count),
        });
        // Members that do not acknowledge, and those of nats-server, keep their share.
        if announced < draw.members {
            return None;
        }
        found.retain(|&mut index| {
            let site = &self.all[index];
            (draw.is_drawn)(site) || site.is_dependable(now) && (draw.is_reachable)(site)
        });
        let with_slot = |site: &Site| {
            let sent = site.unseen(now);
            (site.capacity.has_slot_for(draw.lane) && sent < site.capacity.free).then(|| site.rank(sent))
        };
        let index = self.best(&found, with_slot, turn).or_else(|| {
            let has_room = |site: &Site| {
                let Capacity { free, room, is_fast, .. } = site.capacity;
                is_fast || room == ROOM_MAX || room > 0 && site.unseen(now) < free + room
            };
            self.best(&found, |site| has_room(site).then(|| site.backlog_rank(draw.server_name)), turn)
        })?;
        Some(&mut self.all[index])
    }

    /// The site with the lowest rank. Ties are broken at random, in proportion to the number of members.
    pub fn best<'s, K: Ord>(
        &'s self,
        indexes: &[usize],
        rank: impl Fn(&'s Site) -> Option<K>,
        turn: &mut Turn<'_>,
    ) -> Option<usize> {
        let (mut best, mut members) = (None, 0);
        for &index in indexes {
            let site = &self.all[index];
            let Some(own) = rank(site) else { continue };
            match best.as_ref().map(|(least, _): &(K, usize)| own.cmp(least)) {
                Some(std::cmp::Ordering::Greater) => continue,
                Some(std::cmp::Ordering::Equal) => members += site.capacity.members,
                Some(std::cmp::Ordering::Less) | None => members = site.capacity.members,
            }
            if members == site.capacity.members || turn.random.below(members) < site.capacity.members {
                best = Some((own, index));
            }
        }
        best.map(|(_, index)| index)
    }
}

/// Memory per group at two-thirds occupancy, excluding its name and sites.
const GROUP_BYTES: usize = size_of::<(GroupId, Sites)>() * 3 / 2;

#[derive(Debug, Default)]
pub struct Directory {
    groups: BTreeMap<GroupId, Sites>,
    bytes: usize,
}

impl Directory {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Approximate memory use.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn get(&self, group: &GroupId) -> Option<&Sites> {
        self.groups.get(group)
    }

    #[inline]
    pub fn get_mut(&mut self, group: &GroupId) -> Option<&mut Sites> {
        self.groups.get_mut(group)
    }

    /// Whether any shard of a peer, or for `None` of this server, has members with this pattern.
    pub fn has_site(&self, group: &GroupId, pattern: &str, link: Option<LinkId>) -> bool {
        let (first, all) = (SiteId::new(pattern, link, 0), self.get(group).map_or(&[][..], Sites::all));
        let next = all.get(all.partition_point(|site| site.id < first));
        next.is_some_and(|site| site.id.link == link && *site.id.pattern == *pattern)
    }

    /// Records an announcement. `own` is this shard.
    pub fn set(&mut self, group: &GroupId, site: Site, own: ShardId, turn: &mut Turn<'_>) {
        let sites = self.groups.entry(group.clone()).or_insert_with(|| {
            self.bytes += GROUP_BYTES + group.1.len();
            Sites { all: Vec::with_capacity(1), ..Sites::default() }
        });
        match sites.all.binary_search_by(|known| known.id.cmp(&site.id)) {
            Ok(index) => {
                sites.count(index, own, -1);
                let known = &mut sites.all[index];
                *known = Site { serial: known.serial.wrapping_add(1), offers: known.offers, ..site };
                sites.count(index, own, 1);
            }
            Err(index) => {
                turn.charge((sites.all.len() - index) / 8);
                self.bytes += site.bytes();
                sites.all.insert(index, site);
                sites.count(index, own, 1);
            }
        }
    }

    pub fn remove(&mut self, group: &GroupId, id: &SiteId, own: ShardId, turn: &mut Turn<'_>) {
        let Some(sites) = self.groups.get_mut(group) else { return };
        let Some(index) = sites.find(id) else { return };
        turn.charge((sites.all.len() - index) / 8);
        sites.count(index, own, -1);
        self.bytes -= sites.all.remove(index).bytes();
        if sites.all.is_empty() {
            self.groups.remove(group);
            self.bytes -= GROUP_BYTES + group.1.len();
        } else if sites.all.capacity() > 3 * sites.all.len() {
            sites.all.shrink_to(2 * sites.all.len());
        }
    }

    /// Verifies the running totals by recounting.
    pub fn check(&self) {
        let mut bytes = 0;
        for ((_, name), sites) in &self.groups {
            assert!(!sites.all.is_empty() && sites.all.is_sorted_by_key(|site| &site.id), "order of sites");
            let free = sites.all.iter().filter(|site| site.capacity.free > 0);
            assert_eq!(sites.free, free.count(), "sites with free slots");
            bytes += GROUP_BYTES + name.len() + sites.all.iter().map(Site::bytes).sum::<usize>();
        }
        assert_eq!(self.bytes, bytes, "memory of announced capacity");
    }
}
