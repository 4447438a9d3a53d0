//! Decides when a group's capacity is announced, and when its backlog is offered to free members elsewhere.
//!
//! A group is *reviewed* after an event that may have changed its capacity. A fast group that stays saturated,
//! or that keeps up with its messages, is reviewed only every [`FAST_NANOS`], and announces nothing.

use super::AckGroups;
use super::capacity::FAST_NANOS;
use super::directory::{Directory, GroupId, SiteId};
use crate::base::ids::{Nanos, TICK_NANOS};
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use crate::queue_groups::balance::Balance;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// A group that acknowledges this many messages per tick is fast, whatever its latency.
const BUSY_ACKS: u32 = 500;
/// A review with more work than this many members is followed by a pause of [`PAUSE_NANOS`] per member.
const PROMPT_MEMBERS_MAX: usize = 256;
const PAUSE_NANOS: u64 = 2000;
/// Limit on the reviews that a tick schedules.
const WATCHED_PER_TICK: usize = 1024;
/// Limit on the declined messages recorded per site. Further ones wait for its next announcement.
pub const DECLINED_MAX: usize = 128;

/// The announced state that lets a fast group skip its reviews.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Announced {
    /// Some pattern is slow, or the patterns differ.
    #[default]
    Detailed,
    Free,
    Saturated,
}

/// The state of one group.
#[derive(Debug, Default)]
pub struct Reviews {
    pub announced: Announced,
    pub reviewed_at: Nanos,
    /// No review is worth its cost before this time.
    paused_until: Nanos,
    is_due: bool,
    is_watched: bool,
    pub has_free_elsewhere: bool,
    /// An offer was declined, and its sender waits for an announcement.
    pub has_declined: bool,
    /// A message has arrived. Its sender takes an announcement as a sign of life.
    pub has_arrivals: bool,
    /// The next review must announce, even without a change.
    pub must_announce: bool,
    pub epoch: u32,
    /// The number of a tick, and the acks within it and within the tick before.
    acks: (u64, u32, u32),
}

impl Reviews {
    #[inline]
    pub fn count_ack(&mut self) {
        self.acks.1 = self.acks.1.saturating_add(1);
    }

    /// Starts a review of `size` members and sites. Returns whether the group is busy.
    pub fn begin(&mut self, size: usize, now: Nanos) -> bool {
        let pause = if size > PROMPT_MEMBERS_MAX { size as u64 * PAUSE_NANOS } else { 0 };
        (self.reviewed_at, self.paused_until) = (now, Nanos(now.0 + pause));
        let (tick, (last, acks, _)) = (now.0 / TICK_NANOS, self.acks);
        if tick != last {
            self.acks = (tick, 0, if tick == last + 1 { acks } else { 0 });
        }
        self.acks.1.max(self.acks.2) >= BUSY_ACKS
    }

    pub fn is_paused(&self, now: Nanos) -> bool {
        now < self.paused_until
    }
}

/// An unanswered offer to a site with a free slot.
#[derive(Debug)]
pub struct OpenOffer {
    pub group: GroupId,
    pub site: SiteId,
    /// The site's number of announcements at the time.
    pub serial: u32,
}

#[derive(Debug, Default)]
pub struct Sharing {
    pub directory: Directory,
    /// The hash of this server's zone, fixed by its first use.
    pub zone: Option<u32>,
    /// Groups to review before this event ends, or in the next turn if there are many.
    due: VecDeque<Key>,
    /// Groups to review at a tick, because their announcement may become wrong without an event.
    watched: BTreeSet<Key>,
    watched_last: Option<Key>,
    pub offers: BTreeMap<TaskId, OpenOffer>,
}

impl Sharing {
    #[inline]
    pub fn has_due(&self) -> bool {
        !self.due.is_empty()
    }
}

impl AckGroups {
    /// Whether this server has, or knows of, members of any ack group.
    #[inline]
    pub fn are_known(&self) -> bool {
        !self.groups.is_empty() || !self.sharing.directory.is_empty()
    }

    /// Schedules a review of a group that was just served, unless its announcement certainly holds.
    pub fn review_if_changed(&mut self, key: Key, now: Nanos) {
        let Some(group) = self.groups.get_mut(key) else { return };
        if matches!(group.options.balance, Balance::Key(_)) {
            return;
        }
        let holds = match group.reviews.announced {
            Announced::Detailed => false,
            Announced::Free => group.waiting() == 0,
            Announced::Saturated => group.is_taken() && !group.reviews.has_free_elsewhere,
        };
        let reviews = &mut group.reviews;
        reviews.must_announce |= std::mem::take(&mut reviews.has_declined);
        if holds && now.since(reviews.reviewed_at) < FAST_NANOS {
            self.watch(key);
        } else {
            self.review(key);
        }
    }

    /// Schedules a review.
    pub fn review(&mut self, key: Key) {
        let Some(group) = self.groups.get_mut(key) else { return };
        let is_keyed = matches!(group.options.balance, Balance::Key(_));
        if !is_keyed && !std::mem::replace(&mut group.reviews.is_due, true) {
            self.sharing.due.push_back(key);
            self.unsettled = true;
        }
    }

    /// Schedules a review for a later tick.
    pub fn watch(&mut self, key: Key) {
        if self.groups.get_mut(key).is_some_and(|own| !std::mem::replace(&mut own.reviews.is_watched, true)) {
            self.sharing.watched.insert(key);
        }
    }

    /// Takes the next group to review, which may no longer exist.
    pub fn next_review(&mut self) -> Option<Key> {
        let key = self.sharing.due.pop_front()?;
        if let Some(group) = self.groups.get_mut(key) {
            group.reviews.is_due = false;
        }
        Some(key)
    }

    /// Schedules the next watched groups, in rotation.
    pub(super) fn review_watched(&mut self) {
        for _ in 0..self.sharing.watched.len().min(WATCHED_PER_TICK) {
            let Sharing { watched, watched_last, .. } = &mut self.sharing;
            let next = watched_last.and_then(|last| watched.range(last..).next()).or(watched.first());
            let key = *next.expect("the groups were counted");
            watched.remove(&key);
            *watched_last = Some(key);
            if let Some(group) = self.groups.get_mut(key) {
                let is_small = group.members.count() <= PROMPT_MEMBERS_MAX;
                let reviews = &mut group.reviews;
                reviews.is_watched = false;
                reviews.must_announce |= std::mem::take(&mut reviews.has_arrivals)
                    && reviews.announced == Announced::Detailed
                    && is_small;
            }
            self.review(key);
        }
    }

    /// Closes the record of an offer to a site with a free slot, if there is one.
    pub(super) fn close_open_offer(&mut self, id: TaskId, is_taken: bool) {
        let Some(offer) = self.sharing.offers.remove(&id) else { return };
        let Some(sites) = self.sharing.directory.get_mut(&offer.group) else { return };
        let Some(index) = sites.find(&offer.site) else { return };
        let site = sites.at_mut(index);
        site.offers = site.offers.saturating_sub(1);
        // The answer may describe an older state than an announcement that has overtaken it.
        if !is_taken && site.serial == offer.serial {
            site.declined.retain(|other| self.tasks.contains_key(other));
            site.declined.push(id);
        }
    }
}
