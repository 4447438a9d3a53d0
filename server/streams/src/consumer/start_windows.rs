//! The recent starts that count against rate limits, and the changes to them that the log lacks.
//!
//! The queue and each tenant have a *window*. Starts that are close in time share a bucket, which counts as
//! if all were made with its last, so a window is small and never admits too many. A start is *reserved* in
//! the log before it is made. A new leader counts the reservations that it finds as starts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::job_headers::{NO_TENANT, Tenant};
use crate::base::time::SECOND;

/// Names the window of the whole queue. Jobs without a tenant have no other.
pub const WHOLE_QUEUE: Tenant = NO_TENANT;
/// The bucket number under which reservations are saved.
const RESERVED: u64 = u64::MAX;
const BUCKETS_PER_PERIOD: u64 = 32;
/// With so many buckets in all, each start of a tenant joins its newest bucket.
const BUCKETS_MAX: usize = 1 << 15;
/// Beyond this, the tenant's window that would expire first is forgotten.
const WINDOWS_MAX: usize = 1 << 17;
/// The changes in one command, unless those of a window would be split.
const CHANGES_MAX: usize = 512;
const WINDOW_BYTES: usize = 320;
const BUCKET_BYTES: usize = 192;

/// The owner of a window, and the number of one of its buckets.
pub type BucketId = (Tenant, u64);

#[derive(Clone, Copy, Debug)]
pub struct Starts {
    pub count: u64,
    /// The monotonic time of the last. It is negative if that was before the clock began.
    pub last: i64,
}

#[derive(Debug, Default)]
struct Window {
    /// By number, which is also by time.
    buckets: VecDeque<(u64, Starts)>,
    /// The newest bucket takes starts until this time.
    open_until: u64,
    started: u64,
    reserved: u64,
    /// Its entry in [`StartWindows::expiries`].
    due: Option<u64>,
}

#[derive(Debug, Default)]
pub struct StartWindows {
    windows: BTreeMap<Tenant, Window>,
    buckets: usize,
    last_number: u64,
    /// When each window has to be expired next.
    expiries: BTreeSet<(u64, Tenant)>,
    /// The windows from this one on have to be expired and saved again.
    review_from: Option<Tenant>,
    /// The starts of earlier leaders are known.
    pub is_loaded: bool,
    unsaved: BTreeSet<BucketId>,
    /// The changes that are on their way to the log, and the revision that they complete.
    saving: (Vec<BucketId>, u64),
    /// Counts the reservations, and those that the log has.
    revision: u64,
    pub saved_revision: u64,
}

/// How long a start counts. Jobs take unequal times to reach their provider, which must not see too many.
fn lifetime(period: u64) -> u64 {
    period + (period / 20).min(SECOND)
}

impl StartWindows {
    pub fn bytes(&self) -> usize {
        self.windows.len() * WINDOW_BYTES + self.buckets * BUCKET_BYTES
    }

    pub fn due(&self) -> Option<u64> {
        self.expiries.first().filter(|_| self.is_loaded).map(|&(due, _)| due)
    }

    /// When the oldest starts leave a window.
    pub fn due_of(&self, owner: Tenant) -> Option<u64> {
        self.windows.get(&owner)?.due
    }

    /// The starts and reservations in a window.
    pub fn used(&self, owner: Tenant) -> u64 {
        self.windows.get(&owner).map_or(0, |window| window.started.saturating_add(window.reserved))
    }

    /// Returns the revision that must be saved before the start.
    pub fn reserve(&mut self, owner: Tenant) -> u64 {
        self.windows.entry(owner).or_default().reserved += 1;
        self.unsaved.insert((owner, RESERVED));
        self.revision += 1;
        self.revision
    }

    pub fn unreserve(&mut self, owner: Tenant) {
        let window = self.windows.get_mut(&owner).expect("a window keeps its reservations");
        window.reserved -= 1;
        if window.reserved == 0 && window.buckets.is_empty() {
            self.windows.remove(&owner);
        }
        self.unsaved.insert((owner, RESERVED));
    }

    pub fn record(&mut self, owner: Tenant, period: u64, now: u64) {
        let window = self.windows.entry(owner).or_default();
        let is_open = now < window.open_until || self.buckets >= BUCKETS_MAX && owner != WHOLE_QUEUE;
        if !is_open || window.buckets.is_empty() {
            self.buckets += 1;
            self.last_number += 1;
            window.buckets.push_back((self.last_number, Starts { count: 0, last: 0 }));
            window.open_until = now + period / BUCKETS_PER_PERIOD;
        }
        let (number, starts) = window.buckets.back_mut().expect("a bucket is open");
        starts.count += 1;
        starts.last = now as i64;
        window.started += 1;
        self.unsaved.insert((owner, *number));
        if window.due.is_none() {
            self.expiries.insert((*window.due.insert(now + lifetime(period)), owner));
        }
    }

