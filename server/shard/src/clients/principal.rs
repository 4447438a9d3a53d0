//! Who a client is and what it may do, whatever it speaks.

use super::rate_limit::Meter;
use crate::auth::{Grant, Method, Permissions};
use crate::budget::steps::steps_of_rules;
use crate::collections::slot_map::Key;
use crate::event::turn::Turn;
use crate::router::subjects::{SubjectId, Subjects};
use std::rc::Rc;

/// Subjects that a client is remembered to be allowed.
const REMEMBERED: usize = 32;

#[derive(Default, Debug)]
pub struct Principal {
    /// The number of its user, if it is one of the list.
    pub user: Option<u32>,
    /// What the authority has granted otherwise, but for the permissions, and the memory of all that.
    pub grant: Option<Box<(Grant, usize)>>,
    pub method: Method,
    /// It has shown credentials that are being checked.
    pub attempt: Option<Box<PendingAuth>>,
    /// Everything, if there are none.
    pub rights: Option<Box<PermissionCache>>,
    pub judged: Rechecked,
    pub meter: Option<Box<Meter>>,
    /// Its coming was told, and so is its end.
    pub is_announced: bool,
    /// It was sent away for nothing that it has tried.
    pub is_dismissed: bool,
    /// Memory that the ledger counts for this.
    pub bytes: usize,
}

#[derive(Default, Debug)]
pub struct PendingAuth {
    pub method: Method,
    /// Whom the credentials name, and its number if it is a user of the list.
    pub name: String,
    pub user: Option<u32>,
}

/// Which subscriptions of a client are such as it may have by now.
#[derive(PartialEq, Eq, Default, Debug)]
pub enum Rechecked {
    #[default]
    All,
    /// What it may do changed.
    Nothing,
    /// The last is the next.
    AllBut(Vec<Key>),
}

#[derive(Debug)]
pub struct PermissionCache {
    pub permissions: Rc<Permissions>,
    /// Stamps of subjects that it may publish to, each at the place that it says.
    allowed: [u64; REMEMBERED],
}

impl PermissionCache {
    pub fn new(permissions: Rc<Permissions>) -> Box<PermissionCache> {
        Box::new(PermissionCache { permissions, allowed: [u64::MAX; REMEMBERED] })
    }

    /// Whether it may publish to a subject of its account.
    #[inline]
    pub fn allow(&mut self, subjects: &Subjects, subject: SubjectId, turn: &mut Turn<'_>) -> bool {
        let stamp = subjects.stamp(subject);
        let is_known = self.allowed[stamp as usize % REMEMBERED] == stamp;
        debug_assert!(
            !is_known || self.permissions.may_publish(subjects.text(subject)),
            "a stamp is of one text"
        );
        is_known || self.look_at(subjects, subject, turn)
    }

    #[cold]
    #[inline(never)]
    fn look_at(&mut self, subjects: &Subjects, subject: SubjectId, turn: &mut Turn<'_>) -> bool {
        let (stamp, text) = (subjects.stamp(subject), subjects.text(subject));
        turn.charge(steps_of_rules(self.permissions.publish.count(), text.len()));
        let may = self.permissions.may_publish(text);
        if may {
            self.allowed[stamp as usize % REMEMBERED] = stamp;
        }
        may
    }
}

impl Principal {
    pub fn permissions(&self) -> Option<&Rc<Permissions>> {
        self.rights.as_ref().map(|rights| &rights.permissions)
    }

    pub fn grant(&self) -> Option<&Grant> {
        self.grant.as_deref().map(|(grant, _)| grant)
    }

    /// When its grant ends, as Unix time in nanoseconds.
    pub fn expires(&self) -> Option<u64> {
        Some(self.grant()?.expiry?.0)
    }

    /// So many, or fewer if it was granted fewer.
    pub fn subscriptions_max(&self, most: usize) -> usize {
        self.grant().map_or(most, |grant| grant.subscriptions_max.min(most))
    }

    pub fn payload_bytes_max(&self, most: usize) -> usize {
        self.grant().map_or(most, |grant| grant.payload_bytes_max.min(most))
    }

    /// Memory that it takes now.
    pub fn weigh(&self) -> usize {
        let boxes = [
            self.rights.as_deref().map(size_of_val),
            self.meter.as_deref().map(size_of_val),
            self.grant.as_deref().map(|&(_, bytes)| bytes),
        ];
        boxes.into_iter().flatten().sum()
    }
}
