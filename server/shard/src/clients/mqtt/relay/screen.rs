//! Holds another server's use of a store to the permissions of its link.
//!
//! A leaf node whose user has permissions gets a *scope*: each of its keys has a hash of the user after its
//! first letter. So it cannot name the sessions, queues and wills of anyone else.

use super::authors::{OWN, list_pattern, listed_origin, origin_behind};
use super::entries::{self, Entry, MESSAGE_ID, POSITIONS};
use crate::base::ids::AccountId;
use crate::base::reserved;
use crate::base::task_requests::is_task_request;
use crate::budget::steps::{steps_of, steps_of_text};
use crate::bus::Bus;
use crate::bus::mappings::Mapped;
use crate::bus::mqtt::leases::Lease;
use crate::bus::mqtt::store_requests::{
    GROUP_KEY, PullEvent, StoreAnswer, StoreKey, StoreRequest, StoredDelivery,
};
use crate::clients::link::ADDED_HEADER_BYTES;
use crate::clients::mqtt::pipeline::{DELETION_SECONDS, EXPECTED_SEQUENCE};
use crate::clients::mqtt::record::{self, RemoteAuthor, StoredMessage, session_key};
use crate::clients::mqtt::will_record::WillRecord;
use crate::clients::mqtt::withdrawals::is_withdrawn;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use crate::metrics::Counter;
use crate::monitoring::incidents::{Severity, quoted};
use ringbolt_protocol::headers;
use ringbolt_protocol::subject::{Pattern, is_literal};
use ringbolt_streams::mqtt_protocol::{GROWS, RECORDS, RETAINED};
use std::collections::BTreeMap;

/// The user of a leaf node needs the permission to publish here to keep sessions on the hub.
const SESSIONS: &str = "$MQTT.sessions";
/// The length of the key of a session or a shared subscription, and of a scope.
const KEY_BYTES: usize = 44;
const KEY_BYTES_MAX: usize = 255;
/// The size of a record, excluding the payload of a will.
const RECORD_BYTES_MAX: usize = 4 << 20;
/// Keeps a peer from passing the payload limit with the name of a user.
const AUTHOR_BYTES_MAX: usize = 8 << 10;
const PULL_MESSAGES_MAX: usize = 256;

const MALFORMED: &str = "it is malformed";

type Screened<T = ()> = Result<T, &'static str>;

fn require(is_valid: bool) -> Screened {
    if is_valid { Ok(()) } else { Err(MALFORMED) }
}

fn is_pattern(text: &str) -> bool {
    Pattern::relaxed(text.as_bytes()).is_ok() && !text.bytes().any(|byte| byte <= b' ')
}

/// Whether a record is a lease of the hub's servers, or a will that they would publish with the rights that
/// it states.
fn speaks_for_hub(entry: &Entry) -> bool {
    let will = WillRecord::decode(&entry.body).filter(|_| entry.name.starts_with("w."));
    will.map(|will| will.lease).or_else(|| Lease::from_key(&entry.name)).is_some_and(|lease| lease.site == 0)
}

pub(super) fn reads_messages(request: &StoreRequest) -> bool {
    matches!(request, StoreRequest::Pull(_) | StoreRequest::ReadRetained { .. })
        && listed_origin(request).is_none()
}

pub(super) fn deliveries(answer: &mut StoreAnswer) -> &mut [StoredDelivery] {
    match answer {
        StoreAnswer::Retained(page) => page.messages.make_contiguous(),
        StoreAnswer::Pulled(_, _, PullEvent::Message { delivery, .. }) => std::slice::from_mut(delivery),
        _ => &mut [],
    }
}

pub(super) struct Screen<'a> {
    link: &'a Link,
    account: AccountId,
    scope: StoreKey,
    /// The cluster that has made the request, which may lie beyond the link.
    cluster: &'a str,
    /// Replaces the mappings of these subjects.
    pub places: BTreeMap<String, String>,
}

