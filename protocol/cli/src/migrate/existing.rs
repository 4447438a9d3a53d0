//! Decides whether a stream that the target already has may be continued, or deleted.
//!
//! Appending to another history would mix two streams, and replacing consumers that have worked on the target
//! would undo their acknowledgements. So a copy is continued only if both servers show that neither is so.

use super::server::{Server, expires, is_durable, number};
use super::verify::{Compared, Stop, copier_of, same_consumers, same_settings};
use crate::failure::Result;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// What the target remembers of a staged restore, until it stores a message of its own.
#[derive(Clone, Copy, Deserialize)]
pub struct Mark {
    origin: u64,
    /// The sequence up to which the messages were compared.
    pub verified: u64,
}

fn restore_marker(copy: &Value) -> Option<&str> {
    copy["config"]["metadata"]["_ringbolt.restoring"].as_str()
}

pub fn is_unfinished(copy: &Value) -> bool {
    restore_marker(copy).is_some()
}

/// What the target keeps of the last request of an unfinished copy, or null.
pub fn last_request(copy: &Value) -> Value {
    restore_marker(copy).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
}

/// Whether the copy is unfinished, and was meant to survive its run.
pub fn is_staged(copy: &Value) -> bool {
    last_request(copy)["staged"].is_object()
}

impl Mark {
    pub fn of(copy: &Value) -> Option<Mark> {
        let marker = is_unfinished(copy).then(|| last_request(copy));
        let mark = Mark::deserialize(&marker.as_ref().unwrap_or(copy)["staged"]);
        mark.ok().filter(|mark| mark.origin > 0)
    }

    /// When the source has created a stream, in Unix nanoseconds.
    pub fn origin_of(stream: &Value) -> u64 {
        let created: Option<jiff::Timestamp> = stream["created"].as_str().and_then(|text| text.parse().ok());
        created.map_or(0, |time| time.as_nanosecond() as u64).max(1)
    }

    pub fn is_of(self, stream: &Value) -> bool {
        self.origin == Mark::origin_of(stream)
    }

    /// Checks that the copy is an earlier state of the stream. `infos` are the stream's on both servers.
    pub async fn check_history(self, servers: &[Server; 2], name: &str, infos: [&Value; 2]) -> Compared {
        let ([source, target], [stream, copy]) = (servers, infos);
        let last = number(&copy["state"]["last_seq"]);
        let mut is_same = self.is_of(stream);
        // A common message is the better proof: a memory stream may start over and keep its time of creation.
        if let Some(ours) = target.get(name, json!({ "last_by_subj": ">" })).await?
            && let Some(theirs) = source.get(name, json!({ "seq": ours.seq })).await?
        {
            is_same = theirs == ours;
        }
        if let Some(theirs) = source.next(name, 1).await?.filter(|first| first.seq <= last) {
            let ours = target.get(name, json!({ "seq": theirs.seq })).await?;
            is_same &= ours.map_or(expires(stream), |ours| ours == theirs);
        }
        // The source cannot have more messages than the copy and the sequences that it has assigned since.
        let room = number(&stream["state"]["last_seq"]).checked_sub(last);
        let lacks = number(&stream["state"]["messages"]).saturating_sub(number(&copy["state"]["messages"]));
        if is_same && room.is_some_and(|room| lacks <= room || expires(stream)) {
            return Ok(());
        }
        Err(Stop::Differs(
            "the source's stream is not the one that was copied, or the copy has lost messages".to_owned(),
        ))
    }
}

/// Checks that no client has changed a finished copy's settings or used its consumers. Nothing tells on which
/// server a setting has changed or a consumer has come or gone, so any such difference counts.
pub async fn check_unused(servers: &[Server; 2], name: &str, [stream, copy]: [&Value; 2]) -> Compared {
    let [source, target] = servers;
    same_settings(stream, copy)?;
    if copy["config"]["sealed"] == true {
        return Err(Stop::Differs("the copy is sealed".to_owned()));
    }
    let (originals, copies) = tokio::try_join!(source.consumers(name), target.consumers(name))?;
    same_consumers(&originals, &copies)?;
    use_of_consumers(&originals, &copies).map_or(Ok(()), |how| Err(Stop::Differs(how)))
}

/// Names a consumer of the copy that has a client, or is further than its original.
fn use_of_consumers(originals: &BTreeMap<String, Value>, copies: &BTreeMap<String, Value>) -> Option<String> {
    let is_used = |name: &str, ours: &Value| {
        if number(&ours["num_waiting"]) > 0 || ours["push_bound"] == true {
            return true;
        }
        let Some(theirs) = originals.get(name).filter(|_| is_durable(ours)) else { return false };
        let done = if theirs["num_ack_pending"] == 0 { "delivered" } else { "ack_floor" };
        let is_behind = ours["delivered"]["consumer_seq"] == 0
            || number(&ours["delivered"]["stream_seq"]) <= number(&theirs[done]["stream_seq"]);
        let is_level = ours["delivered"]["consumer_seq"] == theirs["delivered"]["consumer_seq"]
            && number(&ours["num_ack_pending"]) >= number(&theirs["num_ack_pending"]);
        !is_behind && !is_level
    };
    let (name, _) = copies.iter().find(|(name, ours)| copier_of(ours).is_none() && is_used(name, ours))?;
    Some(format!("consumer {name} may have been used on the target"))
}

/// Deletes a copy, unless it is open and has messages or acknowledgements that the source lacks.
pub async fn discard(servers: &[Server; 2], name: &str) -> Result {
    let [source, target] = servers;
    let copy = target.info(name).await?;
    if !is_unfinished(&copy) {
        if Mark::of(&copy).is_none() && has_own_messages(servers, name, &copy).await? {
            return Err(target.failure("it has messages of its own: delete the stream to discard them"));
        }
        let (originals, copies) = tokio::try_join!(source.consumers(name), target.consumers(name))?;
        if let Some(how) = use_of_consumers(&originals, &copies) {
            return Err(target.failure(format!("{how}: delete the stream to discard its acknowledgements")));
        }
    }
    target.api(&format!("STREAM.DELETE.{name}"), json!({})).await.map(drop)
}

/// Whether clients can use one of these streams on the target.
pub async fn has_open_copy(target: &Server, names: &[String]) -> Result<bool> {
    for name in target.stream_names().await?.iter().filter(|name| names.contains(name)) {
        if !is_unfinished(&target.info(name).await.map_err(|failure| failure.about(name))?) {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn has_own_messages([source, target]: &[Server; 2], name: &str, copy: &Value) -> Result<bool> {
    let time = |value: &Value| value.as_str().and_then(|text| text.parse::<jiff::Timestamp>().ok());
    let copied_at = time(&copy["created"]);
    let (theirs, ours) = (&source.info(name).await?["state"], &copy["state"]);
    // A work queue may have lost all of its own messages again.
    if number(&ours["last_seq"]) > number(&theirs["last_seq"]) {
        return Ok(true);
    }
    let Some(last) = target.get(name, json!({ "last_by_subj": ">" })).await? else {
        return Ok(time(&ours["last_ts"]) > copied_at.max(time(&theirs["last_ts"])));
    };
    Ok(match source.next(name, last.seq).await? {
        Some(original) if original.seq == last.seq => original != last,
        // The source may have used this sequence too, for a message that it has removed since.
        _ if copied_at < Some(last.time) => true,
        later => later.is_some_and(|later| later.time < last.time),
    })
}
