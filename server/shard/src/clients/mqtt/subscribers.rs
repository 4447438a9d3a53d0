//! Whose subscriptions a session has. Any user of an account may resume it, but what that user may not
//! receive stays for the user that subscribed.

use super::client::MqttClient;
use super::record::{self, StoredSubscription, Subscriber};
use super::state::Session;
use crate::auth::GroupName;
use crate::base::random::stable_hash;
use crate::budget::steps::{steps_of_rules, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::topic::Filter;
use ringbolt_protocol::subject::Pattern;

impl StoredSubscription {
    /// Another name with the same rules counts as the same user, because renewed credentials may have one.
    pub(super) fn belongs_to(&self, user: Option<Subscriber>) -> bool {
        self.subscriber
            .zip(user)
            .is_none_or(|(owner, user)| owner.name == user.name || owner.rules == user.rules)
    }
}

impl Session {
    /// A connection cannot shorten the life of a session that it has borrowed.
    pub(super) fn set_expiry(&mut self, seconds: u32) {
        if !self.is_borrowed || seconds > self.record.expiry_seconds {
            self.record.expiry_seconds = seconds;
        }
    }
}

impl MqttClient {
    /// Describes the connection's user, if it has one.
    pub(super) fn describe_subscriber(&self, bus: &Bus, turn: &mut Turn<'_>) -> Option<Subscriber> {
        let name = self.sender.user_name(bus)?;
        let mut rules = Vec::new();
        record::append(&self.sender.principal.permissions().map(|own| &own.subscribe), &mut rules);
        turn.charge(steps_of_text(name.len() + rules.len()));
        Some(Subscriber {
            name: stable_hash(0, name.as_bytes()) as u32,
            rules: stable_hash(0, &rules) as u32,
        })
    }

    /// Marks the user's own subscriptions in a session that it resumes, and finds out whether it borrows the
    /// session.
    pub(super) fn adopt(&self, session: &mut Session, turn: &mut Turn<'_>) {
        for subscription in &mut session.record.subscriptions {
            if subscription.belongs_to(self.subscriber) {
                subscription.subscriber = self.subscriber.or(subscription.subscriber);
            } else if !session.is_borrowed {
                session.is_borrowed = !self.may_receive_all(&subscription.filter, turn);
            }
        }
    }

    /// Another user's subscription to this filter, if it collects messages that this user may not receive.
    pub(super) fn borrowed(&self, filter: &Filter, turn: &mut Turn<'_>) -> Option<&StoredSubscription> {
        let all = &self.session.as_ref().filter(|session| session.is_borrowed)?.record.subscriptions;
        turn.charge(all.len() / 8);
        let subscription = all.iter().find(|own| own.until.is_none() && own.filter == *filter)?;
        (!subscription.belongs_to(self.subscriber) && !self.may_receive_all(filter, turn))
            .then_some(subscription)
    }

    /// Unlike that of a NATS client, a new subscription needs an allow rule that covers the whole pattern.
    pub(super) fn may_subscribe(&self, pattern: &str, group: Option<&str>, turn: &mut Turn<'_>) -> bool {
        let Some(permissions) = self.sender.principal.permissions() else { return true };
        turn.charge(steps_of_rules(permissions.subscribe.count(), pattern.len()));
        self.sender.may_subscribe(pattern, group, turn)
            && permissions.allows_all_of(pattern, group.map(GroupName::plain))
    }

    fn may_receive_all(&self, filter: &Filter, turn: &mut Turn<'_>) -> bool {
        filter.patterns().all(|text| {
            let pattern = Pattern::relaxed(text.as_bytes());
            self.may_subscribe(text, filter.group.as_deref(), turn)
                && pattern.is_ok_and(|pattern| self.sender.filter_of(pattern).is_none())
        })
    }

    pub(super) fn may_receive(&self, subject: &str, group: Option<&str>, turn: &mut Turn<'_>) -> bool {
        // A subject is a pattern that matches only itself.
        self.sender.may_subscribe(subject, group, turn)
    }
}
