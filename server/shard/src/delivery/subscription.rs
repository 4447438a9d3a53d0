//! A local subscription and the precomputed prefix of its deliveries.

use super::mqtt_output::MqttSubscription;
use crate::auth::{GroupName, Permissions};
use crate::base::ids::AccountId;
use crate::base::reserved::may_show_task;
use crate::budget::steps::{steps_of_filling, steps_of_rules};
use crate::collections::slot_map::{Key, SlotMap};
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::message::{Message, parsed_prefix};
use crate::queue_groups::options::{AckOptions, base_name, durable_name, group_name};
use ringbolt_protocol::mqtt::topic::hides;
use ringbolt_protocol::subject::Pattern;
use ringbolt_protocol::swar;
use std::rc::Rc;

/// Clients count their subscriptions from 1, so few ids are longer.
const SHORT_SID_BYTES: usize = size_of::<u32>();

/// The fields that every delivery reads. Kept small, because each is a cache miss in a large fan-out.
#[derive(Debug)]
pub struct Subscription {
    /// A native id, or the start of a NATS id padded with spaces.
    id: [u8; SHORT_SID_BYTES],
    /// The fixed part of a `MSG` line. Empty for a native client.
    pub line: Box<[u8]>,
    /// Whether `details` has a filter, a long id or MQTT options, and whether it has an ack group.
    needs_check: bool,
    acknowledges: bool,
    /// No wildcard: every delivery has the pattern as its subject.
    pub exact: bool,
    /// The slow-consumer policy that the client chose.
    pub policy: Option<SlowConsumerPolicy>,
    /// The number of subscriptions created on this shard before this one.
    pub made: u64,
    /// Remaining deliveries.
    pub left: u64,
    pub details: Box<Details>,
}

const _: () = assert!(size_of::<Option<Subscription>>() <= 48);

/// Clients count their subscriptions or take a UUID, but a NATS id may be as long as a line.
const PLAIN_SID_BYTES_MAX: usize = 64;

/// The fields that a plain delivery does not read.
#[derive(Debug)]
pub struct Details {
    pub slot: u32,
    pub account: AccountId,
    /// The length of the NATS id, which precedes the last space of `line`.
    sid_bytes: u32,
    /// Permissions to check per delivery, if the wildcard overlaps a deny rule.
    filter: Option<Rc<Permissions>>,
    ack_group: Option<Key>,
    /// Past plus remaining deliveries.
    deliveries_max: u64,
    pub pattern: Box<str>,
    pub group: Option<Box<str>>,
    pub mqtt: Option<MqttSubscription>,
    /// Memory use, including the router entries that this subscription created.
    pub bytes: usize,
}

pub struct NewSubscription<'a> {
    pub account: AccountId,
    /// The native id, or 0.
    pub client_id: u32,
    /// The NATS id. Empty for a native client.
    pub sid: &'a [u8],
    /// Permissions to check per delivery, if the wildcard overlaps a deny rule.
    pub filter: Option<Rc<Permissions>>,
    pub pattern: Pattern<'a>,
    pub group: Option<&'a str>,
    /// Set for a member of an ack group.
    pub ack_options: Option<AckOptions>,
    /// The slow-consumer policy that the client chose.
    pub policy: Option<SlowConsumerPolicy>,
}

impl NewSubscription<'_> {
    pub fn is_durable(&self) -> bool {
        self.group.and_then(durable_name).is_some()
    }

    /// Whether the client wants its durable group to exist, but no subscription.
    pub fn only_declares(&self) -> bool {
        self.ack_options.as_ref().is_some_and(|options| options.declares)
    }
}

/// A shard's subscriptions, stored contiguously for large fan-outs.
pub type SubscriptionTable = SlotMap<Subscription, 32>;

/// Fixed memory per subscription, excluding its strings.
pub const SUBSCRIPTION_BYTES: usize = SubscriptionTable::BYTES + size_of::<Details>() + 64;

