//! Describes and answers the questions of tasks. An answer names the question that its viewer has seen, so a
//! second click or a stale page cannot answer the task's next question.

use super::account::{Account, lines, problem, text_of};
use super::changes::{self, split_key};
use crate::io::admin::query::Query;
use crate::io::admin::state::Response;
use ringbolt_streams::task_protocol::{EXISTED, ID, QUESTION, SIGNAL_ID};
use serde_json::{Value, json};
use twox_hash::XxHash3_64;

/// Returns `None` unless the task waits for a signal.
pub fn describe(status: &Value) -> Option<Value> {
    let waiting = &status["waiting"];
    Some(json!({
        "key": changes::key(status), "question": waiting["question"].as_str()?, "id": status["id"],
        "capability": status["capability"], "tenant": text_of(status, "tenant"), "signal": waiting["signal"],
        "note": lines(text_of(waiting, "note")),
    }))
}

pub async fn answer(account: &Account<'_>, query: &Query<'_>, data: &[u8]) -> Result<Value, Response> {
    let key = query.text("key").unwrap_or_default();
    let [_, capability, id] =
        split_key(&key).ok_or_else(|| problem(400, "select the task with key=GENERATION:CAPABILITY:ID"))?;
    let question =
        query.text("question").ok_or_else(|| problem(400, "name the question with question=TOKEN"))?;
    // With this id, a repeat after a lost response succeeds, and another text for the same question does not.
    let signal_id = format!("view-{:016x}", XxHash3_64::oneshot(data));
    let options = [(ID, id), (QUESTION, &question), (SIGNAL_ID, &signal_id)];
    let sent = account.send_data("signal", capability, &options, data)?;
    match sent.conditional_answer().await {
        Ok(answer) => Ok(json!({ "changed": u8::from(answer.header(EXISTED).is_none()) })),
        Err((412, _, why)) => {
            Err(problem(412, format!("the question is no longer open, so nothing was sent: {}", why.trim())))
        }
        Err(refusal) => Err(refusal),
    }
}