    /// Call this when the periods have changed, or the clock by which the saved times were written.
    pub fn review(&mut self) {
        self.review_from = Some(0);
    }

    /// Call this when the period of one window may have changed.
    pub fn review_one(&mut self, owner: Tenant) {
        if let Some(due) = self.windows.get_mut(&owner).and_then(|window| window.due.as_mut()) {
            self.expiries.remove(&(std::mem::take(due), owner));
            self.expiries.insert((0, owner));
        }
    }

    /// Drops the old starts of one window that is due, and returns its owner. A window without a period is
    /// emptied.
    pub fn expire_next(&mut self, now: u64, period_of: impl Fn(Tenant) -> Option<u64>) -> Option<Tenant> {
        if !self.is_loaded {
            return None;
        }
        let reviewed = self.review_from.take().and_then(|from| self.windows.range(from..).next());
        let (owner, is_kept) = if let Some((&owner, window)) = reviewed {
            self.review_from = owner.checked_add(1);
            self.unsaved.extend(window.buckets.iter().map(|&(number, _)| (owner, number)));
            (owner, true)
        } else if let Some(&(_, owner)) = self.expiries.first().filter(|&&(due, _)| due <= now) {
            (owner, true)
        } else if self.windows.len() > WINDOWS_MAX {
            (self.expiries.iter().map(|&(_, owner)| owner).find(|&owner| owner != WHOLE_QUEUE)?, false)
        } else {
            return None;
        };
        self.expire(owner, period_of(owner).filter(|_| is_kept), now);
        Some(owner)
    }

    fn expire(&mut self, owner: Tenant, period: Option<u64>, now: u64) {
        let window = self.windows.get_mut(&owner).expect("the window is due");
        if let Some(due) = window.due.take() {
            self.expiries.remove(&(due, owner));
        }
        while let Some(&(number, starts)) = window.buckets.front() {
            let due = period.map_or(0, |period| lifetime(period).saturating_add_signed(starts.last));
            if due > now {
                window.due = Some(due);
                self.expiries.insert((due, owner));
                return;
            }
            window.buckets.pop_front();
            window.started -= starts.count;
            self.buckets -= 1;
            self.unsaved.insert((owner, number));
        }
        if window.reserved == 0 {
            self.windows.remove(&owner);
        }
    }

    /// Takes over a saved bucket. Those of a window must come in the order of their numbers.
    pub fn load(&mut self, (owner, mut number): BucketId, mut starts: Starts, now: u64) {
        if number == RESERVED {
            number = self.last_number + 1;
            starts.last = now as i64;
            self.unsaved.extend([(owner, RESERVED), (owner, number)]);
        }
        let window = self.windows.entry(owner).or_default();
        window.buckets.push_back((number, starts));
        window.started += starts.count;
        self.buckets += 1;
        self.last_number = self.last_number.max(number);
        if window.due.is_none() {
            window.due = Some(now);
            self.expiries.insert((now, owner));
        }
    }

    pub fn has_changes(&self) -> bool {
        !self.unsaved.is_empty() || !self.saving.0.is_empty()
    }

    pub fn has_unsaved_reservations(&self) -> bool {
        self.saved_revision < self.revision
    }

    /// The next changes to save. They come again unless [`StartWindows::on_saved`] follows. `None` stands for
    /// a bucket that is gone.
    pub fn take_changes(&mut self) -> impl Iterator<Item = (BucketId, Option<Starts>)> {
        let (ids, revision) = &mut self.saving;
        self.unsaved.extend(ids.drain(..));
        while let Some(&(owner, _)) = self.unsaved.first()
            && ids.last().is_none_or(|&(last, _)| last == owner || ids.len() < CHANGES_MAX)
        {
            ids.extend(self.unsaved.pop_first());
        }
        *revision = if self.unsaved.is_empty() { self.revision } else { self.saved_revision };
        self.saving.0.iter().map(|&id| (id, self.starts_in(id)))
    }

    fn starts_in(&self, (owner, number): BucketId) -> Option<Starts> {
        let window = self.windows.get(&owner)?;
        if number == RESERVED {
            return (window.reserved > 0).then_some(Starts { count: window.reserved, last: 0 });
        }
        let place = window.buckets.binary_search_by_key(&number, |&(own, _)| own).ok()?;
        Some(window.buckets[place].1)
    }

    pub fn on_saved(&mut self) {
        self.saving.0.clear();
        self.saved_revision = self.saving.1;
    }
}
