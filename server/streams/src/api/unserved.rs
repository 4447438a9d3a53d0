//! The calls under `$JS.API` that the engine does not serve, and their error responses.

use crate::base::codes;
use crate::base::error::{Error, NOT_CLUSTERED};
use crate::base::filter::covers;

const SYSTEM_ONLY: &str = "is served only for clients of the system account";
const MOVE: &str = "is not supported: update the stream's placement, or request STREAM.PEER.EVACUATE";
const CANCEL: &str = "is not supported: update the stream to its earlier replicas and placement";
const OF_CONSUMER: &str =
    "is not supported: a consumer has the replicas of its stream, so request STREAM.PEER.EVACUATE";
const EVACUATE: &str = "is not supported: request STREAM.PEER.EVACUATE for each stream, or SERVER.REMOVE";
const RESCUE: &str = "is not supported: run `ringbolt-server nodes recover`";
const PURGE_KIND: &str = "account_purge";

/// The unserved calls that nats-server has: a pattern, the type of the response, and the reason for the
/// refusal.
const KNOWN: [(&str, &str, &str); 10] = [
    ("ACCOUNT.PURGE.*", PURGE_KIND, SYSTEM_ONLY),
    ("SERVER.REMOVE", "meta_server_remove", SYSTEM_ONLY),
    ("META.LEADER.STEPDOWN", "meta_leader_stepdown", SYSTEM_ONLY),
    ("SERVER.EVACUATE", "meta_server_evacuate", EVACUATE),
    ("META.RESCUE", "meta_rescue", RESCUE),
    ("ACCOUNT.STREAM.MOVE.*.*", "stream_update", MOVE),
    ("ACCOUNT.STREAM.CANCEL_MOVE.*.*", "stream_cancel_move", CANCEL),
    ("STREAM.CANCEL_MOVE.*", "stream_cancel_move", CANCEL),
    ("CONSUMER.PEER.REMOVE.*.*", "consumer_remove_peer", OF_CONSUMER),
    ("CONSUMER.PEER.EVACUATE.*.*", "consumer_evacuate_peer", OF_CONSUMER),
];

/// Returns the type of the response and the reason for the refusal.
fn find(call: &str) -> Option<(&'static str, &'static str)> {
    KNOWN.into_iter().find(|(pattern, ..)| covers(pattern, call)).map(|(_, kind, reason)| (kind, reason))
}

/// Returns the type of the response. `call` is the subject without `$JS.API.`.
pub fn kind(call: &str) -> &'static str {
    find(call).map_or("system", |(kind, _)| kind)
}

pub fn error(call: &str, is_clustered: bool) -> Error {
    let reason = match find(call) {
        Some((kind, _)) if !is_clustered && kind != PURGE_KIND => return NOT_CLUSTERED,
        Some((_, reason)) => reason,
        None => "is not a JetStream API call: check its spelling and its number of tokens",
    };
    Error::new(codes::BAD_REQUEST, format!("$JS.API.{call:.255} {reason}"))
}
