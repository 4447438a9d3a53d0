//! Whose session a client id has.
//!
//! A stored subscription names its user by a hash. Another user's login would delete or read that user's
//! queue, so it is refused before it closes any connection. Once the user can no longer log in, the id is
//! free, and whoever resumes the session loses what it may not receive.

use super::client::MqttClient;
use super::record::{self, Record, Subscriber, session_key};
use crate::auth::{Delegation, GroupName, Method};
use crate::base::random::stable_hash;
use crate::budget::steps::{steps_of_rules, steps_of_text};
use crate::bus::Bus;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::{Reason, Violation};
use ringbolt_streams::mqtt_protocol::{RECORDS, STREAM};

const OF_ANOTHER_USER: Violation =
    Violation::new(Reason::NOT_AUTHORIZED, "another user has a persistent session with this client id");

/// A revocation closes its user's connection within this time.
const DISMISSAL_SECONDS: i64 = 60;

fn hash_of(name: &str) -> u32 {
    stable_hash(0, name.as_bytes()) as u32
}

impl MqttClient {
    /// Describes the connection's user, if it has one.
    pub(super) fn describe_subscriber(&self, bus: &Bus, turn: &mut Turn<'_>) -> Option<Subscriber> {
        let name = self.sender.user_name(bus)?;
        let mut rules = Vec::new();
        record::append(&self.sender.principal.permissions().map(|own| &own.subscribe), &mut rules);
        turn.charge(steps_of_text(name.len() + rules.len()));
        Some(Subscriber { name: hash_of(name), rules: stable_hash(0, &rules) as u32 })
    }

    /// Refuses the login if the session is that of another user.
    pub(super) fn check_owner(
        &mut self,
        record: &Record,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let mut owners = record.subscriptions.iter().filter_map(|own| own.subscriber);
        if owners
            .next_back()
            .is_none_or(|owner| self.is_user(owner) || !self.may_log_in(owner, record, bus, turn))
        {
            return Ok(());
        }
        let key = session_key(&self.client_id);
        let command = format!("ringbolt stream purge --force '{STREAM}' --subject {RECORDS}{key}");
        self.report(|| format!("to delete the other user's session: {command}"), bus, turn);
        Err(OF_ANOTHER_USER)
    }

    /// A renewed JWT may have another key, and a callout may give each login another name. There, the same
    /// rules count as the same user.
    fn is_user(&self, owner: Subscriber) -> bool {
        let may_be_renamed = matches!(self.sender.principal.method, Method::Jwt | Method::Callout);
        self.subscriber
            .is_some_and(|own| own.name == owner.name || may_be_renamed && own.rules == owner.rules)
    }

    /// The server knows its configured users and the revoked JWTs. Any other user may still exist.
    fn may_log_in(&self, owner: Subscriber, record: &Record, bus: &Bus, turn: &mut Turn<'_>) -> bool {
        let (access, account) = (bus.accounts.access(), self.sender.account.0);
        if access.delegation == Delegation::None {
            turn.charge(access.users().len() / 4);
            let mut users = access.users().iter().filter(|user| user.account == account);
            return users.any(|user| {
                hash_of(&user.name) == owner.name && (user.ways.mqtt || user.ways.mqtt_websocket)
            });
        }
        let Some(authority) = bus.accounts.jwt_authorities.get(&account) else { return true };
        turn.charge(authority.revocations.len() / 4);
        let Some(closed) = record.closed else { return true };
        // A user that has stayed connected beyond its revocation has a later JWT.
        let is_current = |until: i64| until >= (closed.unix_millis / 1000) as i64 - DISMISSAL_SECONDS;
        !authority.revocations.iter().any(|(key, &until)| hash_of(key) == owner.name && is_current(until))
    }

    /// Unlike that of a NATS client, a new subscription needs an allow rule that covers the whole pattern.
    pub(super) fn may_subscribe(&self, pattern: &str, group: Option<&str>, turn: &mut Turn<'_>) -> bool {
        let Some(permissions) = self.sender.principal.permissions() else { return true };
        turn.charge(steps_of_rules(permissions.subscribe.count(), pattern.len()));
        self.sender.may_subscribe(pattern, group, turn)
            && permissions.allows_all_of(pattern, group.map(GroupName::plain))
    }

    pub(super) fn may_receive(&self, subject: &str, group: Option<&str>, turn: &mut Turn<'_>) -> bool {
        // A subject is a pattern that matches only itself.
        self.sender.may_subscribe(subject, group, turn)
    }
}
