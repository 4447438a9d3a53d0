//! The monitoring pages that tools of nats-server read, with the same names, types and errors;
//! `docs/reference/nats-compatibility.md` names what differs.

mod absent;
mod accounts;
mod connections;
mod connz;
mod jsz;
mod layout;
mod subsz;
mod time;
mod varz;

use super::pages::PAGES;
use super::query::Query;
use super::state::{AdminState, Answer, JSON};
pub(super) use connections::open;
use layout::shown;
pub use varz::websocket;

/// All but the last leave out how streams are.
const HEALTH_SWITCHES: [&str; 5] =
    ["js-enabled", "js-enabled-only", "js-server-only", "js-meta-only", "details"];

/// Answers a path that is one of these pages. Of `/healthz`, only what is wrong with the question,
/// or with streams.
pub(super) async fn page(state: &AdminState, path: &str, query: &Query<'_>) -> Option<Answer> {
    let answer = match path {
        "/" => Ok((200, "text/html; charset=utf-8", index())),
        "/varz" => Ok(shown(&varz::page(state, jsz::summary(state).await))),
        "/connz" => connz::page(state, query).await,
        "/subsz" | "/subscriptionsz" => subsz::page(state, query).await,
        "/accountz" => accounts::page(state, query).await,
        "/accstatz" => accounts::traffic(state, query).await,
        "/routez" => absent::routes(state, query),
        "/gatewayz" => absent::gateways(state, query),
        "/leafz" => absent::leaf_nodes(state, query),
        "/jsz" => jsz::page(state, query).await,
        "/healthz" => return health(state, query),
        _ => return None,
    };
    Some(answer.unwrap_or_else(|refusal| refusal))
}

/// Without streams, which only shards know of.
pub(super) fn varz(state: &AdminState) -> serde_json::Value {
    serde_json::json!(varz::page(state, serde_json::Value::Null))
}

fn health(state: &AdminState, query: &Query<'_>) -> Option<Answer> {
    if let Some(refusal) = HEALTH_SWITCHES.iter().find_map(|switch| query.boolean(switch).err()) {
        return Some(refusal);
    }
    // Probes that restart a server ask so: that would cure neither a full disk nor a loss.
    let is_of_server = HEALTH_SWITCHES[..4].iter().any(|switch| query.boolean(switch) == Ok(true));
    let error = state.streams_trouble().filter(|_| !is_of_server)?;
    Some((503, JSON, serde_json::json!({ "status": "unavailable", "error": error }).to_string()))
}

/// A list of the pages, for people.
fn index() -> String {
    let others = ["/metrics", "/readyz"];
    let links = PAGES[1..].iter().chain(&others).map(|path| {
        // Without the slash they stay behind `http_base_path`.
        format!("<li><a href=\"{name}\">{name}</a></li>\n", name = &path[1..])
    });
    let links: String = links.collect();
    format!(
        "<!doctype html>\n<html lang=\"en\"><title>ringbolt</title>\n<h1>ringbolt</h1>\n<ul>\n{links}</ul>\n"
    )
}
