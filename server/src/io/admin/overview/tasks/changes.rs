//! Retries or cancels the tasks that a view has shown. A key includes the generation, so that a second click
//! does not retry a task that has failed again meanwhile.

use super::account::{Account, Pending, encode, problem, text_of};
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::REQUEST_TIME_MAX;
use crate::io::admin::state::Response;
use ringbolt_streams::task_protocol::{EXISTED, GENERATION, ID, ONLY_AWAITED, decode};
use serde_json::{Value, json};
use tokio::time::{Instant, timeout_at};

/// `GENERATION:CAPABILITY:ID`, with the id percent-encoded, so that no view escapes any of it.
pub fn key(status: &Value) -> String {
    format!("{}:{}:{}", status["generation"], text_of(status, "capability"), encode(text_of(status, "id")))
}

/// The generation, the capability and the encoded id.
pub fn split_key(key: &str) -> Option<[&str; 3]> {
    Vec::from_iter(key.split(':')).try_into().ok()
}

/// The limit on a request's head bounds the number of keys.
pub async fn apply(account: &Account<'_>, verb: &str, query: &Query<'_>) -> Result<Value, Response> {
    let keys: Vec<_> = form_urlencoded::parse(query.0.as_bytes()).filter(|(name, _)| name == "key").collect();
    let tasks: Option<Vec<[&str; 3]>> = keys.iter().map(|(_, key)| split_key(key)).collect();
    let tasks = tasks.filter(|tasks| !tasks.is_empty());
    let tasks = tasks.ok_or_else(|| problem(400, "select each task with key=GENERATION:CAPABILITY:ID"))?;
    // A parent that has gone on without its failed child may have done the child's work in another way.
    let only_awaited = if query.boolean("only_awaited")? { "true" } else { "" };
    let send = |&[generation, capability, id]: &[&str; 3]| {
        account.send(verb, capability, &[(ID, id), (GENERATION, generation), (ONLY_AWAITED, only_awaited)])
    };
    let requests: Vec<_> = tasks.iter().map(send).collect();
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    let mut changed = 0;
    let mut refused = Vec::new();
    for ([generation, _, id], request) in tasks.iter().zip(requests) {
        let outcome = timeout_at(deadline, has_changed(verb, generation, request)).await;
        match outcome.unwrap_or_else(|_| Err(problem(503, "the leader of the tasks did not respond in time")))
        {
            Ok(has_changed) => changed += usize::from(has_changed),
            Err((status, _, error)) => {
                let mut refusal = json!({ "id": decode(id.as_bytes()), "error": error.trim() });
                if status == 503 {
                    refusal["unknown"] = true.into();
                }
                refused.push(refusal);
            }
        }
    }
    Ok(json!({ "changed": changed, "unchanged": tasks.len() - changed - refused.len(), "refused": refused }))
}

/// A task also counts if the retry or the cancellation of its parent has reached it first.
async fn has_changed(verb: &str, shown: &str, request: Result<Pending, Response>) -> Result<bool, Response> {
    let answer = request?.answer().await?;
    let status = answer.json();
    if verb == "cancel" {
        return Ok(status["state"] == "canceled");
    }
    let is_next = shown.parse().is_ok_and(|shown: u64| status["generation"] == shown.saturating_add(1));
    Ok(is_next || answer.header(EXISTED).is_none())
}
