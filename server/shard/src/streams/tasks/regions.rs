//! Tasks in a supercluster.
//!
//! A new stream `TASKS` is marked as its cluster's own, and gateways are not told of it. One of version 0.3.0
//! is *shared*: it may hold the records of other clusters' tasks. So a request for a task that this cluster
//! does not know goes on to a shared stream, if there is one.

use super::request::Failure;
use super::setup::holds_records;
use crate::base::task_requests::{GET_RECORD, RECORD_PATTERN, is_task_request, split_request};
use crate::budget::steps::steps_of_text;
use crate::bus::links::remote_streams::Location;
use crate::message::{Payload, Publication};
use crate::streams::envelope::publisher_of;
use crate::streams::host::ShardHost;
use ringbolt_protocol::command::Flags;
use ringbolt_protocol::headers;
use ringbolt_streams::task_protocol::{ID, STREAM, is_token, split_record};
use ringbolt_streams::{Host, Incoming, Listing, Streams};
use serde_json::Value;

/// The requests that are read here are much shorter.
const BODY_BYTES_MAX: usize = 8 << 10;

fn body_of(request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) -> Option<Value> {
    let payload = Some(request.payload).filter(|payload| payload.len() <= BODY_BYTES_MAX)?;
    host.turn.charge(steps_of_text(8 * payload.len()));
    serde_json::from_slice(payload).ok()
}

fn shared_records(account: &str, host: &ShardHost<'_, '_>) -> Option<Location> {
    let links = Some(&host.bus.sinks.links).filter(|links| !links.remote_streams.is_empty())?;
    links.locate(links.remote_streams.of_pattern(account, RECORD_PATTERN))
}

/// The id of the task that a request reads, signals or cancels, if its records may be in another cluster.
pub(super) fn id_to_look_up(request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) -> Option<String> {
    shared_records(request.account, host)?;
    let link = host.bus.sinks.links.directory.get(&publisher_of(request.asker));
    // The sender's cluster has chosen this one, and would get the request back.
    if link.is_some_and(|link| link.is_gateway()) || host.is_internal(request.asker) {
        return None;
    }
    let id = if request.subject == GET_RECORD {
        let body = body_of(request, host)?;
        let (id, kind) = split_record(body["last_by_subj"].as_str()?)?;
        // A task that is only claimed is not known yet.
        (kind != "claimed").then(|| id.to_owned())?
    } else {
        split_request(request.subject).filter(|(verb, _)| {
            matches!(*verb, "get" | "wait" | "cancel" | "signal" | "output" | "inspect" | "delete")
        })?;
        str::from_utf8(headers::find(request.headers, ID)?).ok()?.to_owned()
    };
    is_token(&id).then_some(id)
}

/// Handles a request for a task that this cluster does not know. Returns false if the engine must answer.
pub(super) fn pass_to_shared_records(request: &Incoming<'_>, host: &mut ShardHost<'_, '_>) -> bool {
    let is_verb = is_task_request(request.subject);
    match shared_records(request.account, host) {
        // The client then reads the records itself.
        Some(Location::Gateway(link)) if is_verb && !link.shares_guards => {
            Failure::older_node().answer(request, host);
        }
        Some(Location::Gateway(link)) => {
            let Some(&account) = host.state.accounts.get(request.account) else { return false };
            let whole = [request.headers, request.payload].concat();
            let publication = Publication {
                publisher: publisher_of(request.asker),
                account,
                flags: Flags(request.asker.flags),
                correlation_id: request.asker.correlation_id,
                reply: Some(request.reply.as_bytes()).filter(|reply| !reply.is_empty()),
                header_bytes: request.headers.len() as u32,
                payload: Payload::Copied(&whole),
                ..Publication::EMPTY
            };
            host.send_to_gateway(link.id, request.subject, &publication);
        }
        Some(Location::Unreachable(cluster)) if is_verb => {
            let text = format!("the task is not in this cluster, and cluster {cluster:?} is unreachable");
            Failure::new(503, text).answer(request, host);
        }
        // Clients of version 0.3.0 read an id's records before they submit it, which must not fail.
        Some(Location::Unreachable(_)) | None => return false,
    }
    true
}

/// If a client creates the stream of records, returns its request with the mark of this cluster's own.
pub fn marked_creation(
    request: &Incoming<'_>,
    streams: &Streams,
    host: &mut ShardHost<'_, '_>,
) -> Option<String> {
    request.subject.strip_prefix("$JS.API.STREAM.CREATE.").filter(|&name| name == STREAM)?;
    if !streams.has_tasks() || streams.is_shared(request.account, STREAM) {
        return None;
    }
    let mut config = body_of(request, host).filter(holds_records)?;
    let is_placed = config["placement"]["cluster"].as_str().is_some_and(|name| !name.is_empty());
    if is_placed || !(config["metadata"].is_null() || config["metadata"].is_object()) {
        return None;
    }
    config["metadata"][Listing::SCOPE_KEY] = Listing::CLUSTER_SCOPE.into();
    Some(config.to_string())
}
