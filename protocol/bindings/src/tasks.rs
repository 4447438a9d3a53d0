//! The options and the status of tasks as JSON. Durations are seconds, or text such as "10m".

use crate::json;
use crate::options::{choose, duration};
use crate::source::unix_nanos;
use ringbolt_client::tasks::{
    AttemptError, Config, Filter, QueueOptions, Status, Submission, TaskOptions, WaitsFor, WorkerOptions,
};
use ringbolt_client::{Error, Priority, Result};
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

const PRIORITIES: [(&str, Priority); 5] = [
    ("critical", Priority::Critical),
    ("high", Priority::High),
    ("normal", Priority::Normal),
    ("low", Priority::Low),
    ("background", Priority::Background),
];

pub fn config(text: &str) -> Result<Config> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        replicas: Option<usize>,
        max_age: Option<Value>,
    }
    let Fields { replicas, max_age } = json::parse(text)?;
    Ok(Config { replicas, max_age: time("max_age", max_age)? })
}

pub fn submission(text: &str) -> Result<TaskOptions> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        id: Option<String>,
        key: Option<String>,
        priority: Option<String>,
        deadline: Option<Value>,
        timeout: Option<Value>,
        headers: Option<BTreeMap<String, String>>,
    }
    let Fields { id, key, priority, deadline, timeout, headers } = json::parse(text)?;
    let priority = choose("priority", priority.as_deref().unwrap_or("normal"), &PRIORITIES)?;
    let mut options =
        TaskOptions::from(Submission { id, key, priority, deadline: time("deadline", deadline)? });
    options.timeout = time("timeout", timeout)?;
    headers.iter().flatten().try_for_each(|(name, value)| options.headers.append(name, value))?;
    Ok(options)
}

/// The deadline of a retry.
pub fn retry_options(text: &str) -> Result<Option<Duration>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        deadline: Option<Value>,
    }
    time("deadline", json::parse::<Fields>(text)?.deadline)
}

pub fn filter(state: Option<&str>, capability: Option<&str>) -> Result<Filter> {
    let mut filter = Filter::new();
    filter.state = state.map(str::parse).transpose()?;
    filter.capability = capability.map(str::to_owned);
    Ok(filter)
}

pub fn worker_options(text: &str) -> Result<(WorkerOptions, QueueOptions)> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        name: Option<String>,
        concurrency: Option<usize>,
        attempts: Option<u32>,
        wait: Option<Value>,
        backoff: Option<Value>,
        timeout: Option<Value>,
    }
    let Fields { name, concurrency, attempts, wait, backoff, timeout } = json::parse(text)?;
    let (first, longest) = match backoff {
        Some(Value::Array(range)) if range.len() == 2 => (range.first().cloned(), range.last().cloned()),
        fixed => (fixed.clone(), fixed),
    };
    let mut queue = QueueOptions::new();
    queue.backoff = time("backoff", first)?.zip(time("backoff", longest)?);
    queue.timeout = time("timeout", timeout)?;
    let concurrency = concurrency.unwrap_or(1);
    Ok((WorkerOptions { name, concurrency, attempts, wait: time("wait", wait)? }, queue))
}

/// Omits the result, which need not be text.
pub fn status(status: &Status) -> Value {
    json!({
        "id": status.id,
        "capability": status.capability,
        "state": status.state.to_string(),
        "generation": status.generation,
        "attempt": status.attempt,
        "worker": status.worker,
        "submitted_ns": status.submitted.map(unix_nanos),
        "deadline_ns": status.deadline.map(unix_nanos),
        "finished_ns": status.finished.map(unix_nanos),
        "reason": status.reason,
        "error": status.error,
        "errors": Vec::from_iter(status.errors.iter().map(attempt_error)),
        "waits_for": status.waits_for.as_ref().map(waits_for),
    })
}

fn waits_for(WaitsFor { cause, scope, until, similar, text, .. }: &WaitsFor) -> Value {
    let until = until.map(unix_nanos);
    json!({ "cause": cause, "scope": scope, "until_ns": until, "similar": similar, "text": text })
}

fn attempt_error(error: &AttemptError) -> Value {
    json!({
        "generation": error.generation,
        "attempt": error.attempt,
        "worker": error.worker,
        "time_ns": error.time.map(unix_nanos),
        "cause": error.cause,
        "error": error.error,
        "detail": error.detail,
    })
}

fn time(name: &str, value: Option<Value>) -> Result<Option<Duration>> {
    let Some(value) = value else { return Ok(None) };
    let time = duration(value.as_str().unwrap_or(&value.to_string()));
    time.map(Some).ok_or_else(|| {
        Error::Invalid(format!("{name} must be seconds, or a duration such as \"10m\", not {value}"))
    })
}
