//! SUBSCRIBE and UNSUBSCRIBE. Each is answered when it has taken effect on all shards and in the store.

use super::client::MqttClient;
use super::connect::ANSWER_TOO_LARGE;
use super::record::{OWN_SEQUENCE, ReplayRange};
use super::state::{Change, ChangeStage};
use crate::budget::steps::steps_of_text;
use crate::bus::Bus;
use crate::collections::slot_map::Key;
use crate::delivery::mqtt_output::{MqttSubscription, Origin};
use crate::delivery::subscription::NewSubscription;
use crate::event::turn::Turn;
use crate::monitoring::incidents::quoted;
use ringbolt_protocol::mqtt::decode::{Filters, RetainHandling};
use ringbolt_protocol::mqtt::topic::Filter;
use ringbolt_protocol::mqtt::{Qos, Reason, SubscriptionOptions, Violation, encode};
use ringbolt_protocol::subject::Pattern;
use std::hash::BuildHasher;

/// Filters in one packet, and in one persistent session.
const FILTERS_MAX: usize = 4096;
/// The memory of a persistent session's subscriptions, which bounds its record.
const SESSION_BYTES_MAX: usize = 4 << 20;
/// The pattern of a filter, which must fit a consumer, and the name of its group.
const PATTERN_BYTES_MAX: usize = 1000;
const MEMBERSHIPS_MAX: usize = 256;

const TOO_MANY: Violation = Violation::new(Reason::QUOTA_EXCEEDED, "maximum subscriptions exceeded");
const DENIED: Violation = Violation::new(Reason::NOT_AUTHORIZED, "the subscription is not permitted");

impl MqttClient {
    pub(super) fn request_change(
        &mut self,
        id: u16,
        is_subscribe: bool,
        filters: Filters<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let entries = filters
            .take(FILTERS_MAX + 1)
            .map(|(text, options, handling)| (text.to_owned(), options, handling));
        let entries: Vec<_> = entries.collect();
        turn.charge(entries.iter().map(|(text, ..)| 4 + steps_of_text(text.len())).sum());
        Violation::new(Reason::QUOTA_EXCEEDED, "a packet has more than 4096 topic filters")
            .when(entries.len() > FILTERS_MAX)?;
        let mut answer = Vec::new();
        encode::suback(self.version, id, &vec![Reason::SUCCESS; entries.len()], &mut answer);
        let bytes_max = bus.sinks.delivery.change_mqtt(self.sender.id, |output| output.packet_bytes_max);
        ANSWER_TOO_LARGE.when(bytes_max.is_some_and(|bytes_max| answer.len() > bytes_max))?;
        let (stage, reasons, granted) = (ChangeStage::Waiting, Vec::new(), Vec::new());
        self.change = Some(Box::new(Change { id, is_subscribe, stage, entries, reasons, granted }));
        self.advance(bus, turn);
        Ok(())
    }

    /// Takes the packet in progress as far as it can go. Its filters are handled within the budget.
    pub(super) fn advance_change(&mut self, bus: &mut Bus, turn: &mut Turn<'_>) {
        // A write resolves all new sequences, so the subscriptions change only between writes.
        let is_quiet =
            self.pipeline.steps.is_empty() && self.pipeline.writing.is_none() && self.defining.is_none();
        let Some(mut change) = self.change.take_if(|_| is_quiet) else { return };
        while change.stage == ChangeStage::Waiting
            && turn.has_budget()
            && bus.sinks.delivery.is_open(self.sender.id)
        {
            let Some((text, options, handling)) = change.entries.get(change.reasons.len()) else {
                change.stage = ChangeStage::Confirming;
                if !change.granted.is_empty() && change.is_subscribe {
                    bus.sinks.await_shards(self.sender.id, turn);
                }
                break;
            };
            let result = Filter::parse(text).and_then(|filter| match change.is_subscribe {
                true => self.subscribe(filter, (*options, *handling), &mut change.granted, bus, turn),
                false => Ok(self.unsubscribe(filter, &mut change.granted, bus, turn)),
            });
            if let Some(violation) = result.err().filter(|&violation| violation != DENIED) {
                self.report(
                    || format!("the filter {} is refused: {}", quoted(text.as_bytes()), violation.text),
                    bus,
                    turn,
                );
            }
            change.reasons.push(result.unwrap_or_else(|violation| violation.reason));
        }
        if change.stage == ChangeStage::Confirming && !bus.sinks.awaits_shards(self.sender.id) {
            self.commit(&change, bus, turn);
            change.stage = ChangeStage::Storing;
        }
        if change.stage == ChangeStage::Storing && self.is_stored() {
            if !self.replays.needs_end() {
                return self.answer_change(&change, bus, turn);
            }
            self.read_store_end(bus);
        }
        self.change = Some(change);
    }

