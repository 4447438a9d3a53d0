//! `migrate --source-lost`: opens the closed copies without their source.
//!
//! Nothing can be compared, so each copy opens as the last run has left it, with the settings that the target
//! has kept from that run. An interrupted run can leave a mirror further than its origin. The origin then
//! skips the sequences in between, because the mirror would ignore new messages that reuse them.

use super::archive::Archive;
use super::existing::{Mark, last_request};
use super::positions::items;
use super::server::{Server, is_denial, number};
use super::transfer::Transfer;
use super::verify::started;
use super::{copiers_first, drop_sourcing_consumers, local_origins};
use crate::failure::{Result, Status};
use crate::output::Output;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The settings that a closed copy has only in its last request, in the order of `deferred` there.
const DEFERRED: [&str; 5] =
    ["sealed", "mirror_direct", "first_seq", "max_msgs_per_subject", "discard_new_per_subject"];

/// Opens the `selected` copies, or all if that is empty. `source` is an error if it cannot be reached.
pub async fn open_copies(
    source: Result<Server>,
    target: &Server,
    selected: &[String],
    out: Output,
) -> Result {
    let streams = target.streams().await?;
    let is_closed = |name: &String| {
        streams.get(name).is_some_and(|copy| Mark::of(copy).is_some() && !last_request(copy).is_null())
    };
    if let Some(name) = selected.iter().find(|name| !is_closed(name)) {
        return Err(Status::NotFound.because(format!("the target has no closed copy {name:?}")));
    }
    let is_due = |name: &String| is_closed(name) && (selected.is_empty() || selected.contains(name));
    if !streams.keys().any(is_due) {
        return Err(Status::NotFound.because("the target has no closed copies in this user's account"));
    }
    // A cluster that has lost its majority answers, but lists nothing.
    match async { source?.stream_names().await }.await {
        Ok(names) => {
            if let Some(name) = names.into_iter().find(is_due) {
                let why =
                    format!("the source still has {name}: run without --source-lost, or stop the source");
                return Err(Status::Failed.because(why));
            }
        }
        Err(failure) if is_denial(&failure) => return Err(failure),
        Err(failure) => out.note(failure.to_string()),
    }
    // Only an open stream shows how far it has copied its origins.
    for (name, copy) in streams.iter().filter(|(name, _)| is_closed(name) && !is_due(name)) {
        if let Some(origin) = local_origins(copy).find(|origin| is_due(&(*origin).to_owned())) {
            return Err(Status::Usage.because(format!("{name} copies {origin}: name it with --stream too")));
        }
    }
    let (mut copied_to, mut rows) = (BTreeMap::<String, u64>::new(), Vec::new());
    for name in copiers_first(&streams) {
        if is_due(&name) {
            let taken = copied_to.get(&name).copied().unwrap_or(0);
            let row = open(target, &name, &streams[&name], taken, out).await;
            rows.push(row.map_err(|failure| failure.about(&name))?);
        }
        let info = started(target, &name).await?;
        let sources = items(&info["sources"]).map(|origin| (origin, &origin["seq"]));
        for (origin, sequence) in sources.chain([(&info["config"]["mirror"], &info["state"]["last_seq"])]) {
            let Some(origin) = origin["name"].as_str().filter(|_| origin["external"].is_null()) else {
                continue;
            };
            let taken = copied_to.entry(origin.to_owned()).or_default();
            *taken = number(sequence).max(*taken);
        }
    }
    out.table(&["/stream", "/messages", "/consumers", "/missing"], &rows)?;
    out.note("These streams lack what clients have done on the source since the last run.");
    Ok(())
}

/// Opens one copy, whose sequences up to `taken` are in other streams. Returns its row in the output.
async fn open(target: &Server, name: &str, copy: &Value, taken: u64, out: Output) -> Result<Value> {
    let (kept, state, mut config) = (last_request(copy), &copy["state"], copy["config"].clone());
    if let Some(metadata) = config["metadata"].as_object_mut() {
        metadata.remove("_ringbolt.restoring");
    }
    for (key, value) in DEFERRED.into_iter().zip(items(&kept["deferred"])) {
        config[key] = value.clone();
    }
    config["subject_delete_marker_ttl"] = kept["delete_marker_ttl"].clone();
    let consumers = target.consumers(name).await?;
    if config["retention"] == "interest" && consumers.is_empty() && number(&state["messages"]) > 0 {
        config["retention"] = "limits".into();
        out.note(format!(
            "{name}: it has lost its consumers in a failed transfer, and keeps its messages by the \
             retention `limits`: create the consumers, and set `interest` again"
        ));
    }
    let begin = async |step: &str| {
        let mut request = json!({ "config": config, "staged": kept["staged"] });
        request["staged"]["step"] = step.into();
        Transfer::begin(target, name, request, out).await
    };
    let last = number(&state["last_seq"]);
    if taken > last {
        let state = json!({ "first_seq": state["first_seq"], "last_seq": taken });
        begin("resume").await?.end(&Archive::new(state, &consumers).end()).await?;
    }
    begin("finish").await?.end(&[]).await?;
    drop_sourcing_consumers(target, name).await?;
    let missing = number(&kept["sequences"][1]).max(taken).saturating_sub(last);
    let (messages, consumers) = (&state["messages"], consumers.len());
    Ok(json!({ "stream": name, "messages": messages, "consumers": consumers, "missing": missing }))
}
