//! Finds the subject behind a gateway's prefix, to which the permissions of a leaf node also apply.

use crate::base::task_requests::is_task_request;
use crate::bus::links::state::Links;
use crate::clients::sender::Sender;
use crate::cluster::gateway::{PREFIX_BYTES, ReplyPrefix};
use crate::cluster::link::Link;
use crate::event::turn::Turn;

/// nats-server still accepts this earlier form, which has only the hash of the cluster.
const OLD_GATEWAY_REPLIES: &[u8] = b"$GR.";
const OLD_HASH_BYTES: usize = 4;

/// Whether a subject has a gateway's prefix before one that the leaf node may not send. A supercluster would
/// remove the prefix by its length, and publish the rest.
#[inline]
pub(super) fn hides_denied_subject(
    (link, sender): (&Link, &Sender),
    subject: &[u8],
    links: &Links,
    turn: &mut Turn<'_>,
) -> bool {
    let inner = without_prefixes(subject);
    if inner.len() == subject.len() {
        return false;
    }
    turn.charge(link.incoming.steps());
    !str::from_utf8(inner).is_ok_and(|inner| {
        // A task request is never a reply, and would pass this way without the link's denials.
        !is_task_request(inner)
            && link.may_receive(inner)
            && !sender.denies_local_subject(inner, turn)
            && !links.names_a_cluster(inner)
    })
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
    if ReplyPrefix::starts(subject) {
        return subject.get(PREFIX_BYTES..);
    }
    subject.strip_prefix(OLD_GATEWAY_REPLIES)?.get(OLD_HASH_BYTES + 1..)
}