impl<'a> Screen<'a> {
    pub fn new(link: &'a Link, account: AccountId, cluster: &'a str) -> Screen<'a> {
        let scope = if link.leaf.is_restricted { session_key(&link.leaf.user) } else { StoreKey::default() };
        Screen { link, account, scope, cluster, places: BTreeMap::new() }
    }

    /// Checks a request and moves it into the scope. Messages that the link may not publish are left out.
    pub fn request(&self, request: &mut StoreRequest, bus: &mut Bus, turn: &mut Turn<'_>) -> Screened {
        turn.charge(8 + self.link.incoming.steps());
        let listed = listed_origin(request);
        match request {
            StoreRequest::Write { batch, record } => {
                if let Some((key, _)) = record {
                    *key = self.record_key(key)?.into();
                }
                let mut entries = entries::unpack(batch, turn).ok_or(MALFORMED)?;
                entries.iter_mut().try_for_each(|entry| self.entry(entry, bus, turn))?;
                *batch = entries::pack(entries, turn);
            }
            StoreRequest::ReadRecord(key) => *key = self.record_key(key)?.into(),
            StoreRequest::ReadRecords { pattern, .. } => *pattern = self.scoped(pattern)?,
            StoreRequest::ReadRetained { pattern, .. } => {
                require(pattern.len() <= u16::MAX.into() && is_pattern(pattern))?;
                if let Some(stated) = listed {
                    *pattern = list_pattern(origin_behind(self.link, self.cluster, stated));
                }
            }
            StoreRequest::Define { key, .. } | StoreRequest::Settle(key, ..) => {
                *key = self.consumer_key(key)?;
            }
            StoreRequest::Pull(pull) => {
                require((1..=PULL_MESSAGES_MAX).contains(&pull.messages))?;
                pull.key = self.consumer_key(&pull.key)?;
            }
        }
        Ok(())
    }

    /// Takes an answer out of the scope. A message that the link may not receive keeps only its sequence.
    pub fn answer(&self, answer: &mut StoreAnswer, has_messages: bool, bus: &mut Bus, turn: &mut Turn<'_>) {
        if let StoreAnswer::Missing(key) | StoreAnswer::Pulled(key, ..) = answer {
            *key = self.unscoped(key).into();
        }
        for delivery in deliveries(answer) {
            turn.charge(steps_of(delivery.bytes.len()) + 2 * self.link.outgoing.steps());
            if !has_messages {
                delivery.subject = self.unscoped(&delivery.subject).into();
            } else if let Some(bytes) = self.visible_part(delivery, bus, turn) {
                delivery.bytes = bytes;
            } else {
                delivery.subject = Box::default();
                delivery.bytes = Vec::new();
            }
        }
    }

    /// The peer may have other users, so this server judges the author of a retained message.
    fn visible_part(&self, delivery: &StoredDelivery, bus: &mut Bus, turn: &mut Turn<'_>) -> Option<Vec<u8>> {
        let subject = &*delivery.subject;
        let (message, author) = StoredMessage::decode(&delivery.bytes)?;
        let is_visible = self.link.may_send(subject)
            && !is_task_request(subject)
            && self.link.outgoing.allows_strictly(subject, None)
            && !author.is_some_and(|author| is_withdrawn(self.account, subject, author, bus, turn));
        is_visible.then(|| {
            let mut bytes = Vec::new();
            record::encode(&message, &mut bytes);
            bytes
        })
    }

    fn scoped(&self, pattern: &str) -> Screened<String> {
        if !self.link.is_leaf() || !self.link.incoming.allows_strictly(SESSIONS, None) {
            return Err(
                "to keep sessions here, the leaf node's user must be allowed to publish to $MQTT.sessions",
            );
        }
        require(pattern.starts_with(|letter: char| letter.is_ascii_lowercase()))?;
        require(pattern.len() <= KEY_BYTES_MAX && is_pattern(pattern))?;
        Ok([&pattern[..1], &self.scope, &pattern[1..]].concat())
    }

    fn unscoped(&self, key: &str) -> String {
        key.replacen(&*self.scope, "", 1)
    }

    fn record_key(&self, key: &str) -> Screened<String> {
        if let Some(store) = key.strip_prefix(POSITIONS) {
            let is_name =
                (1..=16).contains(&store.len()) && store.bytes().all(|byte| byte.is_ascii_hexdigit());
            return require(is_name && !self.link.is_leaf()).map(|()| key.to_owned());
        }
        let scoped = self.scoped(key)?;
        require(is_literal(key)).map(|()| scoped)
    }

    fn consumer_key(&self, key: &str) -> Screened<StoreKey> {
        require(key.len() >= KEY_BYTES && key.starts_with(['s', GROUP_KEY]))?;
        require(key.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte)))?;
        self.scoped(key).map(Into::into)
    }

    fn entry(&self, entry: &mut Entry, bus: &mut Bus, turn: &mut Turn<'_>) -> Screened {
        turn.charge(steps_of_text(entry.name.len()) + 2 * self.link.incoming.steps());
        for (name, value) in &mut entry.conditions {
            require(value.len() <= bus.limits().control_line_bytes_max + KEY_BYTES_MAX && is_pattern(value))?;
            match &**name {
                MESSAGE_ID => *value += &self.scope,
                EXPECTED_SEQUENCE | GROWS => {}
                _ => {
                    require(name.strip_prefix(EXPECTED_SEQUENCE) == Some("-Subject"))?;
                    match value.strip_prefix(RECORDS) {
                        Some(key) => *value = format!("{RECORDS}{}", self.record_key(key)?),
                        None => require(
                            value.strip_prefix(RETAINED).is_some_and(|own| self.link.may_receive(own)),
                        )?,
                    }
                }
            }
        }
        if entry.is_discarded() {
            entry.discard();
        } else if !entry.is_message() {
            require(!speaks_for_hub(entry))?;
            require(entry.body.len() <= RECORD_BYTES_MAX + bus.limits().payload_bytes_max)?;
            // A full store takes such entries, so they must not accumulate.
            if entry.body.is_empty() {
                entry.seconds = DELETION_SECONDS;
            } else {
                entry.replaces = true;
            }
            entry.name = self.record_key(&entry.name)?;
        } else if !self.link.may_receive(&entry.name)
            || self.link.is_leaf() && self.admit_from_leaf(entry, bus, turn).is_none()
        {
            turn.counters.add(Counter::DropsLink, 1);
            let line =
                || format!("Publish Violation - Stored MQTT message {}", quoted(entry.name.as_bytes()));
            bus.incidents.report(self.link.id.connection, Severity::Error, true, line, turn);
            entry.discard();
        } else if let Some((message, Some(author))) = StoredMessage::decode(&entry.body) {
            turn.charge(steps_of(entry.body.len()));
            let mut body = Vec::new();
            record::encode(&message, &mut body);
            // The publisher's region may have other users than this one.
            if !is_withdrawn(self.account, &entry.name, author, bus, turn) {
                record::append(&author, &mut body);
            }
            self.append_remote_author(entry, false, &mut body, turn);
            entry.body = body;
        }
        // A mapping can make a task request, and the peer's outbox may hold one from version 0.4.0.
        if entry.is_message() && is_task_request(&entry.name) {
            entry.discard();
        }
        Ok(())
    }

    /// Notes who has retained a message, so that the user's own server can withdraw it.
    fn append_remote_author(&self, entry: &Entry, is_mapped: bool, body: &mut Vec<u8>, turn: &mut Turn<'_>) {
        if entry.prefix != RETAINED || StoredMessage::authors(&entry.body).len() > AUTHOR_BYTES_MAX {
            return;
        }
        let stated = match StoredMessage::decode(&entry.body) {
            Some((_, Some(author))) => Some(RemoteAuthor { origin: OWN, author, unmapped: None }),
            _ => RemoteAuthor::of_message(&entry.body),
        };
        if let Some(stated) = stated {
            turn.charge(16);
            let origin = origin_behind(self.link, self.cluster, stated.origin);
            let unmapped = stated.unmapped.or(is_mapped.then_some(&*entry.name));
            RemoteAuthor { origin, unmapped, ..stated }.append(body);
        }
    }

    /// Applies the limits and mappings that a live message meets, and removes what only a server may state.
    fn admit_from_leaf(&self, entry: &mut Entry, bus: &Bus, turn: &mut Turn<'_>) -> Option<()> {
        let is_subject = |text: &str| {
            text.len() <= bus.limits().control_line_bytes_max
                && is_pattern(text)
                && is_literal(text)
                && !reserved::is_special(text.as_bytes())
        };
        if !is_subject(&entry.name) || !self.link.incoming.allows_strictly(&entry.name, None) {
            return None;
        }
        let mapped = match self.places.get(&entry.name) {
            Some(place) => Mapped::To(place.clone()),
            None => bus.map_subject(self.account, entry.name.as_bytes(), turn),
        };
        if entry.prefix != RETAINED || !entry.body.is_empty() {
            let (message, _) = StoredMessage::decode(&entry.body)?;
            let (block, payload) = message.whole.split_at(message.header_bytes as usize);
            let bytes_max = self.link.leaf.payload_bytes_max.min(bus.limits().payload_bytes_max);
            if payload.len() > bytes_max
                || message.whole.len() > bytes_max + ADDED_HEADER_BYTES
                || message
                    .reply
                    .is_some_and(|reply| !is_subject(reply) || reserved::refuses_reply(reply.as_bytes()))
            {
                return None;
            }
            turn.charge(steps_of_text(block.len()) + 2 * steps_of(payload.len()));
            let mut whole = headers::without_owned(block).unwrap_or_else(|| block.to_vec());
            let header_bytes = whole.len() as u32;
            whole.extend_from_slice(payload);
            let mut body = Vec::new();
            record::encode(&StoredMessage { header_bytes, whole: &whole, ..message }, &mut body);
            self.append_remote_author(entry, matches!(mapped, Mapped::To(_)), &mut body, turn);
            entry.body = body;
        }
        match mapped {
            Mapped::No => {}
            Mapped::To(subject) => entry.name = Some(subject).filter(|subject| is_subject(subject))?,
            Mapped::Dropped => entry.discard(),
        }
        Some(())
    }
}
