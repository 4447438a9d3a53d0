//! The form in which a copy waits in an outbox. This is part of the storage format.

use super::copies::copy_of;
use super::entries::{self, Entry};
use super::late_states::stamp_of;
use crate::budget::steps::steps_of;
use crate::bus::mqtt::store_requests::StoredDelivery;
use crate::clients::mqtt::pipeline::Batch;
use crate::clients::mqtt::record::StoredMessage;
use crate::event::turn::Turn;
use ringbolt_protocol::mqtt::message::{DeliveryHeaders, seconds_left};
use ringbolt_streams::mqtt_protocol::{COPIES, QUEUED, RETAINED};

/// The prefix of a will that is both queued and retained. The other store must get both in one write, because
/// it drops both if the device has moved.
const WILL: &str = "w.";
/// A stream takes no batch above 32 MiB.
const BATCH_BYTES_MAX: usize = 31 << 20;

/// Returns a batch with a copy of each message for each outbox, or `None` if that is too large. The copies
/// come first, because the answer to a batch names its last sequence.
pub fn with_copies(batch: &[u8], outboxes: &[String], turn: &mut Turn<'_>) -> Option<Vec<u8>> {
    let entries = entries::unpack(batch, turn).unwrap_or_default();
    let mut whole = Batch::default();
    for (index, entry) in entries.iter().enumerate().filter(|(_, entry)| entry.is_message()) {
        let will = entries
            .get(index + 1)
            .filter(|next| next.name == entry.name && stamp_of(next).is_some_and(|stamp| stamp.is_will()));
        let (kind, headers, seconds, body) = match will {
            // An expired or empty retained message must still replace the previous one in the other store.
            _ if entry.prefix == RETAINED => (RETAINED, "Nats-Rollup: sub\r\n", 0, &entry.body),
            Some(will) if will.has_payload_of(entry) => (WILL, "", entry.seconds, &will.body),
            _ => (QUEUED, "", entry.seconds, &entry.body),
        };
        for outbox in outboxes {
            turn.charge(4 + steps_of(body.len()));
            whole.add((&[COPIES, outbox, ".", kind].concat(), &entry.name), headers, seconds, body);
            if whole.bytes.len() + batch.len() > BATCH_BYTES_MAX {
                return None;
            }
        }
    }
    whole.bytes.extend_from_slice(batch);
    Some(whole.bytes)
}

/// Undoes [`with_copies`].
pub fn remove_copies(batch: &mut Vec<u8>, turn: &mut Turn<'_>) {
    turn.charge(steps_of(batch.len()));
    let mut own = &batch[..];
    while let Ok(((subject, ..), rest)) = postcard::take_from_bytes::<(&str, &[u8], &[u8])>(own)
        && subject.starts_with(COPIES)
    {
        own = rest;
    }
    batch.drain(..batch.len() - own.len());
}

/// The messages that the other store gets for a copy.
pub(super) fn entries_of(copy: &StoredDelivery, unix_millis: u64) -> impl Iterator<Item = Entry> {
    let (_outbox, subject) = copy.subject.split_once('.').unwrap_or_default();
    let (kind, name) = subject.split_at_checked(QUEUED.len()).unwrap_or_default();
    let expires = StoredMessage::decode(&copy.bytes).and_then(|(message, _)| {
        DeliveryHeaders::read(&message.whole[..message.header_bytes as usize]).expires_unix_millis
    });
    let seconds = expires.map_or(0, |at| seconds_left(at, unix_millis).unwrap_or(1));
    let prefixes = [QUEUED, RETAINED].into_iter().filter(move |&prefix| kind == prefix || kind == WILL);
    prefixes.map(move |prefix| copy_of(Entry { seconds, ..Entry::new(prefix, name, copy.bytes.clone()) }))
}
