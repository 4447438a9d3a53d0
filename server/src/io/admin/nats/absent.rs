//! Pages about what this server does not have: what nats-server answers where none of it is configured.

use super::super::query::Query;
use super::super::state::{AdminState, Answer};
use super::layout::shown;
use super::time;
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

pub(super) fn page(state: &AdminState, rest: Value) -> Answer {
    let now = time::rfc3339(time::now());
    shown(&Page { server_id: &state.facts.server_id, server_name: None, now, rest })
}

pub(super) fn routes(state: &AdminState, query: &Query<'_>) -> Result<Answer, Answer> {
    query.details("subs")?;
    let server_name = Some(state.facts.server_name.as_str());
    let now = time::rfc3339(time::now());
    let rest = json!({ "num_routes": 0, "routes": [] });
    Ok(shown(&Page { server_id: &state.facts.server_id, server_name, now, rest }))
}

pub(super) fn gateways(state: &AdminState, query: &Query<'_>) -> Result<Answer, Answer> {
    query.boolean("accs")?;
    Ok(page(state, json!({ "outbound_gateways": {}, "inbound_gateways": {} })))
}

pub(super) fn leaf_nodes(state: &AdminState, query: &Query<'_>) -> Result<Answer, Answer> {
    query.boolean("subs")?;
    Ok(page(state, json!({ "leafnodes": 0, "leafs": [] })))
}
