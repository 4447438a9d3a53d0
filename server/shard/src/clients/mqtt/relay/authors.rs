//! Lists for another server the retained messages of its own users, so that it can withdraw them.
//!
//! The request is a read of a reserved subject.

use super::entries;
use crate::bus::mqtt::store_requests::{Page, StoreRequest};
use crate::clients::mqtt::pipeline::EXPECTED_SEQUENCE;
use crate::clients::mqtt::record::{self, RemoteAuthor};
use crate::cluster::link::Link;
use crate::event::turn::Turn;
use ringbolt_streams::mqtt_protocol::RETAINED;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

const LISTS: &str = "$MQTT.ringbolt.peers.authors.";
/// The origin by which a server means itself.
pub(super) const OWN: u64 = 0;

/// What this server calls an origin that a peer states. This is part of the storage format. The hash includes
/// the user of a leaf connection, so that a leaf node cannot list the messages of another user's.
pub(super) fn origin_behind(link: &Link, cluster: &str, stated: u64) -> u64 {
    let mut bytes = Vec::new();
    match (link.is_leaf(), stated) {
        (true, OWN) => {
            let names = (&link.origin, &link.server_name, &link.remote_account);
            record::append(&(&link.leaf.user, OWN, names), &mut bytes);
        }
        (true, _) => record::append(&(&link.leaf.user, stated), &mut bytes),
        (false, OWN) => record::append(&cluster, &mut bytes),
        (false, _) => return stated,
    }
    u64::from_le_bytes(*Sha256::digest(bytes).first_chunk().expect("a hash has 32 bytes")) | 1
}

pub(super) fn list_pattern(origin: u64) -> String {
    format!("{LISTS}{origin:x}")
}

/// The origin whose messages a request lists.
pub(super) fn listed_origin(request: &StoreRequest) -> Option<u64> {
    let StoreRequest::ReadRetained { pattern, .. } = request else { return None };
    u64::from_str_radix(pattern.strip_prefix(LISTS)?, 16).ok()
}

/// Leaves only the authors of one origin's messages, and the sequence at which the page ends. The list has no
/// payloads, because a link may be allowed to publish to a subject but not to receive it.
pub(super) fn reduce_to_list(page: &mut Page, origin: u64, turn: &mut Turn<'_>) {
    turn.charge(4 * page.messages.len());
    let last = page.messages.back().map(|last| last.sequence);
    page.messages.retain_mut(|message| {
        let body = std::mem::take(&mut message.bytes);
        match RemoteAuthor::of_message(&body).filter(|remote| remote.origin == origin) {
            Some(remote) => {
                if let Some(subject) = remote.unmapped {
                    message.subject = subject.into();
                }
                remote.append(&mut message.bytes);
            }
            None => message.subject = Box::default(),
        }
        !message.bytes.is_empty() || Some(message.sequence) == last
    });
}

/// A leaf node's write that deletes listed messages. It names their subjects before any mapping, so it waits
/// while the store is asked where they are.
#[derive(Debug)]
pub(super) struct Withdrawal {
    pub write: StoreRequest,
    /// The subject of each deletion, by the sequence that it expects.
    subjects: BTreeMap<u64, String>,
}

impl Withdrawal {
    /// Replaces such a write by the read of its messages.
    pub fn take(request: &mut StoreRequest, turn: &mut Turn<'_>) -> Option<Withdrawal> {
        let StoreRequest::Write { batch, record: None } = request else { return None };
        let deletion = |entry: entries::Entry| {
            let mut conditions = entry.conditions.iter().filter(|(name, _)| name != entries::MESSAGE_ID);
            let (name, sequence) = conditions.next().filter(|_| conditions.next().is_none())?;
            let is_deletion = entry.prefix == RETAINED && entry.body.is_empty() && name == EXPECTED_SEQUENCE;
            Some((sequence.parse().ok().filter(|_| is_deletion)?, entry.name))
        };
        let subjects: BTreeMap<u64, String> =
            entries::unpack(batch, turn)?.into_iter().map(deletion).collect::<Option<_>>()?;
        let read = StoreRequest::ReadRetained { pattern: ">".to_owned(), from: *subjects.keys().next()? };
        Some(Withdrawal { write: std::mem::replace(request, read), subjects })
    }

    /// Where the messages are stored, by the subjects of their deletions.
    pub fn places(&self, page: &Page, turn: &mut Turn<'_>) -> BTreeMap<String, String> {
        turn.charge(4 * page.messages.len());
        let places = page.messages.iter().filter_map(|message| {
            let stated = self.subjects.get(&message.sequence)?;
            let published = RemoteAuthor::of_message(&message.bytes)?.unmapped.unwrap_or(&message.subject);
            (published == stated).then(|| (stated.clone(), message.subject.to_string()))
        });
        places.collect()
    }
}
