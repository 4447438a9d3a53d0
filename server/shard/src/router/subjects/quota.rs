//! The quota that all accounts' subject caches share. One message can reach many accounts, so per-account
//! limits alone would not bound memory.
//!
//! An account may use no more than it leaves free: the limit if it is alone, and twice that for all together.

use std::cell::Cell;
use std::rc::Rc;

/// Cache entries guaranteed to each account.
const OWN_SUBJECTS_MIN: usize = 8;
/// Below this size, unused entries are not evicted.
const KEPT_BYTES_MAX: usize = 1 << 20;

#[derive(Debug)]
pub struct Quota {
    pub(super) subjects_max: usize,
    routes_bytes_max: usize,
    /// Totals over all accounts. `subjects` includes the pinned ones.
    pub(super) subjects: Cell<usize>,
    pub(super) pinned: Cell<usize>,
    pub(super) match_sets_bytes: Cell<usize>,
}

impl Quota {
    pub fn new(subjects_max: usize, routes_bytes_max: usize) -> Rc<Quota> {
        assert!(subjects_max < u32::MAX as usize, "subjects_max is too large");
        let [subjects, pinned, match_sets_bytes] = Default::default();
        Rc::new(Quota { subjects_max, routes_bytes_max, subjects, pinned, match_sets_bytes })
    }

    /// Whether an account with `own` subjects may add one. Pinned subjects cannot use the scratch entry, so
    /// they have a separate allowance of the same size.
    pub(super) fn has_place(&self, own: usize, own_pinned: usize, is_pinned: bool) -> bool {
        let (all, max) = (self.subjects.get(), self.subjects_max);
        let left = if is_pinned {
            (4 * max).saturating_sub(all)
        } else {
            (2 * max).saturating_sub(all - self.pinned.get())
        };
        let left = left.max(OWN_SUBJECTS_MIN);
        if is_pinned {
            return own < left.min(max + self.unpinned_reserve());
        }
        own < left.min(max) || own - own_pinned < left.min(self.unpinned_reserve())
    }

    /// Entries that stay available to an account's unpinned subjects, however many subjects it pins.
    pub(super) fn unpinned_reserve(&self) -> usize {
        self.subjects_max / 4
    }

    /// Whether an account with `own` pinned subjects may pin another.
    pub(super) fn may_pin(&self, own: usize) -> bool {
        own < (2 * self.subjects_max)
            .saturating_sub(self.pinned.get())
            .max(OWN_SUBJECTS_MIN)
            .min(self.subjects_max)
    }

    /// Whether an account's match sets are within the quota.
    pub(super) fn fits_match_sets(&self, own_bytes: usize) -> bool {
        own_bytes + self.match_sets_bytes.get() <= self.routes_bytes_max.saturating_mul(2)
    }

    /// Whether the caches are large enough for an eviction round.
    pub fn is_much(&self, bytes: usize) -> bool {
        bytes > KEPT_BYTES_MAX || self.subjects.get() > self.subjects_max / 2
    }

    /// The subject count and the bytes of match sets.
    pub fn taken(&self) -> (usize, usize) {
        (self.subjects.get(), self.match_sets_bytes.get())
    }
}
