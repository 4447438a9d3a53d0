//! Offers a message from the store to the client.

use super::client::MqttClient;
use super::record::{COPIED, StoredMessage};
use super::withdrawals::is_withdrawn;
use crate::base::ids::Nanos;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::mqtt::store_requests::StoredDelivery;
use crate::delivery::mqtt_output::Origin;
use crate::delivery::write_mqtt::{MqttMessage, Offered};
use crate::event::turn::Turn;
use crate::message::Payload;
use ringbolt_protocol::mqtt::message::DeliveryHeaders;
use ringbolt_protocol::mqtt::{Qos, SubscriptionOptions};
use smallvec::SmallVec;

/// The interval at which a full outbox is tried again.
const OUTBOX_RETRY_NANOS: u64 = 2_000_000;
/// The delay before a pull that was interrupted is repeated.
pub(super) const PULL_RETRY_NANOS: u64 = 100_000_000;
/// No pull is sent while an inbox holds more.
pub(super) const INBOX_BYTES_MAX: usize = 64 << 10;

impl MqttClient {
    /// Sends one copy for all matching subscriptions. The permissions of today apply, whoever subscribed.
    pub(super) fn offer<'s>(
        &self,
        (delivery, is_duplicate): &(StoredDelivery, bool),
        origin: Origin,
        (subscriptions, group): (impl Iterator<Item = &'s SubscriptionOptions>, Option<&str>),
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Offered {
        turn.charge(8);
        let Some((stored, author)) = StoredMessage::decode(&delivery.bytes) else { return Offered::Done };
        // Version 0.4.0 has stored task requests.
        if is_task_request(&delivery.subject)
            || author
                .is_some_and(|author| is_withdrawn(self.sender.account, &delivery.subject, author, bus, turn))
        {
            return Offered::Done;
        }
        let StoredMessage { publisher, reply, header_bytes, whole } = stored;
        // One member in all regions has got the live message.
        if publisher == COPIED && group.is_some() {
            return Offered::Done;
        }
        let (subject, header_bytes, is_retained) =
            (&*delivery.subject, header_bytes as usize, matches!(origin, Origin::Retained(..)));
        let (mut qos, mut keeps_flag, mut identifiers) = (None, false, SmallVec::<[u32; 4]>::new());
        for options in subscriptions
            .filter(|options| !options.no_local || is_retained || publisher != self.publisher_hash())
        {
            qos = qos.max(Some(options.qos));
            keeps_flag |= options.retain_as_published;
            identifiers.push(options.identifier);
        }
        let Some(qos) = qos.filter(|_| self.may_receive(subject, group, turn)) else { return Offered::Done };
        turn.charge(2 * steps_of_text(header_bytes));
        let headers = DeliveryHeaders::read(&whole[..header_bytes]);
        let qos = qos.min(headers.qos);
        let message = MqttMessage {
            subject,
            reply: reply.map(str::as_bytes),
            whole: Payload::Copied(whole),
            header_bytes,
            headers,
            qos,
            retain: is_retained || keeps_flag && headers.retain,
            is_duplicate: *is_duplicate && qos > Qos::AtMostOnce,
            identifiers: &identifiers,
        };
        let offered = bus.sinks.delivery.offer_stored(self.sender.id, &message, origin, turn);
        // A large message that has to wait must not spend the budget, which would wake the client again.
        if matches!(offered, Offered::InFlight | Offered::Done) {
            turn.charge(steps_of(delivery.bytes.len()));
        }
        offered
    }

    /// Whether an offered message has left its inbox. If not, the client continues when that may change.
    pub(super) fn is_taken(&mut self, offered: Offered, turn: &Turn<'_>) -> bool {
        if offered == Offered::AwaitsOutbox {
            self.retry_at = Some(Nanos(turn.now.0 + OUTBOX_RETRY_NANOS));
        }
        matches!(offered, Offered::InFlight | Offered::Done)
    }

    /// Whether the client has received this QoS 2 delivery on an earlier connection.
    pub(super) fn was_released(&self, origin: Origin) -> bool {
        self.session.as_ref().is_some_and(|session| session.record.released.contains_key(&origin))
    }
}
