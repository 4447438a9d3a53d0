//! Encodes PUBLISH packets for an MQTT client, within its limit on unacknowledged deliveries.

use super::Delivery;
use super::mqtt_output::{
    Awaits, Flight, MqttOutput, MqttScratch, Origin, Waiting, copied_mark, marks_in, stored_mark,
};
use super::run::COMMON_BYTES_MIN;
use crate::base::ids::{ConnectionId, Nanos, PublisherId};
use crate::base::lanes::Lane;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::event::turn::Turn;
use crate::limits::SlowConsumerPolicy;
use crate::message::{HeaderOptions, Message, Payload};
use crate::metrics::Counter;
use crate::monitoring::incidents::SlowConsumerCause;
use crate::router::Target;
use bytes::Bytes;
use ringbolt_protocol::headers;
use ringbolt_protocol::mqtt::encode::PublishHead;
use ringbolt_protocol::mqtt::message::{DeliveryHeaders, seconds_left, write_properties};
use ringbolt_protocol::mqtt::properties::{self, Value};
use ringbolt_protocol::mqtt::topic::topic_of;
use ringbolt_protocol::mqtt::{Qos, Reason, Version, encode, sparkplug};

/// Stored messages are sent only while the outbox holds less.
const STORED_QUEUED_BYTES_MAX: usize = 1 << 20;
/// Publishers are not throttled for a client that has acknowledged nothing for this long.
const STALLED_AFTER_NANOS: u64 = 500_000_000;

/// A message in the form in which one client gets it.
#[derive(Clone, Copy, Debug)]
pub struct MqttMessage<'a> {
    pub subject: &'a str,
    pub reply: Option<&'a [u8]>,
    pub whole: Payload<'a>,
    pub header_bytes: usize,
    pub headers: DeliveryHeaders,
    pub qos: Qos,
    pub retain: bool,
    pub is_duplicate: bool,
    /// Subscription identifiers. A 0 stands for none.
    pub identifiers: &'a [u32],
}

/// The result of offering a stored message to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Offered {
    /// The client will acknowledge it.
    InFlight,
    /// It had QoS 0, or was dropped.
    Done,
    AwaitsAck,
    AwaitsOutbox,
}

impl MqttScratch {
    /// The error is the counter for a message that the client cannot get.
    #[inline]
    fn head(
        &mut self,
        output: &MqttOutput,
        message: &MqttMessage<'_>,
        id: u16,
        unix_millis: u64,
        is_time_unknown: bool,
    ) -> Result<PublishHead<'_>, Counter> {
        let MqttMessage { qos, retain, is_duplicate, whole, header_bytes, .. } = *message;
        // A delivery that has started must be completed (4.3.3-7).
        let is_kept = is_duplicate || is_time_unknown;
        let seconds =
            |at| seconds_left(at, unix_millis).or(is_kept.then_some(1)).ok_or(Counter::DropsExpired);
        let expiry = message.headers.expires_unix_millis.map(seconds).transpose()?;
        self.properties.clear();
        if output.version == Version::V5 {
            self.write_properties(message, expiry);
        }
        let has_topic = topic_of(message.subject.as_bytes(), &mut self.topic);
        let (topic, properties) = (&self.topic, &self.properties);
        let head = PublishHead { version: output.version, qos, retain, is_duplicate, id, topic, properties };
        let fits = head.packet_bytes(whole.bytes().len() - header_bytes) <= output.packet_bytes_max;
        if has_topic && fits { Ok(head) } else { Err(Counter::DropsMqttLimits) }
    }

    fn write_properties(&mut self, message: &MqttMessage<'_>, expiry: Option<u32>) {
        let out = &mut self.properties;
        if let Some(seconds) = expiry {
            properties::put(properties::MESSAGE_EXPIRY, Value::Long(seconds), out);
        }
        if message.reply.is_some_and(|reply| topic_of(reply, &mut self.topic))
            && let Ok(topic) = str::from_utf8(&self.topic)
        {
            properties::put(properties::RESPONSE_TOPIC, Value::Text(topic), out);
        }
        for &identifier in message.identifiers.iter().filter(|&&identifier| identifier > 0) {
            properties::put(properties::SUBSCRIPTION_IDENTIFIER, Value::Varint(identifier), out);
        }
        if message.headers.has_properties {
            write_properties(&message.whole.bytes()[..message.header_bytes], out);
        }
    }
}

