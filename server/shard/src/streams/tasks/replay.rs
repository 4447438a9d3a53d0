//! Replays the dead letter of a task as a retry. Publishing its job again would not run it, because the task
//! has ended.

use super::request::{TaskRequest, status_of};
use crate::base::ids::Nanos;
use crate::streams::dead_letters::part;
use ringbolt_protocol::headers::{self, DELIVERED, MESSAGE_ID, UNROUTABLE};
use ringbolt_streams::task_protocol::{
    EXISTED, GENERATION, ID, JOBS, ONLY_AWAITED, PARENT, REQUESTS, RETRY_INPUT, SINCE, is_capability,
    queue_stream,
};
use ringbolt_streams::without_headers;
use serde_json::Value;

pub fn get_request(id: &str) -> TaskRequest {
    let mut block = Vec::new();
    headers::with(b"", &[(ID, id.as_bytes())], &mut block);
    (format!("{REQUESTS}get"), block, Vec::new())
}

/// Makes a request count as sent at this time, so that it starts no task which is deleted later.
pub fn sent_since((subject, earlier, payload): TaskRequest, since: Nanos) -> TaskRequest {
    let mut block = Vec::new();
    headers::with(&earlier, &[(SINCE, since.0.to_string().as_bytes())], &mut block);
    (subject, block, payload)
}

/// The job in the dead letter of a task.
#[derive(PartialEq, Eq, Debug)]
pub struct FailedJob {
    pub id: String,
    capability: String,
    headers: Vec<u8>,
    input: Vec<u8>,
}

impl FailedJob {
    /// Reads a dead letter in API format. Returns `None` unless the queue of a capability has written it.
    pub fn of(letter: &Value) -> Option<FailedJob> {
        let subject = letter["subject"].as_str()?.splitn(3, '.').nth(2)?;
        let capability = subject.strip_prefix(JOBS).filter(|name| is_capability(name))?;
        // An in-memory group writes this header, and keeps the publisher's message id.
        let block = part(letter, "hdrs").filter(|block| headers::find(block, DELIVERED).is_none())?;
        let owner = format!("{}:", queue_stream(capability));
        headers::find(&block, MESSAGE_ID).filter(|id| id.starts_with(owner.as_bytes()))?;
        Some(FailedJob {
            id: str::from_utf8(headers::find(&block, ID)?).ok()?.to_owned(),
            capability: capability.to_owned(),
            headers: without_headers(&headers::without_owned(&block)?, &["Nats-", UNROUTABLE]),
            input: part(letter, "data")?,
        })
    }

    /// The retry, from the answer to `get`. Only a task that has failed or has no records runs again: one
    /// that a client has canceled or retried since stays as it is.
    ///
    /// So does a child for which its parent does not wait, because the parent may have had the work done
    /// another way.
    pub fn retry_request(&self, answer: &[u8]) -> Option<TaskRequest> {
        let (generation, has_parent) = if is_unknown(answer) {
            (String::new(), false)
        } else {
            let status: Value = serde_json::from_slice(split(answer).1).ok()?;
            let generation = status["generation"].as_u64().unwrap_or(1).to_string();
            (status["state"] == "failed").then_some((generation, status["parent"].is_string()))?
        };
        // A child that has lost its records would run as a task of its own, for which no parent waits.
        if !has_parent && headers::find(&self.headers, PARENT).is_some() {
            return None;
        }
        let header_bytes = self.headers.len().to_string();
        let only_awaited = if has_parent { "true" } else { "" };
        let lines = [
            (ID, &*self.id),
            (GENERATION, &generation),
            (RETRY_INPUT, &header_bytes),
            (ONLY_AWAITED, only_awaited),
        ];
        let mut block = Vec::new();
        headers::with(b"", &lines.map(|(name, value)| (name, value.as_bytes())), &mut block);
        let payload = [&self.headers[..], &self.input].concat();
        Some((format!("{REQUESTS}retry.{}", self.capability), block, payload))
    }
}

/// Whether the answer to `get` says that the task has no records.
pub fn is_unknown(answer: &[u8]) -> bool {
    status_of(answer) == Some(404)
}

/// Whether the answer to a retry shows that it has started the task. It is empty after a timeout.
pub fn has_started(answer: &[u8]) -> bool {
    !answer.is_empty() && status_of(answer).is_none() && headers::find(split(answer).0, EXISTED).is_none()
}

/// The header block and the body of an answer in JSON.
fn split(answer: &[u8]) -> (&[u8], &[u8]) {
    const END: &[u8] = b"\r\n\r\n";
    let end = answer.windows(END.len()).position(|window| window == END);
    answer.split_at(end.map_or(0, |end| end + END.len()))
}
