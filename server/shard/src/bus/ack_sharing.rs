//! Hands the backlog of an ack group to free members on other shards and servers.
//!
//! A shard offers its most urgent messages, up to the number of slots that a site has announced. The site
//! takes a message only if it can deliver it at once, so a message never moves from one backlog to another.

use super::ack_exchange::AckExchange;
use super::fan_out::FanOut;
use crate::ack_groups::AckGroups;
use crate::ack_groups::directory::{GroupId, Site, SiteId};
use crate::ack_groups::offers::Target;
use crate::ack_groups::sharing::DECLINED_MAX;
use crate::ack_groups::sharing_state::OpenOffer;
use crate::base::ids::{ShardId, TICK_NANOS};
use crate::budget::steps::RETAIN_STEPS;
use crate::cluster::link::Link;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::message::retained::{Cause, Task, TaskId};
use crate::message::{Message, Publication};
use std::rc::Rc;

/// A waiting message, and the site that it is offered to.
struct Choice {
    id: TaskId,
    site: SiteId,
    link: Option<Rc<Link>>,
    serial: u32,
}

impl AckExchange<'_> {
    /// Offers messages until no site has a free slot for one, or the budget is down to `until`.
    pub(super) fn share_backlog(&mut self, key: Key, group: &GroupId, until: i64, turn: &mut Turn<'_>) {
        if !self.sinks.ack_groups.accepts_acks || !self.accounts.has(group.0) {
            return;
        }
        while let Some(choice) = self.next_offer(key, group, turn) {
            turn.charge(RETAIN_STEPS);
            if !self.offer_to_site(&choice, group, turn) {
                return self.sinks.ack_groups.watch(key);
            }
            let (ack_groups, Choice { id, site, serial, .. }) = (&mut self.sinks.ack_groups, choice);
            let sites = ack_groups.sharing.directory.get_mut(group).expect("the site was just chosen");
            sites.at_mut(sites.find(&site).expect("the site was just chosen")).offers += 1;
            // This wakes the group, whose next review continues the work.
            ack_groups.offered(id, target_of(&site));
            ack_groups.sharing.offers.insert(id, OpenOffer { group: group.clone(), site, serial });
            if turn.left() <= until {
                return;
            }
        }
    }

    fn next_offer(&mut self, key: Key, name: &GroupId, turn: &mut Turn<'_>) -> Option<Choice> {
        let (own, shares) = (self.sinks.own, self.sinks.delivery.lane_shares());
        let AckGroups { groups, tasks, sharing, offers, .. } = &mut self.sinks.ack_groups;
        let group = groups.get_mut(key).filter(|group| group.reviews.has_free_elsewhere)?;
        let sites = sharing.directory.get(name)?;
        // The following messages are usually similar to one for which no site has a slot.
        let mut unserved = None;
        let mut is_blocked = false;
        let patterns = sites.all().iter().map(|site| takes_offers(site, own).then_some(&site.id.pattern));
        let choice = group.next_to_share(shares, tasks, patterns, turn, |id, turn| {
            let task = tasks.get(&id).filter(|task| unserved != Some((&task.subject, task.lane())))?;
            let mut found = sites.matching(&task.subject, turn);
            found.retain(|&mut index| {
                let site = &sites.all()[index];
                let has_slot = has_slot(site, task, &name.1, own);
                let is_open = offers.admits(target_of(&site.id), key)
                    && site.link.as_ref().is_none_or(|link| !link.is_congested.get());
                is_blocked |= has_slot && !is_open;
                has_slot && is_open
            });
            if found.is_empty() {
                unserved = Some((&task.subject, task.lane()));
            }
            let may_wait = task.attempts > 0 && turn.now.since(task.accepted) < TICK_NANOS;
            is_blocked |= may_wait;
            let rank = |site: &Site| {
                let is_excluded = site.declined.contains(&id) || may_wait && may_have_failed(site, task);
                (!is_excluded).then(|| site.rank(site.offers))
            };
            let site = &sites.all()[sites.best(&found, rank, turn)?];
            Some(Choice { id, site: site.id.clone(), link: site.link.clone(), serial: site.serial })
        });
        if group.take_unfinished() {
            self.sinks.ack_groups.review(key);
        } else if choice.is_none() && is_blocked {
            self.sinks.ack_groups.watch(key);
        }
        choice
    }

    /// Returns whether the offer was sent.
    fn offer_to_site(&mut self, choice: &Choice, group: &GroupId, turn: &mut Turn<'_>) -> bool {
        let task = self.sinks.ack_groups.tasks.remove(&choice.id).expect("the message was just chosen");
        let is_sent = match &choice.link {
            None => self.sinks.offer_to_shard(choice.site.shard, (choice.id, &task), Cause::Idle, turn),
            Some(link) => {
                let (limits, header_options) = (Rc::clone(&self.sinks.limits), task.header_options());
                let publication = task.publication(&header_options, task.content(&limits), task.header_bytes);
                let publication = &Publication { deliveries: task.attempts, ..publication };
                let message = Message { subject: &task.subject, publication };
                let mut fan_out = FanOut { sinks: self.sinks, subject_hash: 0, hops: 0, foreign: false };
                fan_out.offer_to_idle((link, choice.site.shard), (choice.id, &group.1), &message, turn)
            }
        };
        self.sinks.ack_groups.tasks.insert(choice.id, task);
        is_sent
    }
}

fn target_of(site: &SiteId) -> Target {
    site.link.map_or(Target::Shard(site.shard), Target::Peer)
}

fn takes_offers(site: &Site, own: ShardId) -> bool {
    !site.id.is_on(own) && site.offers < site.capacity.free && site.declined.len() < DECLINED_MAX
}

/// Whether a site on another shard has announced a slot that this message may take.
fn has_slot(site: &Site, task: &Task, group: &str, own: ShardId) -> bool {
    let is_permitted = |link: &Rc<Link>| {
        link.is_up.get()
            && link.may_send(&task.subject)
            && (link.is_trusted || link.outgoing.allows_strictly(&task.subject, Some(group)))
            && task.payload.len() <= link.payload_bytes_max
    };
    takes_offers(site, own)
        && site.capacity.has_slot_for(task.lane())
        && site.link.as_ref().is_none_or(is_permitted)
}

/// A retry that has moved here gets a tick to find a local member, before it returns to a site that failed
/// it.
fn may_have_failed(site: &Site, task: &Task) -> bool {
    match site.link {
        Some(_) => task.tried.is_empty(),
        None => task.tried_elsewhere.iter().any(|&(shard, _)| shard == site.id.shard),
    }
}
