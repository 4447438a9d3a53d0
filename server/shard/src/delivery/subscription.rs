//! One subscription of this shard, and what its deliveries begin with.

use crate::auth::{GroupName, Permissions};
use crate::base::ids::AccountId;
use crate::budget::steps::{steps_of_filling, steps_of_rules};
use crate::collections::slot_map::{Key, SlotMap};
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::queue_groups::options::{AckOptions, durable_name, group_name, own_name};
use ringbolt_protocol::subject::Pattern;
use ringbolt_protocol::swar;
use std::rc::Rc;

/// Clients count their subscriptions from 1, so few ids are longer.
const SHORT_SID_BYTES: usize = size_of::<u32>();

/// What every delivery reads. It is small, because among thousands each is a wait for memory.
#[derive(Debug)]
pub struct Subscription {
    /// A native client's number for it; or how a NATS client's id begins, with blanks after it.
    id: [u8; SHORT_SID_BYTES],
    /// What a NATS client's deliveries say of it; empty for a native client.
    pub line: Box<[u8]>,
    /// Whether `details` has a filter or a long id, and whether it has a group that acknowledges.
    is_dear: bool,
    acknowledges: bool,
    /// No wildcard: every delivery has the pattern as its subject.
    pub exact: bool,
    /// What its client asked for when its outbox is full.
    pub policy: Option<SlowConsumerPolicy>,
    /// Subscriptions that were made on this shard before it.
    pub made: u64,
    /// Deliveries until it ends.
    pub left: u64,
    pub details: Box<Details>,
}

const _: () = assert!(size_of::<Option<Subscription>>() <= 48);

/// Clients count their subscriptions or take a UUID, but a NATS id may be as long as a line.
const PLAIN_SID_BYTES_MAX: usize = 64;

/// What a plain delivery does not read.
#[derive(Debug)]
pub struct Details {
    pub slot: u32,
    pub account: AccountId,
    /// Length of the NATS client's id for it, which stands before the last blank of `line`.
    sid_bytes: u32,
    /// A wildcard that may not take everything it matches.
    filter: Option<Rc<Permissions>>,
    work: Option<Key>,
    /// Those that it had, and those that are left.
    deliveries_max: u64,
    pub pattern: Box<str>,
    pub group: Option<Box<str>>,
    /// Memory it takes, with what it was the first to add to the patterns.
    pub bytes: usize,
}

/// What a new subscription is made of.
pub struct NewSubscription<'a> {
    pub account: AccountId,
    /// A native client's number for it, or 0.
    pub client_id: u32,
    /// A NATS client's id for it, or nothing.
    pub sid: &'a [u8],
    /// What each of its deliveries is checked by.
    pub filter: Option<Rc<Permissions>>,
    pub pattern: Pattern<'a>,
    pub group: Option<&'a str>,
    /// Deliveries are acknowledged.
    pub work: Option<AckOptions>,
    /// What its client asked for when its outbox is full.
    pub policy: Option<SlowConsumerPolicy>,
}

impl NewSubscription<'_> {
    pub fn is_durable(&self) -> bool {
        self.group.and_then(durable_name).is_some()
    }
}

/// Those of a shard. They lie side by side, for messages that go to thousands of them in turn.
pub type SubscriptionTable = SlotMap<Subscription, 32>;

/// What a subscription takes in the shard's table and among those of its client, beside its texts.
pub const SUBSCRIPTION_BYTES: usize = SubscriptionTable::BYTES + size_of::<Details>() + 64;

