//! A client's identity and permissions, independent of dialect.

use super::domain::Domain;
use super::rate_limit::Meter;
use crate::auth::account_policy::ClientLimits;
use crate::auth::{Grant, Method, Permissions};
use crate::budget::steps::steps_of_rules;
use crate::collections::slot_map::Key;
use crate::control::Seat;
use crate::event::turn::Turn;
use crate::router::subjects::{SubjectId, Subjects};
use std::rc::Rc;

/// Entries in a client's publish permission cache.
const CACHE_ENTRIES: usize = 32;

#[derive(Default, Debug)]
pub struct Principal {
    /// The user number, for a configured user.
    pub user: Option<u32>,
    /// The auth service's grant without its permissions, and the memory of both.
    pub grant: Option<Box<(Grant, usize)>>,
    pub method: Method,
    /// The limits of an account in a configuration file, and the seat claimed under them.
    pub account_limits: Option<Box<(ClientLimits, Option<Seat>)>>,
    /// The login that is being verified.
    pub pending_auth: Option<Box<PendingAuth>>,
    /// `None` allows everything.
    pub rights: Option<Box<PermissionCache>>,
    pub rechecked: Rechecked,
    pub meter: Option<Box<Meter>>,
    /// A connect event was emitted, so a disconnect event must follow.
    pub is_announced: bool,
    /// The server withdrew access; this was not a failed login.
    pub is_dismissed: bool,
    /// The memory currently accounted for this principal.
    pub bytes: usize,
}

#[derive(Default, Debug)]
pub struct PendingAuth {
    pub method: Method,
    /// The claimed user name, and its number if it is a configured user.
    pub name: String,
    pub user: Option<u32>,
    /// The credentials were accepted, for `user` or with `grant`.
    pub awaits_seat: bool,
    pub grant: Option<Box<Grant>>,
}

/// Which subscriptions have been checked against the current permissions.
#[derive(PartialEq, Eq, Default, Debug)]
pub enum Rechecked {
    #[default]
    All,
    /// The permissions have just changed.
    Nothing,
    /// The remaining subscriptions, as a stack.
    AllBut(Vec<Key>),
}

#[derive(Debug)]
pub struct PermissionCache {
    pub permissions: Rc<Permissions>,
    /// A deny rule hides the tasks of some capability.
    pub hides_tasks: bool,
    /// A direct-mapped cache of permitted subjects. An entry has the number of a page of consecutive stamps,
    /// and a bit for each, because a client's subjects tend to enter the subject cache together.
    allowed: [(u64, u64); CACHE_ENTRIES],
    domain: Option<Box<Domain>>,
}

impl PermissionCache {
    pub fn new(permissions: Rc<Permissions>, domain: Option<Box<Domain>>) -> Box<PermissionCache> {
        let hides_tasks = permissions.publish.hides_tasks();
        Box::new(PermissionCache { permissions, hides_tasks, allowed: [(0, 0); CACHE_ENTRIES], domain })
    }

    /// Checks a subject without the cache.
    pub fn may_publish(&self, text: &str) -> bool {
        match &self.domain {
            Some(domain) => domain.may_publish(&self.permissions, text),
            None => self.permissions.may_publish(text),
        }
    }

    pub fn local_subject(&self, text: &str) -> Option<String> {
        self.domain.as_ref()?.local_subject(text)
    }

    /// The local subject for which a permitted subject of the domain is refused.
    pub fn denied_mapping(&self, text: &str) -> Option<String> {
        let local = self.local_subject(text)?;
        (self.permissions.may_publish(text) && !self.may_publish(text)).then_some(local)
    }

    /// Whether the client may publish to a subject.
    #[inline]
    pub fn allow(&mut self, subjects: &Subjects, subject: SubjectId, turn: &mut Turn<'_>) -> bool {
        let (page, bit) = page_of(subjects.stamp(subject));
        let entry = self.allowed[page as usize % CACHE_ENTRIES];
        let is_known = entry.0 == page && entry.1 & bit != 0;
        debug_assert!(
            !is_known || self.permissions.may_publish(subjects.text(subject)),
            "stale permission cache"
        );
        is_known || self.look_at(subjects, subject, turn)
    }

    #[cold]
    #[inline(never)]
    fn look_at(&mut self, subjects: &Subjects, subject: SubjectId, turn: &mut Turn<'_>) -> bool {
        let (stamp, text) = (subjects.stamp(subject), subjects.text(subject));
        turn.charge(steps_of_rules(self.permissions.publish.count(), text.len()));
        let may = self.may_publish(text);
        if may {
            let (page, bit) = page_of(stamp);
            let entry = &mut self.allowed[page as usize % CACHE_ENTRIES];
            *entry = (page, if entry.0 == page { entry.1 | bit } else { bit });
        }
        may
    }
}

/// The page of a stamp, and its bit there.
#[inline]
fn page_of(stamp: u64) -> (u64, u64) {
    (stamp / 64, 1 << (stamp % 64))
}

impl Principal {
    pub fn permissions(&self) -> Option<&Rc<Permissions>> {
        self.rights.as_ref().map(|rights| &rights.permissions)
    }

    pub fn grant(&self) -> Option<&Grant> {
        self.grant.as_deref().map(|(grant, _)| grant)
    }

    /// The grant's expiry, in Unix nanoseconds.
    pub fn expires(&self) -> Option<u64> {
        Some(self.grant()?.expiry?.0)
    }

    pub fn client_limits(&self) -> ClientLimits {
        self.account_limits.as_ref().map(|own| own.0).unwrap_or_default()
    }

    pub fn seat(&self) -> Option<Seat> {
        self.account_limits.as_ref()?.1
    }

    /// The lowest of `most` and the limits of the account and the grant.
    pub fn subscriptions_max(&self, most: usize) -> usize {
        let most = self.client_limits().subscriptions.map_or(most, |limit| most.min(limit as usize));
        self.grant().map_or(most, |grant| grant.subscriptions_max.min(most))
    }

    pub fn payload_bytes_max(&self, most: usize) -> usize {
        let most = self.client_limits().payload_bytes.map_or(most, |limit| most.min(limit as usize));
        self.grant().map_or(most, |grant| grant.payload_bytes_max.min(most))
    }

    /// Approximate memory use.
    pub fn weigh(&self) -> usize {
        let boxes = [
            self.rights.as_deref().map(size_of_val),
            self.rights.as_ref().and_then(|rights| rights.domain.as_deref()).map(Domain::bytes),
            self.account_limits.as_deref().map(size_of_val),
            self.meter.as_deref().map(size_of_val),
            self.grant.as_deref().map(|&(_, bytes)| bytes),
        ];
        boxes.into_iter().flatten().sum()
    }
}