impl Delivery {
    /// Delivers a live message to a subscription whose permissions allow it. Returns whether it was taken.
    #[inline(never)]
    pub(super) fn deliver_to_mqtt(
        &mut self,
        room: usize,
        target: Target,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (publication, subject) = (message.publication, message.permission_subject());
        let Some(own) = self.subscriptions.at(target.subscription).details.mqtt else { return false };
        let Some(receiver) = self.receivers.at(target.slot) else { return false };
        let Some(output) = receiver.mqtt.as_deref() else { return false };
        if own.options.no_local
            && publication.publisher == (PublisherId { shard: self.own, connection: receiver.id })
        {
            return false;
        }
        let (mut whole, mut header_bytes) = (publication.payload, publication.header_bytes as usize);
        let said = (publication.header_options.flags, publication.header_options.correlation_id);
        let mut with_flags = Vec::new();
        if output.version == Version::V5
            && said != (publication.flags.without_layout_bits(), publication.correlation_id)
        {
            let (block, body) = publication.parts();
            headers::write(publication.flags, publication.correlation_id, block, &mut with_flags);
            header_bytes = with_flags.len();
            with_flags.extend_from_slice(body);
            whole = Payload::Copied(&with_flags);
        }
        let mut headers = DeliveryHeaders::default();
        if header_bytes > 0 {
            turn.charge(2 * steps_of_text(header_bytes));
            headers = DeliveryHeaders::read(&whole.bytes()[..header_bytes]);
        }
        let is_copied = || {
            let mark = copied_mark(output.store_id, subject);
            self.subscriptions.at(target.subscription).details.group.is_none()
                && marks_in(&whole.bytes()[..header_bytes]).any(|other| other == mark)
        };
        if own.is_stored
            && headers.stored.is_some_and(|last| last == stored_mark(output.store_id, subject) || is_copied())
        {
            return true;
        }
        // No resumed session could complete the QoS 2 exchange of a message that was not stored.
        let qos = headers.qos.min(own.options.qos).min(if own.is_stored {
            Qos::AtLeastOnce
        } else {
            Qos::ExactlyOnce
        });
        let retain =
            headers.retain && (own.options.retain_as_published || sparkplug::birth_of(subject).is_some());
        let identifiers = &[own.options.identifier];
        let reply = publication.reply;
        let outgoing = MqttMessage {
            subject,
            reply,
            whole,
            header_bytes,
            headers,
            qos,
            retain,
            is_duplicate: false,
            identifiers,
        };
        let is_direct = output.takes_at_once(qos);
        let queued = receiver.outbox.queued_bytes() + output.bytes() + whole.bytes().len();
        if queued > room {
            let is_admitted = match (is_direct, qos) {
                (true, Qos::AtMostOnce) => self.admit_over_limit(target.slot, None, message, turn),
                _ => self.admit_undroppable((target.slot, queued), qos, message, turn),
            };
            if !is_admitted {
                return false;
            }
        }
        if is_direct {
            self.put_publish(target.slot, &outgoing, Origin::Live, turn);
        } else {
            self.keep_waiting(target.slot, &outgoing, publication.header_options.deadline, turn);
        }
        self.subscriptions.at_mut(target.subscription).left -= 1;
        true
    }

    /// Decides on a message that no policy could drop later. Returns whether to queue it.
    #[cold]
    fn admit_undroppable(
        &mut self,
        (slot, queued): (u32, usize),
        qos: Qos,
        message: &Message<'_>,
        turn: &mut Turn<'_>,
    ) -> bool {
        let (fair_bytes, bytes_max) = (self.fair_bytes(), self.limits.outbox_bytes_max);
        let Some(receiver) = self.receivers.at(slot) else { return false };
        let (id, bytes) = (receiver.id, message.publication.payload.bytes().len());
        let acknowledges = |output: &MqttOutput| {
            output.takes_at_once(qos) || turn.now.since(output.acked_at) < STALLED_AFTER_NANOS
        };
        let acknowledges = receiver.mqtt.as_deref().is_some_and(acknowledges);
        let keeps_up = acknowledges && receiver.outbox.keeps_up(turn.now);
        let cause = if queued > fair_bytes && self.pressure.sheds_of(Lane::Normal, keeps_up) {
            SlowConsumerCause::Memory
        } else if queued > bytes_max && queued > bytes {
            SlowConsumerCause::Pending { bytes_max }
        } else {
            if acknowledges {
                self.throttle_if_filling(
                    (slot, queued),
                    Some(SlowConsumerPolicy::Hold),
                    message,
                    bytes,
                    turn,
                );
            }
            return true;
        };
        let policy = self.limits.slow_consumer_for(message.subject);
        if qos == Qos::AtMostOnce
            && matches!(policy, SlowConsumerPolicy::DropOldest | SlowConsumerPolicy::DropNewest)
        {
            turn.count_drops(Counter::DropsSlowConsumerNewest, 1, message);
        } else {
            self.disconnect(id, cause, turn);
        }
        false
    }

