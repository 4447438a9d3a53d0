//! Loads, changes and saves a persistent session.

use super::client::{MqttClient, Phase, after_seconds, latest_unix_millis, unix_millis};
use super::pipeline::{Batch, EXPECTED_SEQUENCE};
use super::record::{Closed, OWN_SEQUENCE, Record, StoredSubscription, Subscriber, group_key, session_key};
use super::state::{Defining, Queue, Session};
use crate::base::ids::Nanos;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::{StoreKey, StoreRequest};
use crate::delivery::mqtt_output::Origin;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::topic::Filter;
use ringbolt_protocol::mqtt::{Qos, Reason, SubscriptionOptions, Violation};
use ringbolt_protocol::subject::{covers, is_literal};
use ringbolt_streams::mqtt_protocol::{GROWS, QUEUED, RECORDS, RENEWAL_NANOS};
use std::collections::BTreeSet;

/// The limits of a consumer's filters: their length, and that times the number of those with wildcards.
const PATTERNS_BYTES_MAX: usize = 64 << 10;
const COMPARED_BYTES_MAX: usize = 1 << 19;
/// A login gives up when other connections have written its session first so often.
const CONFLICTS_MAX: u8 = 8;

impl StoredSubscription {
    /// Whether the session's own consumer collects the messages.
    pub(super) fn is_queued(&self) -> bool {
        self.options.qos > Qos::AtMostOnce && self.filter.group.is_none()
    }
}

impl Session {
    fn new(record: Record, sequence: u64) -> Session {
        let mut session = Session {
            key: session_key(&record.client_id),
            queue: Queue { last_seen: record.floor, ..Queue::default() },
            record,
            sequence,
            is_dirty: true,
            has_grown: false,
            is_lost: false,
            is_ending: false,
            has_new_lifetime: true,
            left_groups: Vec::new(),
            refreshed_at: Nanos(0),
            refresh_at: Nanos(u64::MAX),
            wanted: Vec::new(),
            defined: None,
            has_queued: false,
            unsaved: Vec::new(),
            saving: Vec::new(),
            bytes: 0,
        };
        session.review();
        session
    }

    /// Whether the connection has its position in the consumer, if there is one.
    pub(super) fn is_claimed(&self) -> bool {
        self.wanted.is_empty() || self.queue.delivery_number.is_some()
    }

    pub(super) fn needs_definition(&self) -> bool {
        !self.is_lost && self.defined.as_ref() != Some(&self.wanted)
    }

    fn groups(&self) -> impl Iterator<Item = StoreKey> {
        self.record.subscriptions.iter().filter_map(|own| own.filter.group.as_deref()).map(group_key)
    }

    /// Adds a subscription, or replaces that of the same filter from now on.
    pub(super) fn subscribe(
        &mut self,
        filter: &Filter,
        options: SubscriptionOptions,
        subscriber: Option<Subscriber>,
    ) {
        let is_same =
            |own: &StoredSubscription| own.until.is_none() && own.filter == *filter && own.options == options;
        if !self.record.subscriptions.iter().any(is_same) {
            self.unsubscribe(filter);
            self.record.subscriptions.push(StoredSubscription {
                filter: filter.clone(),
                options,
                from: OWN_SEQUENCE,
                until: None,
                subscriber,
            });
            (self.is_dirty, self.has_grown) = (true, true);
            self.has_new_lifetime |= filter.group.is_some();
            self.left_groups.retain(|key| filter.group.as_deref().map(group_key).as_ref() != Some(key));
        }
    }

    pub(super) fn unsubscribe(&mut self, filter: &Filter) {
        let all = &mut self.record.subscriptions;
        let Some(index) = all.iter().position(|own| own.until.is_none() && own.filter == *filter) else {
            return;
        };
        if all[index].is_queued() {
            all[index].until = Some(OWN_SEQUENCE);
        } else {
            all.remove(index);
        }
        self.left_groups.extend(filter.group.as_deref().map(group_key));
        self.is_dirty = true;
    }

    /// Call this after the subscriptions have changed. Returns its cost in steps.
    pub(super) fn review(&mut self) -> usize {
        let all = &self.record.subscriptions;
        let text_bytes = |own: &StoredSubscription| {
            own.filter.pattern.len() + own.filter.group.as_ref().map_or(0, String::len)
        };
        self.bytes = all.iter().map(|own| 256 + 5 * text_bytes(own)).sum();
        let patterns = all.iter().filter(|own| own.is_queued()).flat_map(|own| own.filter.patterns());
        self.wanted = consumer_patterns(patterns.map(str::to_owned).collect());
        steps_of_text(self.bytes) + (self.wanted.len() * self.wanted.len()).min(COMPARED_BYTES_MAX) / 32
    }

