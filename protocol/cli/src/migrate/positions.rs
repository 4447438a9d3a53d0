//! Finds the positions that a snapshot of nats-server lacks. Without them, the target would copy removed
//! messages from their origins again, and `last_per_subject` consumers would deliver superseded values.

use super::server::{Server, number};
use crate::failure::Result;
use serde_json::{Map, Value, json};

pub fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn identity(origin: &Value) -> Vec<&str> {
    let transforms = items(&origin["subject_transforms"]).flat_map(|own| [&own["src"], &own["dest"]]);
    let parts = [&origin["name"], &origin["external"]["api"], &origin["filter_subject"]];
    parts
        .into_iter()
        .chain(transforms)
        .filter_map(Value::as_str)
        .filter(|own| !["", ">"].contains(own))
        .collect()
}

/// What a stream's info says about a configured origin. nats-server lists them in any order.
pub fn status<'a>(info: &'a Value, origin: &Value) -> Option<&'a Value> {
    items(&info["sources"])
        .filter(|own| identity(own) == identity(origin))
        .min_by_key(|own| number(&own["seq"]))
}

/// The lag does not count a message that the stream has refused.
fn may_be_full(server: &Server, info: &Value) -> bool {
    let (config, state) = (&info["config"], &info["state"]);
    let bytes = number(&state["bytes"]) + server.client.server_info().max_payload as u64;
    let reaches = |used: u64, limit: &str| (1..=used).contains(&number(&config[limit]));
    let is_at_limit = reaches(number(&state["messages"]), "max_msgs") || reaches(bytes, "max_bytes");
    config["discard"] == "new" && (is_at_limit || config["discard_new_per_subject"] == true)
}

/// The sequence up to which a stream has copied an origin, if the server shows it.
pub async fn copied_to(server: &Server, info: &Value, origin: &Value) -> Result<Option<u64>> {
    let Some(status) = status(info, origin) else { return Ok(None) };
    if status["seq"].is_u64() || server.client.is_server_compatible(2, 15, 0) {
        return Ok(Some(number(&status["seq"])));
    }
    let is_current = status["lag"] == 0 && status["active"].is_u64() && status["error"].is_null();
    if !is_current || !origin["external"].is_null() || may_be_full(server, info) {
        return Ok(None);
    }
    Ok(server.info(origin["name"].as_str().unwrap_or_default()).await?["state"]["last_seq"].as_u64())
}

/// The `positions` of a restore request. Read them first, so that none is ahead of the snapshot.
pub async fn read(server: &Server, stream: &str, info: &Value) -> Result<Value> {
    let (mut sources, mut consumers) = (Vec::new(), Map::new());
    for origin in items(&info["config"]["sources"]) {
        sources.push(copied_to(server, info, origin).await?.unwrap_or(0));
    }
    for (name, consumer) in server.consumers(stream).await? {
        // A consumer with unacknowledged messages may resume at its ack floor.
        let is_finished = consumer["num_pending"] == 0 && consumer["num_ack_pending"] == 0;
        if consumer["config"]["deliver_policy"] != "last_per_subject" || is_finished {
            continue;
        }
        let created: Option<jiff::Timestamp> = consumer["created"].as_str().and_then(|own| own.parse().ok());
        let (mut low, mut high) = (1_u64, number(&info["state"]["last_seq"]) + 1);
        while low < high {
            let middle = low.midpoint(high);
            match server.next(stream, middle).await? {
                Some(message) if Some(message.time) <= created => low = middle + 1,
                _ => high = middle,
            }
        }
        consumers.insert(name, low.into());
    }
    Ok(json!({ "sources": sources, "consumers": consumers }))
}
