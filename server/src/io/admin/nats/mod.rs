//! The monitoring pages that tools of nats-server read, with the same names, types and errors; `docs/NATS.md`
//! names what differs.

mod absent;
mod accounts;
mod connections;
mod connz;
mod layout;
mod subsz;
mod time;
mod varz;

use super::pages::PAGES;
use super::query::Query;
use super::state::{AdminState, Answer};
pub(super) use connections::open;
use layout::shown;
pub use varz::websocket;

/// What probes ask for beyond the server's health; there is no JetStream here to be asked about.
const HEALTH_SWITCHES: [&str; 5] =
    ["js-enabled", "js-enabled-only", "js-server-only", "js-meta-only", "details"];

/// Answers a path that is one of these pages. Of `/healthz`, only what is wrong with the question.
pub(super) async fn page(state: &AdminState, path: &str, query: &Query<'_>) -> Option<Answer> {
    let answer = match path {
        "/" => Ok((200, "text/html; charset=utf-8", index())),
        "/varz" => Ok(shown(&varz::page(state))),
        "/connz" => connz::page(state, query).await,
        "/subsz" | "/subscriptionsz" => subsz::page(state, query).await,
        "/accountz" => accounts::page(state, query).await,
        "/accstatz" => accounts::traffic(state, query).await,
        "/routez" => absent::routes(state, query),
        "/gatewayz" => absent::gateways(state, query),
        "/leafz" => absent::leaf_nodes(state, query),
        "/jsz" => absent::streams(state, query),
        "/healthz" => return HEALTH_SWITCHES.iter().find_map(|switch| query.boolean(switch).err()),
        _ => return None,
    };
    Some(answer.unwrap_or_else(|refusal| refusal))
}

pub(super) fn varz(state: &AdminState) -> serde_json::Value {
    serde_json::json!(varz::page(state))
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
