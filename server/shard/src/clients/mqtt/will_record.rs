//! The stored form of a will, and the parts of the writes that concern it.

use super::client::{MqttClient, Will};
use super::pipeline::{Batch, DELETION_SECONDS, EXPECTED_SEQUENCE};
use super::record;
use crate::auth::Permissions;
use crate::bus::Bus;
use crate::bus::mqtt::leases::Lease;
use ringbolt_protocol::mqtt::Qos;
use ringbolt_streams::mqtt_protocol::RECORDS;
use serde::{Deserialize, Serialize};

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct WillRecord<'a> {
    pub lease: Lease,
    /// The claim token of the connection.
    pub token: u64,
    pub client_id: &'a str,
    pub rights: Rights<'a>,
    pub delay_seconds: u32,
    pub qos: Qos,
    pub retain: bool,
    #[serde(with = "serde_bytes")]
    pub topic: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub properties: &'a [u8],
    #[serde(with = "serde_bytes")]
    pub payload: &'a [u8],
}

/// Where a will's permissions come from.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) enum Rights<'a> {
    Anonymous,
    /// The configured user of this name, as of the publication.
    User(&'a str),
    /// The user and the permissions of a grant. Its credentials are not stored.
    Granted(&'a str, Option<Permissions>),
}

impl WillRecord<'_> {
    pub fn decode(bytes: &[u8]) -> Option<WillRecord<'_>> {
        record::decode::<_, ()>(bytes).map(|(record, _)| record)
    }

    pub fn encoded(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        record::encode(self, &mut bytes);
        bytes
    }

    /// The will, due at once.
    pub fn will(&self) -> Will {
        Will {
            qos: self.qos,
            retain: self.retain,
            topic: self.topic.to_vec(),
            properties: self.properties.to_vec(),
            payload: self.payload.to_vec(),
            delay_seconds: 0,
            due: None,
        }
    }
}

impl MqttClient {
    pub(super) fn encode_will(&self, will: &Will, bus: &Bus) -> Vec<u8> {
        let principal = &self.sender.principal;
        let rights = match (principal.grant(), principal.user) {
            (Some(grant), _) => {
                Rights::Granted(&grant.user, principal.permissions().map(|own| (**own).clone()))
            }
            (None, Some(_)) => Rights::User(self.sender.user_name(bus).unwrap_or_default()),
            (None, None) => Rights::Anonymous,
        };
        let expiry_seconds_max = bus.limits().mqtt.session_expiry_seconds_max;
        let delay_seconds = match &self.login {
            Some(login) => will.delay_seconds.min(login.expiry_seconds).min(expiry_seconds_max),
            None => self.will_delay_seconds(),
        };
        let record = WillRecord {
            lease: bus.mqtt_stores().own_lease(self.sender.account),
            token: self.claim_token,
            client_id: &self.client_id,
            rights,
            delay_seconds,
            qos: will.qos,
            retain: will.retain,
            topic: &will.topic,
            properties: &will.properties,
            payload: &will.payload,
        };
        record.encoded()
    }
}

impl Batch {
    pub fn renew(&mut self, lease: Lease) {
        self.replace((RECORDS, &lease.key()), "", 0, b"1");
    }

    /// Deletes a record, on condition that it has this sequence.
    pub fn delete_record(&mut self, key: &str, sequence: u64) {
        self.replace((RECORDS, key), &format!("{EXPECTED_SEQUENCE}: {sequence}\r\n"), 0, b"");
    }

    /// Makes the write depend on the sequence of a subject that it has not written so far.
    pub fn require(&mut self, (prefix, name): (&str, &str), sequence: u64) {
        let subject = format!("{EXPECTED_SEQUENCE}-Subject: {prefix}{name}");
        self.add_headers(&format!("{EXPECTED_SEQUENCE}: {sequence}\r\n{subject}\r\n"));
    }

    /// A message has room for one condition, so each further one needs an empty message.
    pub fn add_headers(&mut self, lines: &str) {
        self.add((RECORDS, "c"), lines, DELETION_SECONDS, b"");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::{Responses, Rule, Rules};

    #[test]
    fn format_1_stays_readable() {
        let rules = |text| vec![Rule::parse(text).unwrap()];
        let permissions = Permissions {
            publish: Rules { allow: Some(rules("a")), deny: rules("b") },
            subscribe: Rules { allow: None, deny: rules("c q") },
            responses: Some(Responses { messages_max: Some(7), nanos_max: Some(8) }),
        };
        let granted = b"\x02\x01u\x01\x01\x01\x01a\0\x01\x01b\0\0\x01\x01c\x01\x01q\x01\x01\x07\x01\x08";
        let all: [(_, &[u8]); 3] = [
            (Rights::Anonymous, b"\0"),
            (Rights::User("u"), b"\x01\x01u"),
            (Rights::Granted("u", Some(permissions)), granted),
        ];
        for (rights, of_rights) in all {
            let record = WillRecord {
                lease: Lease { site: 2, run: 26 },
                token: 4,
                client_id: "d",
                rights,
                delay_seconds: 5,
                qos: Qos::ExactlyOnce,
                retain: true,
                topic: b"t",
                properties: b"\x01\x01",
                payload: b"off",
            };
            let bytes =
                [b"\x01\x02\x1a\x04\x01d", of_rights, b"\x05\x02\x01\x01t\x02\x01\x01\x03off"].concat();
            assert_eq!(record.encoded(), bytes);
            assert_eq!(record.lease.key(), "n.2.1a");
            assert_eq!(WillRecord::decode(&bytes), Some(record));
        }
        assert_eq!(&*record::will_key(""), "w.47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU");
    }
}
