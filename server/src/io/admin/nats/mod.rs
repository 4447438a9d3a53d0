//! The monitoring pages that tools of nats-server read, with the same names, types and errors;
//! `docs/reference/nats-compatibility.md` names what differs.

mod accounts;
mod clustering;
pub(super) mod connections;
mod connz;
pub(super) mod gatewayz;
pub(super) mod jsz;
mod jsz_accounts;
mod layout;
mod local_streams;
mod subsz;
mod time;
mod varz;

use super::pages::PAGES;
use super::query::Query;
use super::shard_queries::link_status;
use super::state::{AdminState, JSON, Response};
pub(super) use clustering::links;
pub(super) use connections::open;
use layout::render;
pub(super) use time::rfc3339;
pub use varz::{mqtt, websocket};

/// All but the last parameter skip the stream check.
const HEALTH_SWITCHES: [&str; 5] =
    ["js-enabled", "js-enabled-only", "js-server-only", "js-meta-only", "details"];

/// Serves `path` if it is one of these pages. For `/healthz` it returns only parameter and stream errors.
pub(super) async fn page(state: &AdminState, path: &str, query: &Query<'_>) -> Option<Response> {
    let answer = match path {
        "/" => Ok((200, "text/html; charset=utf-8", index())),
        "/varz" => Ok(render(&varz::page(state, jsz::summary(state).await, link_status(state).await))),
        "/connz" => connz::page(state, query).await,
        "/subsz" | "/subscriptionsz" => subsz::page(state, query).await,
        "/accountz" => accounts::page(state, query).await,
        "/accstatz" => accounts::traffic(state, query).await,
        "/routez" => clustering::routes(state, query).await,
        "/gatewayz" => gatewayz::page(state, query).await,
        "/leafz" => clustering::leaf_nodes(state, query).await,
        "/jsz" => jsz::page(state, query).await,
        "/healthz" => return health(state, query),
        _ => return None,
    };
    Some(answer.unwrap_or_else(|refusal| refusal))
}

/// `/varz` without the stream section.
pub(super) fn varz(state: &AdminState, status: ringbolt_shard::cluster::ClusterStatus) -> serde_json::Value {
    serde_json::json!(varz::page(state, serde_json::Value::Null, status))
}

fn health(state: &AdminState, query: &Query<'_>) -> Option<Response> {
    if let Some(refusal) = HEALTH_SWITCHES.iter().find_map(|switch| query.boolean(switch).err()) {
        return Some(refusal);
    }
    let error = health_problem(state, |switch| query.boolean(switch) == Ok(true))?;
    Some((503, JSON, serde_json::json!({ "status": "unavailable", "error": error }).to_string()))
}

/// Why the health check fails with the switches that are set, if it does.
pub(super) fn health_problem(state: &AdminState, is_set: impl Fn(&str) -> bool) -> Option<String> {
    // Liveness probes use these parameters, and a restart fixes neither a full disk nor lost data.
    let is_of_server = HEALTH_SWITCHES[..3].iter().any(|switch| is_set(switch));
    let is_of_metadata = is_set("js-meta-only");
    let error = if is_of_metadata { state.metadata_problem() } else { state.streams_problem() };
    let error = error.or_else(|| state.control().resolver_problem().clone().filter(|_| !is_of_metadata));
    error.filter(|_| !is_of_server)
}

/// The HTML index of the pages.
fn index() -> String {
    let others = ["/live", "/metrics", "/readyz", "/shards", "/subjects", "/stalls", "/hints"];
    let links = PAGES[1..].iter().chain(&others).map(|path| {
        // Relative links stay under `http_base_path`.
        format!("<li><a href=\"{name}\">{name}</a></li>\n", name = &path[1..])
    });
    let links: String = links.collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><title>ringbolt</title>\n<h1>ringbolt</h1>\n<ul>\n{links}</ul>\n"
    )
}
