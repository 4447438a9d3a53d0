//! The formats in which sessions and messages are stored. postcard writes fields by position, so a change
//! needs a new format number. Optional values may follow the first, and earlier versions ignore them.

use super::id_set::IdSet;
use crate::bus::mqtt::store_requests::{GROUP_KEY, StoreKey};
use crate::delivery::mqtt_output::Origin;
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringbolt_protocol::headers;
use ringbolt_protocol::mqtt::SubscriptionOptions;
use ringbolt_protocol::mqtt::message::{DeliveryHeaders, EXPIRES};
use ringbolt_protocol::mqtt::topic::Filter;
use ringbolt_streams::mqtt_protocol::RECORDS;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const FORMAT: u8 = 1;

/// Stands for the sequence of the record that contains it, which is known only after the write.
pub const OWN_SEQUENCE: u64 = u64::MAX;

pub const WILL_KEYS: &str = "w.";

pub fn will_key(client_id: &str) -> StoreKey {
    key(WILL_KEYS, client_id)
}

/// The publisher of a message that a server with another store, or with none, has copied here.
pub const COPIED: u64 = u64::MAX;

pub fn session_key(client_id: &str) -> StoreKey {
    key('s', client_id)
}

pub fn group_key(group: &str) -> StoreKey {
    key(GROUP_KEY, group)
}

fn key(kind: impl std::fmt::Display, name: &str) -> StoreKey {
    format!("{kind}{}", BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(name))).into()
}

pub fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(&(FORMAT, value), out).expect("a vector takes everything");
}

/// Appends an optional value to an encoded one.
pub fn append(value: &impl Serialize, out: &mut Vec<u8>) {
    postcard::to_io(value, out).expect("a vector takes everything");
}

/// Returns a value, and the optional one that follows it.
pub fn decode<'a, T: Deserialize<'a>, U: Deserialize<'a>>(bytes: &'a [u8]) -> Option<(T, Option<U>)> {
    let (value, rest) = postcard::take_from_bytes(bytes.strip_prefix(&[FORMAT])?).ok()?;
    Some((value, postcard::from_bytes(rest).ok()))
}

/// A queued or retained message. Its headers are in its body, so that the stream acts on none of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredMessage<'a> {
    /// A hash of the publisher's client id.
    pub publisher: u64,
    pub reply: Option<&'a str>,
    pub header_bytes: u32,
    #[serde(with = "serde_bytes")]
    pub whole: &'a [u8],
}

/// The configured user that published a retained message. It follows the message.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Author<'a> {
    pub user: &'a str,
    /// Only a response permission allowed the message.
    pub is_response: bool,
}

/// The author of a retained message that has come from another server, which alone can judge it. It follows
/// the message, and the [`Author`] if this server has such a user too.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RemoteAuthor<'a> {
    /// Stands for the leaf node or the cluster of the user.
    pub origin: u64,
    pub author: Author<'a>,
    /// The subject that the user published to, if a hub has mapped it.
    pub unmapped: Option<&'a str>,
}

impl RemoteAuthor<'_> {
    /// No [`Author`] starts with these bytes.
    const MARK: [u8; 2] = [0, 2];

    pub fn append(&self, out: &mut Vec<u8>) {
        append(&(RemoteAuthor::MARK, self), out);
    }

    pub fn decode(bytes: &[u8]) -> Option<RemoteAuthor<'_>> {
        postcard::from_bytes(bytes.strip_prefix(&RemoteAuthor::MARK)?).ok()
    }

    pub fn of_message(body: &[u8]) -> Option<RemoteAuthor<'_>> {
        let authors = StoredMessage::authors(body);
        RemoteAuthor::decode(
            postcard::take_from_bytes::<Author<'_>>(authors).map_or(authors, |(_, rest)| rest),
        )
    }
}

impl StoredMessage<'_> {
    /// The bytes that follow an encoded message.
    pub fn authors(body: &[u8]) -> &[u8] {
        postcard::take_from_bytes::<(u8, StoredMessage<'_>)>(body).map_or(&[], |(_, rest)| rest)
    }

    /// Returns `None` for the empty body that deletes a retained message.
    pub fn decode(bytes: &[u8]) -> Option<(StoredMessage<'_>, Option<Author<'_>>)> {
        let (message, author): (StoredMessage<'_>, _) = decode(bytes)?;
        (message.header_bytes as usize <= message.whole.len()).then_some((message, author))
    }
}

/// The body of a stored session or message, with its expiry later by the `millis` that the clock has jumped
/// since. `None` if it has no expiry.
#[cold]
pub fn after_jump(subject: &str, body: &[u8], millis: u64) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(body.len());
    if let Some(key) = subject.strip_prefix(RECORDS) {
        let mut record = Record::decode(body).filter(|record| *session_key(&record.client_id) == *key)?;
        let closed = record.closed.as_mut()?;
        closed.unix_millis = closed.unix_millis.saturating_add(millis);
        record.encode(&mut out);
    } else {
        let (message, _) = StoredMessage::decode(body)?;
        let (block, payload) = message.whole.split_at(message.header_bytes as usize);
        let expires = DeliveryHeaders::read(block).expires_unix_millis?.saturating_add(millis);
        let mut whole = Vec::with_capacity(message.whole.len());
        headers::with(block, &[(EXPIRES, expires.to_string().as_bytes())], &mut whole);
        let header_bytes = whole.len() as u32;
        whole.extend_from_slice(payload);
        encode(&StoredMessage { header_bytes, whole: &whole, ..message }, &mut out);
        out.extend_from_slice(StoredMessage::authors(body));
    }
    Some(out)
}

