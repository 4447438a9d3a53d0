//! Remembers for a while which ids and tenants were deleted.
//!
//! A task's records are what recognises a repeat of its submission, and a deletion removes them. A
//! *tombstone* takes over: it refuses the submissions that may have been sent before the deletion, and lets
//! later ones start a new task. It is a bookmark with a keyed hash, so it names nothing. Its time is
//! monotonic and is known only to its leader. A new leader takes its own start instead, which errs towards
//! refusing, and a refusal only makes the caller repeat its request.
//!
//! A deletion with an identity also leaves a tombstone for that, which tells its copies that it was made.
//!
//! The leader of the schedules keeps its own tombstones, for tenants and for the names of schedules. So does
//! the leader of each queue, for the tenants whose limits a late request would bring back.

use std::collections::{BTreeMap, BTreeSet};
use std::task::{Poll, ready};

use twox_hash::XxHash3_64;

use crate::base::task_protocol::{ID, TENANT};
use crate::base::time::SECOND;
use crate::machine::bookmarks::{Bookmark, Change, TOMBSTONES};
use crate::stream::tasks::answers::Refusal;
use crate::stream::tasks::records::Submission;
use crate::stream::tasks::request::{Request, Sent};
use crate::stream::tasks::site::Site;

/// A submission that may be older than this is refused in any case.
const KEPT_NANOS: u64 = 3600 * SECOND;
const TOMBSTONES_MAX: usize = 4096;
const TOMBSTONE_BYTES: usize = 80;
/// The hash of the tombstone that stands for those beyond the limit, and so matches every submission.
const ANY: u64 = 0;
/// The tombstones that one command removes.
const EXPIRED_MAX: usize = 64;
/// A request may wait this long for the creation of its stream. Its caller has not given up by then, so it is
/// concurrent with a deletion, and no late copy.
const CREATION_NANOS: i64 = 5 * SECOND as i64;

/// A header, its value and a capability.
pub type Name<'a> = (&'a str, &'a str, &'a str);

#[derive(Debug, Default)]
pub struct Tombstones {
    /// The time of each hash, and the same pairs with the time first.
    times: BTreeMap<u64, u64>,
    order: BTreeSet<(u64, u64)>,
    /// The bookmark after which [`Tombstones::load`] continues.
    last_loaded: Option<Bookmark<()>>,
    /// The time at which that has ended.
    loaded_at: Option<u64>,
}

/// `capability` is the one that the deletion has named, or empty.
fn hash(header: &str, value: &str, capability: &str, site: &Site<'_, '_>) -> u64 {
    XxHash3_64::oneshot_with_seed(site.machine.birth.seed, [header, value, capability].join(" ").as_bytes())
        | 1
}

impl Tombstones {
    pub fn bytes(&self) -> usize {
        self.times.len() * TOMBSTONE_BYTES
    }

    fn set(&mut self, hash: u64, time: u64) {
        if let Some(earlier) = self.times.insert(hash, time) {
            self.order.remove(&(earlier, hash));
        }
        self.order.insert((time, hash));
    }

    fn remove(&mut self, (time, hash): (u64, u64)) -> Change {
        self.order.remove(&(time, hash));
        self.times.remove(&hash);
        TOMBSTONES.of(&hash).change(None)
    }

    pub fn is_loaded(&self) -> bool {
        self.loaded_at.is_some()
    }

    /// Takes over the tombstones of earlier leaders.
    pub fn load(&mut self, site: &mut Site<'_, '_>) -> Poll<()> {
        while !self.is_loaded() {
            match TOMBSTONES.next(&site.machine.counters.positions, self.last_loaded.as_ref()) {
                Some((bookmark, hash, ())) => {
                    self.last_loaded = Some(bookmark);
                    self.set(hash, site.turn.clock.now);
                    ready!(site.turn.budget.take(4));
                }
                None => self.loaded_at = Some(site.turn.clock.now),
            }
        }
        Poll::Ready(())
    }