    fn keep_waiting(
        &mut self,
        slot: u32,
        message: &MqttMessage<'_>,
        deadline: Option<Nanos>,
        turn: &mut Turn<'_>,
    ) {
        let Some(id) = self.receivers.id_at(slot) else { return };
        turn.charge(8 + steps_of(message.whole.bytes().len()));
        let waiting = Waiting {
            subject: message.subject.into(),
            reply: message.reply.map(Into::into),
            whole: match message.whole {
                Payload::Shared(bytes) => bytes.clone(),
                Payload::Copied(bytes) => Bytes::copy_from_slice(bytes),
            },
            header_bytes: message.header_bytes,
            qos: message.qos,
            retain: message.retain,
            identifier: message.identifiers[0],
            deadline,
        };
        self.change_mqtt(id, |output| output.push(waiting));
    }

    /// Changes the MQTT output of an open connection, and accounts for its memory.
    #[inline]
    pub fn change_mqtt<R>(
        &mut self,
        id: ConnectionId,
        change: impl FnOnce(&mut MqttOutput) -> R,
    ) -> Option<R> {
        let output = self.receivers.get_mut(id).filter(|receiver| receiver.open)?.mqtt.as_deref_mut()?;
        self.outbox_bytes -= output.bytes();
        let result = change(output);
        self.outbox_bytes += output.bytes();
        Some(result)
    }

    /// Sends the live messages that no longer need to wait, within the budget. Returns whether more remain.
    pub fn send_waiting(&mut self, id: ConnectionId, turn: &mut Turn<'_>) -> bool {
        while turn.has_budget()
            && let Some(waiting) = self.change_mqtt(id, MqttOutput::pop_sendable).flatten()
        {
            let Waiting { ref subject, ref reply, ref whole, header_bytes, qos, retain, identifier, .. } =
                waiting;
            turn.charge(steps_of(whole.len()) + 2 * steps_of_text(header_bytes));
            if waiting.deadline.is_some_and(|deadline| deadline <= turn.now) {
                turn.counters.add(Counter::DropsExpired, 1);
                continue;
            }
            let message = MqttMessage {
                subject,
                reply: reply.as_deref(),
                whole: Payload::Shared(whole),
                header_bytes,
                headers: DeliveryHeaders::read(&whole[..header_bytes]),
                qos,
                retain,
                is_duplicate: false,
                identifiers: &[identifier],
            };
            self.put_publish(id.slot, &message, Origin::Live, turn);
        }
        self.change_mqtt(id, |output| output.has_sendable()) == Some(true)
    }

    /// When to call [`Delivery::resend_due`].
    pub fn next_resend(&self, id: ConnectionId) -> Option<Nanos> {
        let output = self.receivers.get(id).filter(|receiver| receiver.open)?.mqtt.as_ref()?;
        Some(output.resends.as_ref()?.check_at())
    }

    /// Repeats the packets whose `mqtt_ack_wait` has passed, within the budget.
    pub fn resend_due(&mut self, id: ConnectionId, turn: &mut Turn<'_>) {
        while turn.has_budget() && self.next_resend(id).is_some_and(|due| due <= turn.now) {
            let queued_bytes = self.receivers.get(id).map_or(0, |receiver| receiver.outbox.queued_bytes());
            let packet =
                self.change_mqtt(id, |output| output.resends.as_mut()?.take_due(queued_bytes, turn.now));
            if let Some(packet) = packet.flatten() {
                turn.charge(4 + 2 * steps_of(packet.len()));
                self.send_reply(id, &packet, turn);
            }
        }
    }

    /// Sends a message from the store, unless the client has enough to do.
    pub fn offer_stored(
        &mut self,
        id: ConnectionId,
        message: &MqttMessage<'_>,
        origin: Origin,
        turn: &mut Turn<'_>,
    ) -> Offered {
        if self.is_past_deadline(message, turn.now) {
            turn.counters.add(Counter::DropsExpired, 1);
            return Offered::Done;
        }
        let bytes_max = if self.pressure.is_throttling() {
            0
        } else {
            STORED_QUEUED_BYTES_MAX.min(self.limits.outbox_bytes_max / 4)
        };
        match self.receivers.get(id) {
            Some(receiver) if receiver.open && receiver.outbox.queued_bytes() <= bytes_max => {
                self.put_publish(id.slot, message, origin, turn)
            }
            _ => Offered::AwaitsOutbox,
        }
    }

    /// As with an expiry, a delivery that has started is completed.
    fn is_past_deadline(&self, message: &MqttMessage<'_>, now: Nanos) -> bool {
        let block = &message.whole.bytes()[..message.header_bytes];
        message.headers.has_properties
            && !message.is_duplicate
            && !self.clock.is_unknown
            && HeaderOptions::read(block, self.unix_epoch_nanos).is_expired(now)
    }

