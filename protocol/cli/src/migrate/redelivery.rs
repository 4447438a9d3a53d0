//! Consumers that resume at their ack floor, because the source does not export which later messages are
//! acknowledged.

use super::archive;
use super::server::{Server, number};
use serde_json::Value;
use std::fmt;

/// The messages that a consumer on the target delivers although the source's consumer has passed them.
pub struct Redelivery {
    consumer: String,
    pub messages: u64,
    /// Those of `messages` that the source also delivers again, unless they are acknowledged in time.
    unacknowledged: u64,
}

/// Whether even a first copy has only the ack floor of a consumer with unacknowledged messages.
pub fn loses_acks<'a>(
    source: &Server,
    stream: &Value,
    mut consumers: impl Iterator<Item = &'a Value> + Clone,
) -> bool {
    if archive::is_needed(source, stream, consumers.clone()) {
        return true;
    }
    // Since 2.15, a cluster builds the consumers of a snapshot from their infos.
    source.is_nats_server()
        && source.client.is_server_compatible(2, 15, 0)
        && consumers.any(|consumer| consumer["cluster"].is_object())
}

/// Whether a consumer has no position although its deliver policy may skip messages. nats-server 2.10 saves
/// none for the policy `last` before the first delivery.
fn lacks_start(consumer: &Value) -> bool {
    let policy = consumer["config"]["deliver_policy"].as_str().unwrap_or_default();
    ["last", "new", "by_start_time"].contains(&policy) && consumer["delivered"]["stream_seq"] == 0
}

pub fn count_text(messages: u64) -> String {
    format!("{messages} {}", if messages == 1 { "message" } else { "messages" })
}

impl Redelivery {
    /// Compares two consumer infos. Returns `None` unless the target's is at the source's ack floor.
    pub fn between(theirs: &Value, ours: &Value) -> Option<Redelivery> {
        let (floor, position) = (&theirs["ack_floor"], &ours["delivered"]);
        let unacknowledged = number(&theirs["num_ack_pending"]);
        let surplus = number(&ours["num_pending"]).checked_sub(number(&theirs["num_pending"]));
        // The position may have moved over messages that are gone, or that the consumer does not deliver.
        let skips_nothing = position["stream_seq"] == floor["stream_seq"] || surplus >= Some(unacknowledged);
        let is_at_floor = position["consumer_seq"] == floor["consumer_seq"] && ours["num_ack_pending"] == 0;
        let has_moved_back =
            position["consumer_seq"] != theirs["delivered"]["consumer_seq"] || lacks_start(theirs);
        (is_at_floor && has_moved_back && skips_nothing).then(|| Redelivery {
            consumer: theirs["name"].as_str().unwrap_or_default().to_owned(),
            messages: surplus.unwrap_or(0).max(unacknowledged),
            unacknowledged,
        })
    }
}

impl fmt::Display for Redelivery {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Redelivery { consumer, messages, unacknowledged } = self;
        write!(
            out,
            "consumer {consumer} will deliver {} again ({unacknowledged} unacknowledged, {} acknowledged or \
             skipped)",
            count_text(*messages),
            messages - unacknowledged
        )
    }
}