/// All state of a session except its queued messages.
#[derive(Clone, PartialEq, Eq, Default, Debug, Serialize, Deserialize)]
pub struct Record {
    pub client_id: String,
    /// The claim token of the writing connection, and a count of its writes. No two records are equal.
    pub writer: (u64, u64),
    pub expiry_seconds: u32,
    /// `None` while a client is connected, and after its node has failed.
    pub closed: Option<Closed>,
    pub subscriptions: Vec<StoredSubscription>,
    /// The client needs no queued message up to this sequence.
    pub floor: u64,
    /// The QoS 2 deliveries that the client has received, with the packet id that awaits its PUBCOMP, or 0.
    pub released: BTreeMap<Origin, u16>,
    /// The unfinished replays of retained messages.
    pub replays: Vec<ReplayRange>,
    /// The packet ids of the client's QoS 2 messages that await their PUBREL.
    pub received: IdSet,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Closed {
    pub unix_millis: u64,
    /// The highest sequence of a queued message that was sent.
    pub sent_through: u64,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StoredSubscription {
    pub filter: Filter,
    pub options: SubscriptionOptions,
    /// The sequences to which it applies. One that was removed or replaced lasts until those are delivered.
    pub from: u64,
    pub until: Option<u64>,
    /// `None` for a client without a user. The subscribers follow the record, as a list.
    #[serde(skip)]
    pub subscriber: Option<Subscriber>,
}

/// The user that made a subscription, as hashes of its name and of its rules for subscribing.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Subscriber {
    pub name: u32,
    pub rules: u32,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ReplayRange {
    pub number: u32,
    /// The pattern of the subscription, and whether the replay is for its parent level instead.
    pub pattern: String,
    pub is_parent: bool,
    pub options: SubscriptionOptions,
    /// The sequences that the client has not acknowledged.
    pub from: u64,
    pub until: u64,
}

impl Record {
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode(self, out);
        let subscribers = || self.subscriptions.iter().map(|subscription| subscription.subscriber);
        if subscribers().any(|subscriber| subscriber.is_some()) {
            append(&subscribers().collect::<Vec<_>>(), out);
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Record> {
        let (mut record, subscribers): (Record, Option<Vec<_>>) = decode(bytes)?;
        for (subscription, subscriber) in record.subscriptions.iter_mut().zip(subscribers.unwrap_or_default())
        {
            subscription.subscriber = subscriber;
        }
        Some(record)
    }

    pub fn has_expired(&self, unix_millis: u64) -> bool {
        let millis = 1000 * u64::from(self.expiry_seconds);
        millis == 0 || self.closed.is_some_and(|closed| closed.unix_millis + millis <= unix_millis)
    }

    /// Replaces [`OWN_SEQUENCE`].
    pub fn resolve(&mut self, sequence: u64) {
        let of_subscriptions =
            self.subscriptions.iter_mut().flat_map(|own| [Some(&mut own.from), own.until.as_mut()]);
        let bounds =
            of_subscriptions.flatten().chain(self.replays.iter_mut().map(|replay| &mut replay.until));
        bounds.filter(|bound| **bound == OWN_SEQUENCE).for_each(|bound| *bound = sequence);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringbolt_protocol::mqtt::Qos;

    #[test]
    fn format_1_stays_readable() {
        let options = SubscriptionOptions {
            qos: Qos::ExactlyOnce,
            no_local: true,
            retain_as_published: false,
            identifier: 9,
        };
        let mut received = IdSet::default();
        received.insert(17);
        let mut record = Record {
            client_id: "c".into(),
            writer: (1, 2),
            expiry_seconds: 3,
            closed: Some(Closed { unix_millis: 4, sent_through: 5 }),
            subscriptions: vec![StoredSubscription {
                filter: Filter::parse("$share/g/#").unwrap(),
                options,
                from: 6,
                until: Some(7),
                subscriber: None,
            }],
            floor: 8,
            released: [(Origin::Queued(10), 11), (Origin::Retained(12, 13), 0)].into(),
            replays: vec![ReplayRange {
                number: 12,
                pattern: "a.>".into(),
                is_parent: true,
                options,
                from: 13,
                until: 14,
            }],
            received,
        };
        let bytes = b"\x01\x01c\x01\x02\x03\x01\x04\x05\x01\x01>\x01\x03g.#\x02\x01\0\x09\x06\x01\x07\x08\
            \x02\x01\x0a\x0b\x02\x0c\x0d\0\x01\x0c\x03a.>\x01\x02\x01\0\x09\x0d\x0e\x02\x01\x02";
        assert_eq!(Record::decode(bytes), Some(record.clone()));
        record.subscriptions[0].subscriber = Some(Subscriber { name: 15, rules: 16 });
        let mut with_subscribers = Vec::new();
        record.encode(&mut with_subscribers);
        assert_eq!(with_subscribers, [&bytes[..], b"\x01\x01\x0f\x10"].concat());
        assert_eq!(Record::decode(&with_subscribers), Some(record));
        let message = StoredMessage { publisher: 1, reply: Some("r"), header_bytes: 0, whole: b"body" };
        assert_eq!(StoredMessage::decode(b"\x01\x01\x01\x01r\0\x04body"), Some((message, None)));
        let author = Some(Author { user: "u", is_response: false });
        assert_eq!(StoredMessage::decode(b"\x01\x01\x01\x01r\0\x04body\x01u\0"), Some((message, author)));
        assert_eq!(&*session_key(""), "s47DEQpj8HBSa-_TImW-5JCeuQeRkm5NMpJWZG3hSuFU");
    }
}