    /// What a slow consumer gets in place of its queued output: the rest of the current packet, and a
    /// DISCONNECT. It is empty unless a version 5 client has got its CONNACK and can be expected to read.
    pub(super) fn mqtt_farewell(&self, id: ConnectionId, cause: SlowConsumerCause) -> Vec<Bytes> {
        let Some(receiver) = self.receivers.get(id) else { return Vec::new() };
        let outbox = &receiver.outbox;
        let is_version_5 = receiver.mqtt.as_ref().is_some_and(|output| output.version == Version::V5);
        let may_linger = matches!(cause, SlowConsumerCause::Pending { .. }) || outbox.is_between_sends();
        if !is_version_5 || !outbox.has_started() || !may_linger {
            return Vec::new();
        }
        let mut packet = Vec::new();
        encode::disconnect(Reason::QUOTA_EXCEEDED, &[], &mut packet);
        outbox.rest_of_frame().chain([packet.into()]).collect()
    }

    #[inline]
    fn put_publish(
        &mut self,
        slot: u32,
        message: &MqttMessage<'_>,
        origin: Origin,
        turn: &mut Turn<'_>,
    ) -> Offered {
        let stamped = sparkplug::is_death(message.subject).then(|| self.stamp_death(message, turn)).flatten();
        let stamped =
            stamped.as_deref().map(|whole| MqttMessage { whole: Payload::Copied(whole), ..*message });
        self.put_packet(slot, stamped.as_ref().unwrap_or(message), origin, turn)
    }

    /// A Sparkplug death gets the time of its delivery, because a will has that of its login. An empty one
    /// stays empty, because it may delete a retained message.
    #[cold]
    fn stamp_death(&self, message: &MqttMessage<'_>, turn: &mut Turn<'_>) -> Option<Vec<u8>> {
        let (block, payload) = message.whole.bytes().split_at(message.header_bytes);
        turn.charge(steps_of_text(payload.len()));
        let unix_millis = (self.unix_epoch_nanos + turn.now.0) / 1_000_000;
        let stamped = sparkplug::with_timestamp(payload, unix_millis).filter(|_| !payload.is_empty())?;
        Some([block, &stamped].concat())
    }

    #[inline]
    fn put_packet(
        &mut self,
        slot: u32,
        message: &MqttMessage<'_>,
        origin: Origin,
        turn: &mut Turn<'_>,
    ) -> Offered {
        let Some(receiver) = self.receivers.at(slot) else { return Offered::Done };
        let Some(output) = receiver.mqtt.as_deref_mut() else { return Offered::Done };
        let Some(id) = output.next_id(message.qos, origin) else { return Offered::AwaitsAck };
        let unix_millis = (self.unix_epoch_nanos + turn.now.0) / 1_000_000;
        let head = match self.mqtt_scratch.head(output, message, id, unix_millis, self.clock.is_unknown) {
            Ok(head) => head,
            Err(counter) => {
                turn.counters.add(counter, 1);
                return Offered::Done;
            }
        };
        let (outbox, pool, body) =
            (&mut receiver.outbox, &mut self.pool, &message.whole.bytes()[message.header_bytes..]);
        let written = head.packet_bytes(body.len());
        match message.whole {
            // Only a delivery that may be dropped can span segments.
            Payload::Shared(whole) if id == 0 && body.len() >= COMMON_BYTES_MIN.max(whole.len() / 2) => {
                head.put(body.len(), outbox.tail(written - body.len(), pool.segment_bytes, pool));
                outbox.share(Lane::Normal, whole.slice(message.header_bytes..), pool);
            }
            _ => {
                turn.charge(steps_of(body.len()));
                let tail = outbox.tail(written, pool.segment_bytes, pool);
                tail.reserve(written);
                head.put(body.len(), tail);
                tail.extend_from_slice(body);
            }
        }
        if outbox.wrote(written) {
            turn.effects.send.push(receiver.id);
        }
        let before = output.bytes();
        if id > 0 {
            if output.in_flight.is_empty() {
                output.acked_at = turn.now;
            }
            let awaits = if message.qos == Qos::AtLeastOnce { Awaits::PubAck } else { Awaits::PubRec };
            output.in_flight.insert(id, Flight { origin, awaits });
            if let Some(resends) = &mut output.resends {
                resends.keep_publish(head, body, turn);
            }
        }
        self.outbox_bytes += written + output.bytes() - before;
        if let Some((replies, reply)) =
            receiver.checks.as_mut().and_then(|own| own.replies.as_mut()).zip(message.reply)
        {
            replies.expect(turn.now, reply);
        }
        receiver.messages_out += 1;
        receiver.bytes_out += body.len() as u64;
        turn.counters.add(Counter::MessagesOut, 1);
        turn.counters.add(Counter::MessageBytesOut, body.len() as u64);
        if self.latency.is_due(Lane::Normal, 1) {
            self.latency.follow(receiver.id, &mut receiver.outbox, Lane::Normal, turn.received);
        }
        if id > 0 { Offered::InFlight } else { Offered::Done }
    }
}