impl Subscription {
    /// Of the connection in `slot`, after `made` others. It is in no group that acknowledges yet.
    pub fn new(wanted: NewSubscription<'_>, slot: u32, made: u64) -> Subscription {
        let exact = !wanted.pattern.has_wildcard() && !wanted.is_durable();
        let NewSubscription { account, client_id, sid, filter, pattern, group, policy, .. } = wanted;
        Subscription {
            id: match sid {
                [] => client_id.to_ne_bytes(),
                _ => std::array::from_fn(|place| sid.get(place).copied().unwrap_or(b' ')),
            },
            line: Subscription::nats_line(pattern.as_str(), exact, sid),
            is_dear: filter.is_some() || sid.len() > PLAIN_SID_BYTES_MAX,
            acknowledges: false,
            exact,
            policy,
            made,
            left: u64::MAX,
            details: Box::new(Details {
                slot,
                account,
                sid_bytes: sid.len() as u32,
                filter,
                work: None,
                deliveries_max: u64::MAX,
                pattern: pattern.as_str().into(),
                group: group.map(Into::into),
                bytes: 0,
            }),
        }
    }

    /// Deliveries since it began.
    pub fn delivered(&self) -> u64 {
        self.details.deliveries_max - self.left
    }

    /// After how many deliveries since it began it ends, if its client said so.
    pub fn deliveries_max(&self) -> Option<u64> {
        Some(self.details.deliveries_max).filter(|&most| most != u64::MAX)
    }

    /// Has it end after so many deliveries since it began, which are more than it had.
    pub fn end_after(&mut self, deliveries_max: u64) {
        assert!(deliveries_max > self.delivered(), "one that had them has ended");
        self.left = deliveries_max - self.delivered();
        self.details.deliveries_max = deliveries_max;
    }

    /// The group of acknowledged messages it is a member of.
    #[inline]
    pub fn work(&self) -> Option<Key> {
        if self.acknowledges { self.details.work } else { None }
    }

    /// It has become a member of such a group.
    pub fn join(&mut self, group: Key) {
        (self.acknowledges, self.details.work) = (true, Some(group));
    }

    /// Whether it may not take everything it matches.
    pub fn is_filtered(&self) -> bool {
        self.is_dear && self.details.filter.is_some()
    }

    /// Whether each delivery is to ask [`Subscription::passes`].
    #[inline]
    pub fn is_dear(&self) -> bool {
        self.is_dear
    }

    /// What its id adds to the price of a delivery: a few bytes that are published fill pages with it.
    #[inline]
    pub fn id_steps(&self) -> usize {
        let bytes = if self.is_dear { self.details.sid_bytes as usize } else { 0 };
        if bytes > PLAIN_SID_BYTES_MAX { steps_of_filling(bytes) } else { 0 }
    }

    /// Sets what each of its deliveries is checked by. Returns what that was.
    pub fn replace_filter(&mut self, filter: Option<Rc<Permissions>>) -> Option<Rc<Permissions>> {
        self.is_dear = filter.is_some() || self.id_steps() > 0;
        std::mem::replace(&mut self.details.filter, filter)
    }

    /// Whether its client may read a subject that the pattern matches.
    #[inline(never)]
    pub fn may_have(&self, subject: &str) -> bool {
        !self.is_dear || self.details.filter.as_ref().is_none_or(|filter| self.reaches(subject, filter))
    }

    /// Likewise, and that is paid for, as is a long id in one line.
    #[cold]
    #[inline(never)]
    pub fn passes(&self, subject: &str, turn: &mut Turn<'_>) -> bool {
        let steps_of_id = steps_of_filling(self.details.sid_bytes as usize);
        let Some(filter) = &self.details.filter else {
            turn.charge(steps_of_id);
            return true;
        };
        turn.charge(steps_of_id + steps_of_rules(filter.subscribe.deny.len(), subject.len()));
        self.reaches(subject, filter)
    }

    /// Whether who may do that may read a subject that the pattern matches.
    pub fn reaches(&self, subject: &str, rights: &Permissions) -> bool {
        rights.may_receive(subject, self.details.group.as_deref().map(own_name))
    }