    /// Forgets the ended subscriptions that `is_over` accepts.
    pub(super) fn drop_ended(
        &mut self,
        is_over: impl Fn(&StoredSubscription, u64) -> bool,
        turn: &mut Turn<'_>,
    ) {
        let before = self.record.subscriptions.len();
        self.record.subscriptions.retain(|own| own.until.is_none_or(|until| !is_over(own, until)));
        if self.record.subscriptions.len() < before {
            self.is_dirty = true;
            turn.charge(self.review());
        }
    }
}

/// Patterns that cover these, and that a consumer accepts. Too many are widened, since the session matches
/// each message again.
fn consumer_patterns(mut patterns: BTreeSet<String>) -> Vec<String> {
    let mut tokens = patterns.iter().map(|pattern| pattern.split('.').count()).max().unwrap_or(0).min(16);
    loop {
        let bytes: usize = patterns.iter().map(|pattern| QUEUED.len() + pattern.len()).sum();
        let wildcards: Vec<&String> = patterns.iter().filter(|pattern| !is_literal(pattern)).collect();
        if bytes <= PATTERNS_BYTES_MAX && bytes * wildcards.len() <= COMPARED_BYTES_MAX {
            let is_covered =
                |pattern: &String| wildcards.iter().any(|&wide| wide != pattern && covers(wide, pattern));
            return patterns.iter().filter(|pattern| !is_covered(pattern)).cloned().collect();
        }
        tokens -= 1;
        let widened = |pattern: &String| match pattern.split('.').count() > tokens {
            true => pattern.split('.').take(tokens).chain([">"]).collect::<Vec<_>>().join("."),
            false => pattern.clone(),
        };
        patterns = patterns.iter().map(widened).collect();
    }
}

impl MqttClient {
    /// Resumes, replaces or deletes the stored session.
    pub(super) fn on_record(
        &mut self,
        sequence: u64,
        bytes: &[u8],
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        turn.charge(steps_of_text(bytes.len()));
        let old = Record::decode(bytes);
        Violation::new(Reason::UNAVAILABLE, "the stored session has a format that this version cannot read")
            .when(old.is_none() && !bytes.is_empty() && !self.starts_clean)?;
        let time = if bus.sinks.delivery.clock.is_unknown { 0 } else { unix_millis(bus, turn) };
        if let Some(record) = old.as_ref().filter(|record| !record.has_expired(time)) {
            self.check_owner(record, bus, turn)?;
        }
        self.claim_client_id(bus, turn);
        self.phase = Phase::Claiming;
        let Some(mut old) = old else {
            self.start_session(sequence, None, bus);
            return Ok(());
        };
        old.resolve(sequence);
        let is_over = self.starts_clean || old.has_expired(time);
        let mut session = Session::new(old, sequence);
        if is_over {
            self.start_session(sequence, Some(&session), bus);
            return Ok(());
        }
        let all = &session.record.subscriptions;
        session.has_queued = all.iter().any(|own| own.is_queued() && own.until.is_none());
        // The consumer may already have lost the patterns of an ended subscription.
        session.defined = all.iter().all(|own| own.until.is_none()).then(|| session.wanted.clone());
        session.queue.duplicates_through = session.record.closed.take().map(|closed| closed.sent_through);
        for subscription in &mut session.record.subscriptions {
            subscription.subscriber = self.subscriber;
        }
        session.record.expiry_seconds = self.requested_expiry_seconds(bus);
        self.session = Some(Box::new(session));
        self.set_has_session(true);
        Ok(())
    }

    fn requested_expiry_seconds(&self, bus: &Bus) -> u32 {
        self.login
            .as_ref()
            .map_or(0, |login| login.expiry_seconds)
            .min(bus.limits().mqtt.session_expiry_seconds_max)
    }

    fn set_has_session(&mut self, has_session: bool) {
        if let Some(login) = &mut self.login {
            login.has_session = has_session;
        }
    }

