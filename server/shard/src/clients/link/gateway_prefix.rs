//! The prefix that a gateway of nats-server puts before a reply subject.

use crate::cluster::link::Link;
use crate::event::turn::Turn;

/// The hashes of the requester's cluster and server follow, each with a dot.
const GATEWAY_REPLIES: &[u8] = b"_GR_.";
const HASH_BYTES: usize = 6;
const PREFIX_BYTES: usize = GATEWAY_REPLIES.len() + 2 * (HASH_BYTES + 1);
/// nats-server still accepts this earlier form, which has only the hash of the cluster.
const OLD_GATEWAY_REPLIES: &[u8] = b"$GR.";
const OLD_HASH_BYTES: usize = 4;

/// Splits a reply subject into a gateway's prefix and the subject that the requester chose.
#[inline]
pub(super) fn split_gateway_reply(reply: &[u8]) -> Option<(&str, &[u8])> {
    if reply.starts_with(GATEWAY_REPLIES) { split_after_hashes(reply) } else { None }
}

#[cold]
fn split_after_hashes(reply: &[u8]) -> Option<(&str, &[u8])> {
    let (prefix, rest) = reply.split_at_checked(PREFIX_BYTES)?;
    let is_hash = |token: &[u8]| {
        token.strip_suffix(b".").is_some_and(|hash| hash.iter().all(u8::is_ascii_alphanumeric))
    };
    let is_valid = !rest.is_empty() && prefix[GATEWAY_REPLIES.len()..].chunks(HASH_BYTES + 1).all(is_hash);
    is_valid.then_some((str::from_utf8(prefix).ok()?, rest))
}

/// Whether a subject has a gateway's prefix before one that the leaf node may not send. A supercluster would
/// remove the prefix by its length, and publish the rest.
#[inline]
pub(super) fn hides_denied_subject(link: &Link, subject: &[u8], turn: &mut Turn<'_>) -> bool {
    let inner = without_prefixes(subject);
    if inner.len() == subject.len() {
        return false;
    }
    turn.charge(link.incoming.steps());
    !str::from_utf8(inner).is_ok_and(|inner| link.may_receive(inner))
}

#[inline]
pub(super) fn without_prefixes(mut subject: &[u8]) -> &[u8] {
    while let Some(rest) = without_prefix(subject) {
        subject = rest;
    }
    subject
}

#[inline]
fn without_prefix(subject: &[u8]) -> Option<&[u8]> {
    if subject.starts_with(GATEWAY_REPLIES) {
        return subject.get(PREFIX_BYTES..);
    }
    subject.strip_prefix(OLD_GATEWAY_REPLIES)?.get(OLD_HASH_BYTES + 1..)
}