impl Subscription {
    /// Creates a subscription that has not joined an ack group yet.
    pub fn new(wanted: NewSubscription<'_>, slot: u32, made: u64) -> Subscription {
        let exact = !wanted.pattern.has_wildcard() && !wanted.is_durable();
        let NewSubscription { account, client_id, sid, filter, pattern, group, policy, .. } = wanted;
        Subscription {
            id: match sid {
                [] => client_id.to_ne_bytes(),
                _ => std::array::from_fn(|place| sid.get(place).copied().unwrap_or(b' ')),
            },
            line: Subscription::nats_line(pattern.as_str(), exact, sid),
            needs_check: filter.is_some() || sid.len() > PLAIN_SID_BYTES_MAX,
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
                ack_group: None,
                deliveries_max: u64::MAX,
                pattern: pattern.as_str().into(),
                group: group.map(Into::into),
                mqtt: None,
                bytes: 0,
            }),
        }
    }

    pub fn delivered(&self) -> u64 {
        self.details.deliveries_max - self.left
    }

    /// The auto-unsubscribe limit, if set.
    pub fn deliveries_max(&self) -> Option<u64> {
        Some(self.details.deliveries_max).filter(|&most| most != u64::MAX)
    }

    /// Sets the auto-unsubscribe limit, which must exceed the deliveries so far.
    pub fn end_after(&mut self, deliveries_max: u64) {
        assert!(deliveries_max > self.delivered(), "the limit is already reached");
        self.left = deliveries_max - self.delivered();
        self.details.deliveries_max = deliveries_max;
    }

    /// The subscription's ack group.
    #[inline]
    pub fn ack_group(&self) -> Option<Key> {
        if self.acknowledges { self.details.ack_group } else { None }
    }

    pub fn join(&mut self, group: Key) {
        (self.acknowledges, self.details.ack_group) = (true, Some(group));
    }

    /// Whether permissions may reject matching messages.
    pub fn is_filtered(&self) -> bool {
        self.needs_check && self.details.filter.is_some()
    }

    pub fn filter(&self) -> Option<&Permissions> {
        self.details.filter.as_deref()
    }

    /// Whether each delivery must call [`Subscription::passes`].
    #[inline]
    pub fn needs_check(&self) -> bool {
        self.needs_check
    }

    /// The extra cost per delivery of a long id, which lets tiny publishes fill pages.
    #[inline]
    pub fn id_steps(&self) -> usize {
        let bytes = if self.needs_check { self.details.sid_bytes as usize } else { 0 };
        if bytes > PLAIN_SID_BYTES_MAX { steps_of_filling(bytes) } else { 0 }
    }

    /// Sets the delivery filter and returns the previous one.
    pub fn replace_filter(&mut self, filter: Option<Rc<Permissions>>) -> Option<Rc<Permissions>> {
        self.needs_check = filter.is_some() || self.id_steps() > 0 || self.details.mqtt.is_some();
        std::mem::replace(&mut self.details.filter, filter)
    }

    pub fn set_mqtt(&mut self, options: MqttSubscription) {
        (self.needs_check, self.details.mqtt) = (true, Some(options));
    }

    /// Whether the filter allows a matching subject.
    #[inline(never)]
    pub fn may_have(&self, subject: &str) -> bool {
        !self.needs_check || self.details.filter.as_ref().is_none_or(|filter| self.reaches(subject, filter))
    }

    /// Applies the filter, and charges for it and for a long id.
    #[cold]
    #[inline(never)]
    pub fn passes(&self, message: &Message<'_>, turn: &mut Turn<'_>) -> bool {
        let subject = message.permission_subject();
        if self.details.mqtt.is_some() && hides(&self.details.pattern, subject) {
            return false;
        }
        let steps_of_id = steps_of_filling(self.details.sid_bytes as usize);
        let Some(filter) = &self.details.filter else {
            turn.charge(steps_of_id);
            return true;
        };
        turn.charge(steps_of_id + steps_of_rules(filter.subscribe.count(), subject.len()));
        if !may_show_task(subject) {
            return self.reaches(subject, filter);
        }
        turn.charge(4 * steps_of_rules(filter.publish.count(), subject.len()));
        self.reaches(subject, filter) && self.sees_task(message, filter)
    }

    pub fn filter_shows_task(&self, message: &Message<'_>) -> bool {
        !self.needs_check || self.details.filter.as_ref().is_none_or(|filter| self.sees_task(message, filter))
    }

    /// Whether these permissions show the task behind a message, if the message is about one.
    #[inline]
    pub fn sees_task(&self, message: &Message<'_>, permissions: &Permissions) -> bool {
        let subject = message.permission_subject();
        let names_id = || self.details.pattern.split('.').nth(2).is_some_and(|id| !matches!(id, "*" | ">"));
        let observer = permissions.task_observer();
        !may_show_task(subject)
            || observer.may_watch(subject)
                && observer.may_see(subject, parsed_prefix(message.publication.parts().0), names_id())
    }

    /// Whether these permissions allow receiving a matching subject.
    #[inline(always)]
    pub fn reaches(&self, subject: &str, permissions: &Permissions) -> bool {
        let group = self.details.group.as_deref().map(|whole| GroupName { own: base_name(whole), whole });
        permissions.lets_through(&self.details.pattern, subject, group)
    }

    /// Whether these permissions allow the subscription.
    pub fn is_allowed(&self, permissions: &Permissions) -> bool {
        let names = self.details.group.as_deref().map(group_name);
        let name = names.as_ref().map(|(own, whole)| GroupName { own, whole });
        permissions.may_subscribe(&self.details.pattern, name)
    }

    /// Approximate memory use.
    pub fn own_bytes(&self) -> usize {
        let group = self.details.group.as_ref().map_or(0, |group| group.len());
        SUBSCRIPTION_BYTES
            + self.line.len()
            + self.details.sid_bytes as usize
            + self.details.pattern.len()
            + group
    }

    /// The fixed part of a `MSG` line: through the id for an exact pattern, otherwise only the part after the
    /// subject. Empty without an id.
    pub fn nats_line(pattern: &str, exact: bool, sid: &[u8]) -> Box<[u8]> {
        if sid.is_empty() {
            return Box::default();
        }
        debug_assert!(!sid.contains(&b' '), "the id contains a space");
        let (verb, subject) = if exact { ("HMSG ", pattern) } else { ("", "") };
        [verb.as_bytes(), subject.as_bytes(), b" ", sid, b" "].concat().into()
    }

    /// Appends a `MSG` line up to its size.
    pub fn begin(&self, subject: &str, out: &mut Vec<u8>) {
        debug_assert!(!self.is_native(), "expected a NATS subscription");
        debug_assert!(
            !self.exact || *subject == *self.details.pattern,
            "the subject differs from the exact pattern"
        );
        if self.exact {
            return out.extend_from_slice(&self.line[1..]);
        }
        out.extend_from_slice(b"MSG ");
        out.extend_from_slice(subject.as_bytes());
        self.put_sid(out);
    }

    /// Appends a wildcard's `line`. A short id is taken from `id`, to avoid a cache miss.
    #[inline]
    pub fn put_sid(&self, out: &mut Vec<u8>) {
        debug_assert!(!self.exact && !self.is_native(), "expected a NATS wildcard");
        if self.line.len() > SHORT_SID_BYTES + 2 {
            return out.extend_from_slice(&self.line);
        }
        let (end, mut padded) = (out.len() + self.line.len(), [b' '; SHORT_SID_BYTES + 2]);
        padded[1..=SHORT_SID_BYTES].copy_from_slice(&self.id);
        out.extend_from_slice(&padded);
        out.truncate(end);
    }

    /// Whether [`Subscription::begin`] would produce `line`.
    #[inline]
    pub fn begins(&self, subject: &str, line: &[u8]) -> bool {
        if self.exact {
            return swar::same(&self.line[1..], line);
        }
        line.len() == 4 + subject.len() + self.line.len() && line.ends_with(&self.line)
    }

    /// The native id. Meaningless for a NATS client.
    #[inline]
    pub fn client_id(&self) -> u32 {
        u32::from_ne_bytes(self.id)
    }

    /// The NATS id. Empty for a native client.
    pub fn sid(&self) -> &[u8] {
        let end = self.line.len().saturating_sub(1);
        debug_assert!(self.details.sid_bytes as usize <= end, "the id is a part of the line");
        &self.line[end - self.details.sid_bytes as usize..end]
    }

    /// Whether the subscription belongs to a native client.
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
                ack_options: None,
                policy: None,
            };
            let mut line = Vec::new();
            Subscription::new(wanted, 0, 0).begin("a.b", &mut line);
            assert_eq!(line, format!("MSG a.b {sid} ").as_bytes());
        }
    }
}