    /// Starts without state. `sequence` is that of the stored record.
    fn start_session(&mut self, sequence: u64, old: Option<&Session>, bus: &Bus) {
        let expiry_seconds = self.requested_expiry_seconds(bus);
        let record = Record { client_id: self.client_id.to_string(), expiry_seconds, ..Record::default() };
        let mut session = Session::new(record, sequence);
        session.is_ending = expiry_seconds == 0;
        // The consumer of a session that has just expired may still exist, and the new record would keep it.
        session.defined = old.is_some_and(|old| old.wanted.is_empty()).then(Vec::new);
        session.left_groups.extend(old.into_iter().flat_map(Session::groups));
        self.session = (old.is_some() || expiry_seconds > 0).then(|| Box::new(session));
        self.set_has_session(false);
    }

    /// Handles a write or a change of the consumer that another connection has forestalled.
    pub(super) fn on_conflict(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        if self.defining.take_if(|own| matches!(own, Defining::Session(_))).is_none() {
            self.pipeline.writing = None;
        }
        if let Some(login) = self
            .login
            .as_mut()
            .filter(|login| self.phase == Phase::Claiming && login.conflicts < CONFLICTS_MAX)
        {
            login.conflicts += 1;
            return self.read_record(bus);
        }
        if let Some(session) = &mut self.session {
            session.is_lost = true;
        }
        self.pipeline.forgo_retention();
        if bus.sinks.delivery.is_open(self.sender.id) {
            self.end_as_taken_over("the stored session was taken over or deleted", bus, turn);
        }
    }

    /// Handles the loss of the session's consumer, which an operator or `mqtt_queued_max` has removed.
    pub(super) fn on_queue_missing(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(mut session) = self.session.take() else { return };
        if self.phase == Phase::Claiming {
            return self.start_session(session.sequence, Some(&session), bus);
        }
        session.is_lost = true;
        self.session = Some(session);
        self.refuse(Violation::new(Reason::QUOTA_EXCEEDED, "the session's queue was deleted"), bus, turn);
    }

    /// Closes a connection whose session was in a store that is deleted. Its will would create the store
    /// again, where a restore is about to.
    pub(super) fn on_store_deleted(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        self.on_will_deleted(bus, turn);
        let Some(session) = &mut self.session else { return };
        session.is_lost = true;
        self.will = None;
        self.refuse(Violation::new(Reason::UNAVAILABLE, "the stored session was deleted"), bus, turn);
    }

    /// Gives the consumer the patterns of the subscriptions. That precedes the record, so that no stored
    /// subscription misses a message.
    pub(super) fn define_queue(&mut self, bus: &mut Bus) {
        let Some(session) = self.session.as_ref().filter(|session| session.needs_definition()) else {
            return;
        };
        let (key, patterns, must_exist) = (session.key.clone(), session.wanted.clone(), session.has_queued);
        let record_sequence = Some(session.sequence);
        self.defining = Some(Defining::Session(patterns.clone()));
        self.ask(StoreRequest::Define { key, patterns, must_exist, record_sequence }, bus);
    }

    /// When the record's lifetime must be renewed. A forward step of the time may have used it up. Clients
    /// then wait until the store's leader has seen the step too, and spread their writes.
    pub(super) fn refresh_due(&self, bus: &Bus) -> Option<Nanos> {
        let session = self.session.as_ref().filter(|session| session.refresh_at.0 < u64::MAX)?;
        let Some(step) = bus.sinks.delivery.clock.stepped_at else { return Some(session.refresh_at) };
        let due = Nanos(step.0 + RENEWAL_NANOS / 6 + self.nonce % (RENEWAL_NANOS / 3));
        Some(if due > session.refreshed_at { due.min(session.refresh_at) } else { session.refresh_at })
    }