    /// Whether who may do that may have it.
    pub fn is_allowed(&self, rights: &Permissions) -> bool {
        let names = self.details.group.as_deref().map(group_name);
        let name = names.as_ref().map(|(own, whole)| GroupName { own, whole });
        rights.may_subscribe(&self.details.pattern, name)
    }

    /// Memory it takes, roughly, beside what the patterns do.
    pub fn own_bytes(&self) -> usize {
        let group = self.details.group.as_ref().map_or(0, |group| group.len());
        SUBSCRIPTION_BYTES
            + self.line.len()
            + self.details.sid_bytes as usize
            + self.details.pattern.len()
            + group
    }

    /// The part of a delivery's line that is the same for every message: for an exact pattern up to
    /// the blank after the id, otherwise what follows the subject. Nothing without an id.
    pub fn nats_line(pattern: &str, exact: bool, sid: &[u8]) -> Box<[u8]> {
        if sid.is_empty() {
            return Box::default();
        }
        debug_assert!(!sid.contains(&b' '), "an id is one word");
        let (verb, subject) = if exact { ("HMSG ", pattern) } else { ("", "") };
        [verb.as_bytes(), subject.as_bytes(), b" ", sid, b" "].concat().into()
    }

    /// Appends what a delivery without headers begins with, up to the blank before its size.
    pub fn begin(&self, subject: &str, out: &mut Vec<u8>) {
        debug_assert!(!self.is_native(), "a native client's deliveries have no line");
        debug_assert!(
            !self.exact || *subject == *self.details.pattern,
            "an exact pattern matches itself alone"
        );
        if self.exact {
            return out.extend_from_slice(&self.line[1..]);
        }
        out.extend_from_slice(b"MSG ");
        out.extend_from_slice(subject.as_bytes());
        self.put_sid(out);
    }

    /// Appends `line` of one that is not exact. A short one is not read: that would be a wait for memory.
    #[inline]
    pub fn put_sid(&self, out: &mut Vec<u8>) {
        debug_assert!(!self.exact && !self.is_native(), "its line is an id between blanks");
        if self.line.len() > SHORT_SID_BYTES + 2 {
            return out.extend_from_slice(&self.line);
        }
        let (end, mut padded) = (out.len() + self.line.len(), [b' '; SHORT_SID_BYTES + 2]);
        padded[1..=SHORT_SID_BYTES].copy_from_slice(&self.id);
        out.extend_from_slice(&padded);
        out.truncate(end);
    }

    /// Whether that is `line`.
    #[inline]
    pub fn begins(&self, subject: &str, line: &[u8]) -> bool {
        if self.exact {
            return swar::same(&self.line[1..], line);
        }
        line.len() == 4 + subject.len() + self.line.len() && line.ends_with(&self.line)
    }

    /// A native client's number for it; of a NATS client's it means nothing.
    #[inline]
    pub fn client_id(&self) -> u32 {
        u32::from_ne_bytes(self.id)
    }

    /// The client's id for it, byte for byte; empty for a native client.
    pub fn sid(&self) -> &[u8] {
        let end = self.line.len().saturating_sub(1);
        debug_assert!(self.details.sid_bytes as usize <= end, "the id is a part of the line");
        &self.line[end - self.details.sid_bytes as usize..end]
    }

    /// Whether a native client gets its deliveries.
    #[inline]
    pub fn is_native(&self) -> bool {
        self.line.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_to_a_wildcard_names_its_id_whatever_its_length() {
        for sid in (1..=8).map(|bytes| &"12345678"[..bytes]) {
            let wanted = NewSubscription {
                account: AccountId::GLOBAL,
                client_id: 0,
                sid: sid.as_bytes(),
                filter: None,
                pattern: Pattern::new(b"a.*").expect("a pattern"),
                group: None,
                work: None,
                policy: None,
            };
            let mut line = Vec::new();
            Subscription::new(wanted, 0, 0).begin("a.b", &mut line);
            assert_eq!(line, format!("MSG a.b {sid} ").as_bytes());
        }
    }
}
