//! What the tables of all accounts of a shard may hold. One message may come to very many accounts, so a
//! bound for each would be none.
//!
//! An account has no more than it leaves to the others: one that is alone has the limit, and all together
//! twice that.

use std::cell::Cell;
use std::rc::Rc;

/// Subjects that an account has places for, whatever others take.
const OWN_SUBJECTS_MIN: usize = 8;
/// Subjects and routes that take no more are kept, used or not.
const KEPT_BYTES_MAX: usize = 1 << 20;

/// See the module.
#[derive(Debug)]
pub struct Quota {
    pub(super) subjects_max: usize,
    routes_bytes_max: usize,
    /// Of all accounts; those that are pinned are among them.
    pub(super) subjects: Cell<usize>,
    pub(super) pinned: Cell<usize>,
    pub(super) routes_bytes: Cell<usize>,
}

impl Quota {
    pub fn new(subjects_max: usize, routes_bytes_max: usize) -> Rc<Quota> {
        assert!(subjects_max < u32::MAX as usize, "every subject has a number");
        let [subjects, pinned, routes_bytes] = Default::default();
        Rc::new(Quota { subjects_max, routes_bytes_max, subjects, pinned, routes_bytes })
    }

    /// Whether an account that has so many subjects may have another. Those that are to be pinned cannot do
    /// without a place, and have as many again, which they take from no others.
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

    /// Whether an account that has pinned so many subjects may pin another.
    pub(super) fn may_pin(&self, own: usize) -> bool {
        own < (2 * self.subjects_max)
            .saturating_sub(self.pinned.get())
            .max(OWN_SUBJECTS_MIN)
            .min(self.subjects_max)
    }

    /// Whether an account's routes may take so much.
    pub(super) fn holds_routes(&self, own_bytes: usize) -> bool {
        own_bytes + self.routes_bytes.get() <= self.routes_bytes_max.saturating_mul(2)
    }

    /// Whether it is worth looking for what nobody uses, where all tables take so many bytes.
    pub fn is_much(&self, bytes: usize) -> bool {
        bytes > KEPT_BYTES_MAX || self.subjects.get() > self.subjects_max / 2
    }

    /// Subjects, and bytes of routes.
    pub fn taken(&self) -> (usize, usize) {
        (self.subjects.get(), self.routes_bytes.get())
    }
}
