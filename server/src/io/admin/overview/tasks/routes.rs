//! Checks a request's method and parameters, and passes it on.

use super::account::{Account, Viewer, problem};
use super::{board, changes, detail, list, output, questions};
use crate::io::admin::http::{Method, Request};
use crate::io::admin::overview::table;
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, JSON, Response};
use serde_json::Value;
use std::sync::atomic::Ordering;

const PATH: &str = "/overview/tasks";

pub fn is_path(path: &str) -> bool {
    path.starts_with(PATH)
}

/// Whether a path only reads tasks.
pub fn is_view(path: &str) -> bool {
    matches!(path.strip_prefix(PATH), Some("" | "/show" | "/output" | "/board"))
}

pub(in crate::io::admin) async fn answer(
    state: &AdminState,
    request: &Request,
    path: &str,
    query: &Query<'_>,
    viewer: Viewer,
) -> Response {
    let page = route(state, request, &path[PATH.len()..], query, viewer).await;
    page.map_or_else(|refusal| refusal, |page| (200, JSON, page.to_string()))
}

async fn route(
    state: &AdminState,
    request: &Request,
    name: &str,
    query: &Query<'_>,
    viewer: Viewer,
) -> Result<Value, Response> {
    let (is_change, parameters) = match name {
        "" => (false, [&list::PARAMETERS[..], &table::PARAMETERS].concat()),
        "/show" => (false, vec!["id"]),
        "/output" => (false, vec!["id", "cursor"]),
        "/board" => (false, vec![]),
        "/retry" => (true, vec!["key", "only_awaited"]),
        "/cancel" => (true, vec!["key"]),
        "/answer" => (true, vec!["key", "question"]),
        _ => {
            let routes = "board, show, output, retry, cancel and answer";
            return Err(problem(404, format!("not found: tasks have the routes {routes}")));
        }
    };
    if is_change != (request.method == Method::Post) {
        return Err(problem(405, "method not allowed: use POST to change a task, and otherwise GET"));
    }
    let unknown = query.only(|name| name != "account" && !parameters.contains(&name));
    if !unknown.is_empty() {
        let known = [&parameters[..], &["account"]].concat().join(", ");
        return Err(problem(400, format!("unknown parameter in {unknown:?}: use {known}")));
    }
    if !state.ready.load(Ordering::Relaxed) {
        return Err(problem(503, "the server is starting"));
    }
    let account = &Account::select(state, query.text("account").as_deref(), viewer).await?;
    let id = || query.text("id").ok_or_else(|| problem(400, "select a task with ?id=ID"));
    match name {
        "" => list::page(account, query).await,
        "/board" => board::show(account).await,
        "/answer" => questions::answer(account, query, &request.body).await,
        "/show" => detail::show(account, &id()?).await,
        "/output" => output::read(account, &id()?, query.text("cursor").as_deref()).await,
        _ => changes::apply(account, &name[1..], query).await,
    }
}