    /// Call this before removing what has this value in this header, in one capability or in all.
    pub fn add_name(&mut self, (header, value, capability): Name<'_>, site: &mut Site<'_, '_>) {
        let hash = hash(header, value, capability, site);
        let bookmark = TOMBSTONES.of(&hash);
        let is_new =
            bookmark.get(&site.machine.counters.positions).is_none() || !self.times.contains_key(&hash);
        let mut changes = Vec::from_iter(is_new.then(|| bookmark.change(Some(()))));
        self.set(hash, site.turn.clock.now);
        if self.times.len() > TOMBSTONES_MAX
            && let Some(&oldest @ (time, _)) =
                self.order.iter().find(|&&(_, other)| other != ANY && other != hash)
        {
            changes.extend([self.remove(oldest), TOMBSTONES.of(&ANY).change(Some(()))]);
            self.set(ANY, time);
        }
        if !changes.is_empty() {
            site.set_bookmarks(changes);
        }
    }

    /// Adds a tenant's tombstone once, and notes the number of that proposal in `closed_at`. Is ready when
    /// the earlier commands are applied, so that a search finds all that the tenant has in this stream.
    pub fn close_tenant(
        &mut self,
        (tenant, capability): (&str, &str),
        closed_at: &mut Option<u64>,
        site: &mut Site<'_, '_>,
    ) -> Poll<()> {
        // On a full disk, the tombstone would block the purges behind it.
        if closed_at.is_none() && !site.conditions.lacks_log_space() {
            self.add_name((TENANT, tenant, capability), site);
            *closed_at = Some(site.log.proposed);
        }
        if closed_at.is_some_and(|command| site.log.has_applied(command)) {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    }

    /// Removes the oldest tombstones if they are due. Returns when to call this again.
    pub fn expire(&mut self, site: &mut Site<'_, '_>) -> Option<u64> {
        let now = site.turn.clock.now;
        let due = self.order.first()?.0 + KEPT_NANOS;
        if now < due || site.conditions.lacks_log_space() {
            return Some(due.max(now + SECOND));
        }
        let expired = self.order.iter().take_while(|(time, _)| time + KEPT_NANOS <= now).take(EXPIRED_MAX);
        let changes = Vec::from_iter(expired.copied()).into_iter().map(|it| self.remove(it)).collect();
        site.set_bookmarks(changes);
        Some(0)
    }

    pub fn has(&self, (header, value, capability): Name<'_>, site: &Site<'_, '_>) -> bool {
        self.times.contains_key(&hash(header, value, capability, site))
    }

    /// Refuses a request that may be a copy of one whose task was deleted.
    pub fn check(
        &self,
        request: &Request,
        submission: &Submission,
        site: &Site<'_, '_>,
    ) -> Result<(), Refusal> {
        let names: [Name<'_>; 3] = [
            (ID, &request.id, &request.capability),
            (ID, &submission.parent, &request.parent_capability),
            (TENANT, &submission.tenant, &request.capability),
        ];
        if self.may_precede(request.sent, &names, site) {
            return Err(Refusal::new(503, "the request may be older than a deletion of its task: repeat it"));
        }
        Ok(())
    }

    /// Whether a request may have been sent before any deletion. Most are later, and need no hash.
    pub fn may_precede_any(&self, sent: Sent, site: &Site<'_, '_>) -> bool {
        is_too_old(sent, site) || self.order.last().is_some_and(|&(latest, _)| sent.may_precede(latest))
    }

    /// Like [`Tombstones::may_precede`], for a request about a tenant in another stream than the records. A
    /// tenant that was deleted before that stream existed has no tombstone in it.
    pub fn may_precede_tenant(
        &self,
        sent: Sent,
        tenant: &str,
        capability: &str,
        site: &Site<'_, '_>,
    ) -> bool {
        let is_older = |time: u64| matches!(sent, Sent::Since(since) if since < time as i64 - CREATION_NANOS);
        self.loaded_at.is_none_or(is_older) || self.may_precede(sent, &[(TENANT, tenant, capability)], site)
    }

    /// Whether a request may have been sent before one of these names was deleted.
    pub fn may_precede(&self, sent: Sent, names: &[Name<'_>], site: &Site<'_, '_>) -> bool {
        let hashes = names.iter().filter(|(_, name, _)| !name.is_empty()).flat_map(|&(header, name, own)| {
            ["", own].map(|capability| hash(header, name, capability, site))
        });
        let is_later = |hash| self.times.get(&hash).is_some_and(|&time| sent.may_precede(time));
        is_too_old(sent, site) || self.may_precede_any(sent, site) && hashes.chain([ANY]).any(is_later)
    }
}

fn is_too_old(sent: Sent, site: &Site<'_, '_>) -> bool {
    matches!(sent, Sent::Since(since) if since < site.turn.clock.now as i64 - KEPT_NANOS as i64)
}
