//! `/routez`, `/gatewayz` and `/leafz`, as served by a nats-server without clustering.

use super::layout::render;
use super::time;
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, Response};
use serde::Serialize;
use serde_json::{Value, json};

#[derive(Serialize)]
struct Page<'s> {
    server_id: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_name: Option<&'s str>,
    now: String,
    #[serde(flatten)]
    rest: Value,
}

pub(super) fn page(state: &AdminState, rest: Value) -> Response {
    let now = time::rfc3339(time::now());
    render(&Page { server_id: &state.info.server_id, server_name: None, now, rest })
}

pub(super) fn routes(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    query.details("subs")?;
    let server_name = Some(state.info.server_name.as_str());
    let now = time::rfc3339(time::now());
    let rest = json!({ "num_routes": 0, "routes": [] });
    Ok(render(&Page { server_id: &state.info.server_id, server_name, now, rest }))
}

pub(super) fn gateways(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    query.boolean("accs")?;
    Ok(page(state, json!({ "outbound_gateways": {}, "inbound_gateways": {} })))
}

pub(super) fn leaf_nodes(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    query.boolean("subs")?;
    Ok(page(state, json!({ "leafnodes": 0, "leafs": [] })))
}
