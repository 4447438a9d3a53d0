//! Marks the requests that change tasks with how old they may be.
//!
//! A caller repeats a submission until it is answered, and a copy can wait in the socket of a stalled node
//! until its task has run and was deleted. Only its age tells such a copy from a new submission of that id.
//! A late copy of a deletion would likewise remove a task that was submitted after its repeat.
//! A message counts as sent when its socket was last seen empty before its first byte. That needs no wall
//! clock and nothing from the client, and an error only makes the message look older, which costs its caller
//! a repeat.

use super::tracing::recording::Rewritten;
use crate::base::ids::ShardId;
use crate::delivery::Delivery;
use crate::event::turn::Turn;
use crate::message::{Message, parsed_prefix};
use compact_str::ToCompactString;
use ringbolt_protocol::{decimal, headers};
use ringbolt_streams::task_protocol::{AGE, SINCE, needs_age};

/// The socket of a publisher that is faster than the server is never empty, but its input does not get older.
const BEHIND_NANOS_MAX: u64 = 600_000_000_000;

/// How long ago a request may have been sent. It is `None` unless that matters to a deletion.
fn age_of(message: &Message<'_>, (delivery, own): (&Delivery, ShardId), turn: &Turn<'_>) -> Option<u64> {
    let Message { subject, publication } = *message;
    let block = parsed_prefix(publication.parts().0);
    if !needs_age(subject, block) {
        return None;
    }
    let (publisher, polled_at) = (publication.publisher, delivery.polled_at);
    let begun = delivery.begun.filter(|&(id, _)| id == publisher.connection);
    let sent = begun.map_or(polled_at, |(_, time)| time).min(delivery.seen_empty_at(publisher.connection));
    let behind = (publisher.shard == own).then(|| polled_at.since(sent));
    let forwarded = publication.source().link.and_then(|_| decimal::parse(headers::find(block, AGE)?, 18));
    Some(turn.now.since(polled_at) + behind.unwrap_or(0).min(BEHIND_NANOS_MAX) + forwarded.unwrap_or(0))
}

/// The copy of a submission for the streams of this cluster.
pub fn for_streams(
    message: &Message<'_>,
    shard: (&Delivery, ShardId),
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    // The age from a link may exceed the time for which this server has run.
    let since = turn.now.0 as i64 - age_of(message, shard, turn)? as i64;
    Some(Rewritten::new(message.publication, &[(SINCE, since.to_compact_string().as_bytes())], turn))
}

/// The copy of a submission for a server that does not know this one's clock.
pub fn for_link(
    message: &Message<'_>,
    shard: (&Delivery, ShardId),
    turn: &mut Turn<'_>,
) -> Option<Rewritten> {
    let age = age_of(message, shard, turn)?;
    Some(Rewritten::new(message.publication, &[(AGE, age.to_compact_string().as_bytes())], turn))
}