    /// Checks a filter, and starts receiving its live messages. Returns the granted QoS.
    fn subscribe(
        &mut self,
        filter: Filter,
        (mut options, handling): (SubscriptionOptions, RetainHandling),
        granted: &mut Vec<(Filter, SubscriptionOptions, bool)>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<Reason, Violation> {
        let is_long = filter.pattern.len().max(filter.group.as_ref().map_or(0, String::len))
            > PATTERN_BYTES_MAX
            || filter.pattern.split('.').count() > bus.limits().nats_pattern_tokens_max;
        Violation::new(Reason::INVALID_FILTER, "it exceeds 1000 bytes or nats_pattern_tokens_max")
            .when(is_long)?;
        // A QoS 2 delivery would have to stay with one member (4.8.2-4).
        if filter.group.is_some() || !bus.limits().mqtt.subscribes_qos2 {
            options.qos = options.qos.min(Qos::AtLeastOnce);
        }
        if self.is_bridge {
            options.no_local = filter.group.is_none();
            options.retain_as_published = true;
        }
        let is_new = self.key_of(&filter, 0, bus).is_none();
        if let Some(session) = &self.session {
            let bytes = session.bytes + granted.len() * 256;
            let count = session.record.subscriptions.len() + granted.len();
            TOO_MANY
                .when(count >= FILTERS_MAX << u8::from(!is_new) || is_new && bytes > SESSION_BYTES_MAX)?;
        }
        let joined = granted.iter().filter(|(own, ..)| own.group.is_some());
        TOO_MANY.when(
            is_new && filter.group.is_some() && self.members.len() + joined.count() >= MEMBERSHIPS_MAX,
        )?;
        TOO_MANY.when(self.replays.all.len() + 2 * granted.len() >= 2 * FILTERS_MAX)?;
        if !self.may_subscribe(&filter.pattern, filter.group.as_deref(), turn) {
            return Err(self.deny_filter(&filter, bus, turn));
        }
        self.install(&filter, options, bus, turn)?;
        let wants_retained =
            handling == RetainHandling::Always || handling == RetainHandling::IfNew && is_new;
        let replays =
            wants_retained && filter.group.is_none() && bus.mqtt_stores().takes_messages(self.sender.account);
        granted.push((filter, options, replays));
        Ok(Reason(options.qos as u8))
    }

    fn unsubscribe(
        &mut self,
        filter: Filter,
        removed: &mut Vec<(Filter, SubscriptionOptions, bool)>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Reason {
        if !self.uninstall(&filter, bus, turn) {
            return Reason::NO_SUBSCRIPTION;
        }
        removed.push((filter, SubscriptionOptions::default(), false));
        Reason::SUCCESS
    }

    fn deny_filter(&mut self, filter: &Filter, bus: &mut Bus, turn: &mut Turn<'_>) -> Violation {
        let group = filter.group.as_deref().map(str::as_bytes);
        let sid = MqttClient::sid(filter, 0, bus);
        self.sender.deny_subscription(filter.pattern.as_bytes(), group, sid.as_bytes(), bus, turn);
        DENIED
    }

    /// The id of the bus subscription for one of a filter's patterns.
    fn sid(filter: &Filter, index: usize, bus: &Bus) -> String {
        format!("{:x}.{index}", bus.sinks.seed.digest().hash_one((&filter.pattern, &filter.group)))
    }

    fn key_of(&self, filter: &Filter, index: usize, bus: &Bus) -> Option<Key> {
        bus.sinks
            .delivery
            .receivers
            .get(self.sender.id)?
            .subscriptions
            .by_sid(MqttClient::sid(filter, index, bus).as_bytes())
    }

    fn live_options(&self, filter: &Filter, options: SubscriptionOptions, bus: &Bus) -> MqttSubscription {
        let is_stored = match filter.group {
            Some(_) => bus.mqtt_stores().may_store(self.sender.account),
            None => self.session.is_some() && options.qos > Qos::AtMostOnce,
        };
        MqttSubscription { options, is_stored }
    }

    /// Adds the bus subscriptions that a filter lacks. The parent level of `a/#` is left out if it is denied.
    fn install(
        &mut self,
        filter: &Filter,
        options: SubscriptionOptions,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let (id, account, group) = (self.sender.id, self.sender.account, filter.group.as_deref());
        let live = self.live_options(filter, options, bus);
        for (index, text) in filter.patterns().enumerate() {
            let (pattern, sid) = (
                Pattern::relaxed(text.as_bytes()).expect("a filter maps to a pattern"),
                MqttClient::sid(filter, index, bus),
            );
            let rules = self.sender.filter_of(pattern);
            // A stored message that one member may not have would be lost to all.
            let is_partial = rules.is_some() && live.is_stored && group.is_some();
            if is_partial || !self.sender.may_subscribe(text, group, turn) {
                if index > 0 {
                    continue;
                }
                return Err(self.deny_filter(filter, bus, turn));
            }
            let receiver =
                bus.sinks.delivery.receivers.get(id).filter(|receiver| receiver.open).ok_or(TOO_MANY)?;
            if receiver.subscriptions.by_sid(sid.as_bytes()).is_some() {
                continue;
            }
            let is_full = receiver.subscriptions.count()
                >= self.sender.principal.subscriptions_max(bus.limits().subscriptions_max);
            let wanted = NewSubscription {
                account,
                client_id: 0,
                sid: sid.as_bytes(),
                filter: rules,
                pattern,
                group,
                ack_options: None,
                policy: None,
            };
            if is_full || !bus.has_room_for(id, &wanted, turn) {
                self.uninstall(filter, bus, turn);
                return Err(TOO_MANY);
            }
            if let Some(key) = bus.subscribe(id, wanted, turn) {
                bus.sinks.delivery.subscriptions[key].set_mqtt(live);
            }
        }
        Ok(())
    }

    /// Returns whether the filter had a bus subscription.
    fn uninstall(&self, filter: &Filter, bus: &mut Bus, turn: &mut Turn<'_>) -> bool {
        let keys = [0, 1].map(|index| self.key_of(filter, index, bus));
        keys.into_iter().flatten().for_each(|key| bus.remove_subscription(key, false, turn));
        keys[0].is_some()
    }

    /// Applies a change to the session, the groups and the replays.
    fn commit(&mut self, change: &Change, bus: &mut Bus, turn: &mut Turn<'_>) {
        for &(ref filter, options, replays) in &change.granted {
            if let Some(session) = &mut self.session {
                turn.charge(session.record.subscriptions.len() / 8);
                if change.is_subscribe {
                    session.subscribe(filter, options, self.subscriber);
                } else {
                    session.unsubscribe(filter);
                }
                session.is_dirty |= replays;
            }
            match &filter.group {
                Some(_) if !change.is_subscribe => self.leave_group(filter, bus),
                Some(group) if bus.mqtt_stores().may_store(self.sender.account) => {
                    self.join_group(filter, group, options);
                }
                None if !change.is_subscribe => self.replays.cancel(&filter.pattern),
                _ => {}
            }
            for index in (0..filter.patterns().count()).rev().filter(|_| replays) {
                let (number, pattern) = (self.replays.next_number, filter.pattern.clone());
                self.replays.add(
                    ReplayRange {
                        number,
                        pattern,
                        is_parent: index > 0,
                        options,
                        from: 1,
                        until: OWN_SEQUENCE,
                    },
                    false,
                );
            }
        }
        if let Some(session) = &mut self.session {
            turn.charge(session.review());
        }
    }

    fn answer_change(&mut self, change: &Change, bus: &mut Bus, turn: &mut Turn<'_>) {
        // A subscription that existed before gets its new options only now, so that its flow has no gap.
        for (filter, options, _) in change.granted.iter().filter(|_| change.is_subscribe) {
            let live = self.live_options(filter, *options, bus);
            for key in [0, 1].map(|index| self.key_of(filter, index, bus)).into_iter().flatten() {
                bus.sinks.delivery.subscriptions[key].set_mqtt(live);
            }
        }
        let encode = if change.is_subscribe { encode::suback } else { encode::unsuback };
        self.send(|out| encode(self.version, change.id, &change.reasons, out), bus, turn);
    }

    /// Puts a resumed session into effect. A denied subscription ends, unless it is that of another user.
    pub(super) fn restore_subscriptions(
        &mut self,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let Some(session) = &mut self.session else { return Ok(()) };
        bus.sinks.delivery.change_mqtt(self.sender.id, |output| output.is_persistent = true);
        self.received = std::mem::take(&mut session.record.received);
        for origin in session.record.released.keys() {
            if let Origin::Retained(number, _) = origin {
                self.replays.next_number = self.replays.next_number.max(number + 1);
            }
        }
        std::mem::take(&mut session.record.replays)
            .into_iter()
            .for_each(|range| self.replays.add(range, true));
        let active: Vec<_> =
            session.record.subscriptions.iter().filter(|own| own.until.is_none()).cloned().collect();
        for own in active {
            match self.install(&own.filter, own.options, bus, turn) {
                Ok(()) => {
                    own.filter
                        .group
                        .iter()
                        .for_each(|group| self.join_group(&own.filter, group, own.options));
                }
                Err(DENIED) => self.session.iter_mut().for_each(|session| session.unsubscribe(&own.filter)),
                Err(violation) => return Err(violation),
            }
        }
        Ok(())
    }
}
