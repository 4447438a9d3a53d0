//! The options and the status of tasks as JSON. Durations are seconds, or text such as "10m".

use crate::json;
use crate::options::{choose, duration};
use crate::source::unix_nanos;
use ringbolt_client::tasks::{Config, Status, Submission, WorkerOptions};
use ringbolt_client::{Error, Priority, Result};
use serde::Deserialize;
use serde_json::{Value, json};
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

pub fn submission(text: &str) -> Result<Submission> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        id: Option<String>,
        key: Option<String>,
        priority: Option<String>,
        deadline: Option<Value>,
    }
    let Fields { id, key, priority, deadline } = json::parse(text)?;
    let priority = choose("priority", priority.as_deref().unwrap_or("normal"), &PRIORITIES)?;
    Ok(Submission { id, key, priority, deadline: time("deadline", deadline)? })
}

pub fn worker_options(text: &str) -> Result<WorkerOptions> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Fields {
        name: Option<String>,
        concurrency: Option<usize>,
        attempts: Option<u32>,
        wait: Option<Value>,
    }
    let Fields { name, concurrency, attempts, wait } = json::parse(text)?;
    Ok(WorkerOptions { name, concurrency: concurrency.unwrap_or(1), attempts, wait: time("wait", wait)? })
}

/// Omits the result, which need not be text.
pub fn status(status: &Status) -> Value {
    json!({
        "id": status.id,
        "capability": status.capability,
        "state": status.state.to_string(),
        "attempt": status.attempt,
        "worker": status.worker,
        "submitted_ns": status.submitted.map(unix_nanos),
        "deadline_ns": status.deadline.map(unix_nanos),
        "finished_ns": status.finished.map(unix_nanos),
        "reason": status.reason,
        "error": status.error,
    })
}

fn time(name: &str, value: Option<Value>) -> Result<Option<Duration>> {
    let Some(value) = value else { return Ok(None) };
    let time = duration(value.as_str().unwrap_or(&value.to_string()));
    time.map(Some).ok_or_else(|| {
        Error::Invalid(format!("{name} must be seconds, or a duration such as \"10m\", not {value}"))
    })
}