    /// Adds the record to a write, on condition that no other connection has written it.
    pub(super) fn add_record(&mut self, batch: &mut Batch, turn: &mut Turn<'_>) -> (StoreKey, Vec<u8>) {
        let session = self.session.as_mut().expect("the session has changed");
        let record = &mut session.record;
        // Until the CONNACK, the record still holds these parts.
        let is_restored = self.login.is_none();
        if is_restored {
            (record.replays, record.received) = (self.replays.unfinished(), self.received.clone());
        }
        let (floor, replays) = (record.floor, &record.replays);
        record.released.retain(|&origin, &mut id| match origin {
            Origin::Queued(sequence) => id > 0 || sequence > floor,
            Origin::Retained(number, sequence) => {
                id > 0 || replays.iter().any(|own| own.number == number && own.from <= sequence)
            }
            Origin::Live | Origin::Shared(..) => false,
        });
        record.writer = (self.claim_token, record.writer.1 + 1);
        let mut bytes = Vec::new();
        if !session.is_ending {
            record.encode(&mut bytes);
        }
        // While the client is connected, the record is renewed before its expiry could have begun.
        let period = record.expiry_seconds.clamp(60, 6 * 3600);
        let seconds =
            record.expiry_seconds.saturating_add(if record.closed.is_some() { 1 } else { period + 60 });
        if std::mem::take(&mut session.has_new_lifetime) {
            session.refreshed_at = turn.now;
            session.refresh_at = after_seconds(period, turn);
            for group in session.groups() {
                batch.replace(
                    (RECORDS, &format!("{group}.{}", session.key)),
                    "",
                    seconds,
                    if session.is_ending { b"" } else { b"1" },
                );
            }
        }
        for group in std::mem::take(&mut session.left_groups) {
            batch.replace((RECORDS, &format!("{group}.{}", session.key)), "", 0, b"");
        }
        let mut headers = format!("{EXPECTED_SEQUENCE}: {}\r\n", session.sequence);
        if std::mem::take(&mut session.has_grown) {
            headers.extend([GROWS, ": 1\r\n"]);
        }
        batch.replace((RECORDS, &session.key), &headers, seconds, &bytes);
        turn.charge(8 + session.record.subscriptions.len() + steps_of(bytes.len()));
        session.is_dirty = false;
        session.saving = std::mem::take(&mut session.unsaved);
        (session.key.clone(), bytes)
    }

    pub(super) fn on_record_written(&mut self, sequence: u64, bus: &mut Bus, turn: &mut Turn<'_>) {
        let Some(session) = &mut self.session else { return };
        if session.is_ending && !session.is_dirty {
            self.session = None;
            return;
        }
        if session.record.subscriptions.iter().any(|own| own.until == Some(OWN_SEQUENCE)) {
            // Only a new pull can tell when the messages of the ended subscription have all arrived.
            session.queue.restart();
            session.queue.is_caught_up = false;
        }
        session.sequence = sequence;
        session.record.resolve(sequence);
        session.has_queued =
            session.record.subscriptions.iter().any(|own| own.is_queued() && own.until.is_none());
        self.replays.resolve(sequence);
        for id in std::mem::take(&mut session.saving) {
            self.on_saved(id, bus, turn);
        }
    }

    /// Starts the session's expiry, or ends the session.
    pub(super) fn close_session(&mut self, was_online: bool, bus: &Bus, turn: &mut Turn<'_>) {
        let Some(session) = &mut self.session else { return };
        session.is_lost |= !was_online;
        let queue = &session.queue;
        let sent_through = queue.sent_through.max(queue.duplicates_through.unwrap_or(0));
        if session.record.floor >= sent_through {
            // No delivery has started, so a subscription that was removed needs no more messages.
            let active: Vec<Filter> = session
                .record
                .subscriptions
                .iter()
                .filter(|own| own.until.is_none())
                .map(|own| own.filter.clone())
                .collect();
            session.drop_ended(|own, until| until != OWN_SEQUENCE && !active.contains(&own.filter), turn);
        }
        session.record.closed = Some(Closed { unix_millis: latest_unix_millis(bus, turn), sent_through });
        session.is_ending = session.record.expiry_seconds == 0;
        (session.is_dirty, session.has_new_lifetime) = (true, true);
    }
}

#[cfg(test)]
mod tests {
    use super::consumer_patterns;

    #[test]
    fn a_consumer_gets_patterns_that_do_not_cover_each_other_and_are_few() {
        let of = |patterns: &[&str]| {
            consumer_patterns(patterns.iter().map(|&pattern| pattern.to_owned()).collect())
        };
        assert_eq!(of(&["a.>", "a", "a.b", "a.*.c", "*.b"]), ["*.b", "a", "a.>"]);
        let many = (0..4000).map(|number| format!("device.{number}.>")).chain(["other".to_owned()]);
        assert_eq!(consumer_patterns(many.collect()), ["device.>", "other"]);
        assert_eq!(consumer_patterns((0..4000).map(|number| format!("{number}.>")).collect()), [">"]);
    }
}
