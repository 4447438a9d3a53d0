//! Takes the batch of a write apart, and puts one together again.

use crate::budget::steps::steps_of;
use crate::bus::mqtt::store_requests::StoreRequest;
use crate::clients::mqtt::pipeline::{Batch, DELETION_SECONDS};
use crate::clients::mqtt::record::StoredMessage;
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use ringbolt_protocol::headers;
use ringbolt_streams::mqtt_protocol::{QUEUED, RECORDS, RETAINED};
use std::collections::BTreeSet;

pub(super) const MESSAGE_ID: &str = "Nats-Msg-Id";
/// Starts the id of a write that derives from its publisher's own id.
pub(super) const PUBLISHERS_ID: &str = "publisher.";
/// Starts the key of the record of how far another region has copied its messages.
pub(super) const POSITIONS: &str = "p.";
/// The size of a write that the relay forms, unless its first part is larger.
pub(super) const WRITE_BYTES_MAX: usize = 512 << 10;
const CONDITIONS_MAX: usize = 8;
const ENTRIES_MAX: usize = 1 << 16;
const DISCARDED: &str = "discarded";

/// One message of a batch.
#[derive(Clone, Debug)]
pub(super) struct Entry {
    pub prefix: &'static str,
    pub name: String,
    pub replaces: bool,
    /// The lifetime, or 0.
    pub seconds: u32,
    /// All other headers.
    pub conditions: Vec<(String, String)>,
    pub body: Vec<u8>,
}

impl Entry {
    pub fn new(prefix: &'static str, name: &str, body: Vec<u8>) -> Entry {
        let replaces = prefix == RETAINED;
        Entry { prefix, name: name.to_owned(), replaces, seconds: 0, conditions: Vec::new(), body }
    }

    fn read((subject, block, body): (&str, &[u8], &[u8])) -> Option<Entry> {
        let prefix = [QUEUED, RETAINED, RECORDS].into_iter().find(|prefix| subject.starts_with(prefix))?;
        let mut entry = Entry::new(prefix, &subject[prefix.len()..], body.to_vec());
        for line in headers::lines(block).skip(1).map(<[u8]>::trim_ascii).filter(|line| !line.is_empty()) {
            match str::from_utf8(line).ok()?.split_once(": ")? {
                ("Nats-Rollup", "sub") if prefix != QUEUED => entry.replaces = true,
                ("Nats-TTL", seconds) => entry.seconds = seconds.parse().ok()?,
                _ if entry.conditions.len() == CONDITIONS_MAX => return None,
                (name, value) => entry.conditions.push((name.to_owned(), value.to_owned())),
            }
        }
        Some(entry)
    }

    /// Leaves only the conditions, which apply to the whole batch.
    pub fn discard(&mut self) {
        let conditions = std::mem::take(&mut self.conditions);
        *self = Entry { conditions, seconds: DELETION_SECONDS, ..Entry::new(RECORDS, DISCARDED, Vec::new()) };
    }

    pub fn is_discarded(&self) -> bool {
        self.prefix == RECORDS && self.name == DISCARDED
    }

    pub fn is_message(&self) -> bool {
        self.prefix != RECORDS
    }

    pub fn id(&self) -> Option<&str> {
        self.conditions.iter().find(|(name, _)| name == MESSAGE_ID).map(|(_, value)| &**value)
    }

    pub fn has_payload_of(&self, other: &Entry) -> bool {
        self.payload() == other.payload()
    }

    fn payload(&self) -> Option<&[u8]> {
        let (message, _) = StoredMessage::decode(&self.body)?;
        message.whole.get(message.header_bytes as usize..)
    }

    pub fn bytes(&self) -> usize {
        2 * size_of::<Entry>() + self.name.len() + self.body.len()
    }
}

/// Returns `None` for a batch that no server would write.
pub(super) fn unpack(mut batch: &[u8], turn: &mut Turn<'_>) -> Option<Vec<Entry>> {
    let mut entries = Vec::new();
    while !batch.is_empty() && entries.len() < ENTRIES_MAX {
        let (parts, rest) = postcard::take_from_bytes(batch).ok()?;
        turn.charge(4 + steps_of(batch.len() - rest.len()));
        entries.push(Entry::read(parts)?);
        batch = rest;
    }
    batch.is_empty().then_some(entries)
}

/// A batch can replace a subject only once, so the last retained message counts.
pub(super) fn pack(mut entries: Vec<Entry>, turn: &mut Turn<'_>) -> Vec<u8> {
    let mut retained = BTreeSet::new();
    for entry in entries.iter_mut().rev() {
        if entry.prefix == RETAINED && !retained.insert(entry.name.clone()) {
            entry.discard();
        }
    }
    entries.retain(|entry| !entry.is_discarded() || !entry.conditions.is_empty());
    let mut batch = Batch::default();
    for Entry { prefix, name, replaces, seconds, conditions, body } in entries {
        turn.charge(4 + steps_of(body.len()));
        let lines: String = conditions.iter().flat_map(|(name, value)| [name, ": ", value, "\r\n"]).collect();
        if replaces {
            batch.replace((prefix, &name), &lines, seconds, &body);
        } else {
            batch.add((prefix, &name), &lines, seconds, &body);
        }
    }
    batch.bytes
}

/// Gives a batch an id unless it has one, so that the store recognises a repetition.
pub(super) fn identify(batch: &mut Vec<u8>, turn: &mut Turn<'_>) {
    let Some(mut entries) = unpack(batch, turn) else { return };
    if !entries.is_empty() && entries.iter().all(|entry| entry.id().is_none()) {
        let id = format!("{:x}.{:x}", turn.random.number(), turn.now.0);
        entries[0].conditions.push((MESSAGE_ID.to_owned(), id));
        *batch = pack(entries, turn);
    }
}

/// Whether the permissions of a link allow all messages of a request.
pub(super) fn may_send(link: &Link, request: &StoreRequest, turn: &mut Turn<'_>) -> bool {
    match request {
        StoreRequest::Write { batch, .. } if link.outgoing.has_rules() => {
            let entries = unpack(batch, turn).unwrap_or_default();
            turn.charge(entries.len() * link.outgoing.steps());
            entries.iter().all(|entry| !entry.is_message() || link.may_send(&entry.name))
        }
        _ => true,
    }
}
