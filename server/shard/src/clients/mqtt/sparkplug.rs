//! Retains and publishes the certificates of Sparkplug births. They bypass the client's pipeline, so that
//! an edge node that needs no store works without one.

use super::client::MqttClient;
use super::pipeline::Batch;
use super::publish::too_long;
use super::record::{self, StoredMessage};
use crate::base::ids::AccountId;
use crate::budget::steps::steps_of;
use crate::bus::Bus;
use crate::bus::mqtt::certificates::{Certificate, Certificates};
use crate::bus::mqtt::store_requests::StoreRequest;
use crate::event::turn::Turn;
use crate::message::{Payload, Publication};
use ringbolt_protocol::mqtt::decode::Publish;
use ringbolt_protocol::mqtt::message::write_block;
use ringbolt_protocol::mqtt::properties::Properties;
use ringbolt_protocol::mqtt::sparkplug::CERTIFICATES;
use ringbolt_protocol::mqtt::{Qos, Reason, Violation};
use ringbolt_streams::mqtt_protocol::RETAINED;
use std::collections::BTreeSet;

impl MqttClient {
    /// The permission for a birth covers its certificate.
    #[cold]
    pub(super) fn accept_birth(
        &mut self,
        subject: &str,
        birth: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        self.accept(subject, birth, bus, turn)?;
        if let Err(violation) = self.certify(format!("{CERTIFICATES}{subject}"), birth, bus, turn) {
            self.report(|| format!("a Sparkplug birth gets no certificate: {}", violation.text), bus, turn);
        }
        Ok(())
    }

    fn certify(
        &mut self,
        subject: String,
        birth: &Publish<'_>,
        bus: &mut Bus,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        too_long(subject.len(), bus)?;
        let account = self.sender.account;
        let retain = bus.mqtt_stores().may_retain(account)
            && bus.mqtt_stores().link(account).is_none_or(|link| link.may_send(&subject));
        let publish =
            Publish { qos: Qos::AtMostOnce, retain, id: 0, properties: Properties::default(), ..*birth };
        if !retain {
            return self.accept(&subject, &publish, bus, turn);
        }
        Violation::new(Reason::BUSY, "too many certificates wait for the store")
            .when(bus.mqtt.certificates.bytes() > bus.limits().memory_bytes_max / 16)?;
        let mut whole = Vec::new();
        write_block(&publish, 0, &mut whole);
        let header_bytes = whole.len() as u32;
        whole.extend_from_slice(birth.payload);
        turn.charge(8 + 2 * steps_of(whole.len()));
        Violation::new(Reason::TOO_LARGE, "it would exceed payload_bytes_max")
            .when(whole.len() > self.payload_bytes_max(bus))?;
        // An empty birth deletes the certificate.
        let mut body = Vec::new();
        if !birth.payload.is_empty() {
            let publisher = self.publisher_hash();
            record::encode(&StoredMessage { publisher, reply: None, header_bytes, whole: &whole }, &mut body);
            body.extend_from_slice(&self.sender.encode_author(&subject, bus, turn));
        }
        bus.mqtt.certificates.push(account, Certificate { subject, body });
        write_certificates(account, bus, turn);
        Ok(())
    }
}

/// Call this when a write has ended. The store logs a failure.
pub fn publish_certificates(account: AccountId, bus: &mut Bus, turn: &mut Turn<'_>) {
    for Certificate { subject, body } in bus.mqtt.certificates.finish_write(account) {
        if bus.accounts.has(account)
            && let Some((StoredMessage { header_bytes, whole, .. }, _)) = StoredMessage::decode(&body)
        {
            turn.charge(8 + steps_of(whole.len()));
            let publication =
                Publication { account, header_bytes, payload: Payload::Copied(whole), ..Publication::EMPTY };
            bus.publish_as_server(&subject, &publication, turn);
        }
    }
    write_certificates(account, bus, turn);
}

fn write_certificates(account: AccountId, bus: &mut Bus, turn: &mut Turn<'_>) {
    let Some(certificates) = bus.mqtt.certificates.start_write(account) else { return };
    let mut batch = Batch::default();
    // A batch can replace a subject only once.
    let mut subjects = BTreeSet::new();
    let newest: Vec<_> =
        certificates.iter().rev().filter(|certificate| subjects.insert(&certificate.subject)).collect();
    for certificate in newest.into_iter().rev() {
        batch.replace((RETAINED, &certificate.subject), "", 0, &certificate.body);
    }
    turn.charge(4 * certificates.len() + steps_of(batch.bytes.len()));
    bus.ask_mqtt_store(
        Certificates::CLIENT,
        account,
        StoreRequest::Write { batch: batch.bytes, record: None },
    );
}
