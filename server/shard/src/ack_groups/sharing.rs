//! Decides when a group's capacity is announced, and when its backlog is offered to free members elsewhere.
//!
//! A group is *reviewed* after an event that may have changed its capacity. A fast group that stays
//! saturated, or that keeps up with its messages, is reviewed only every [`FAST_NANOS`], and announces
//! nothing.

use super::AckGroups;
use super::reviews::{Announced, FAST_NANOS, PROMPT_MEMBERS_MAX};
use super::sharing_state::Sharing;
use crate::base::ids::Nanos;
use crate::collections::slot_map::Key;
use crate::message::retained::TaskId;
use crate::queue_groups::balance::Balance;

/// Limit on the reviews that a tick schedules.
const WATCHED_PER_TICK: usize = 1024;
/// Limit on the declined messages recorded per site. Further ones wait for its next announcement.
pub const DECLINED_MAX: usize = 128;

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
        if holds && now.since(group.reviews.reviewed_at) < FAST_NANOS {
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
                reviews.must_announce |= std::mem::take(&mut reviews.was_full);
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
