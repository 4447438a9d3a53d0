//! The client's answers as JSON, for the patterns of a scenario.

use super::format::{Object, check};
use ringbolt_client::tasks::{Changes, Inspection, Rate, Schedule, Settings, Status, TenantLimits};
use ringbolt_client::{Bytes, Error};
use serde_json::{Value, json};
use std::time::SystemTime;

pub fn text(bytes: &Bytes) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

fn hours_until(time: SystemTime) -> u64 {
    (time.duration_since(SystemTime::now()).unwrap_or_default().as_secs() + 1800) / 3600
}

pub fn status(own: &Status) -> Value {
    json!({
        "id": own.id, "capability": own.capability, "tenant": own.tenant, "state": own.state.to_string(),
        "generation": own.generation, "deleted": own.deleted, "reason": own.reason, "error": own.error,
        "result": own.result.as_ref().map(text).unwrap_or_default(),
        "causes": Vec::from_iter(own.errors.iter().map(|error| &error.cause)),
        "waiting": own.waiting.as_ref().map(|it| {
            json!({"signal": it.signal, "note": it.note, "until": it.until.map(hours_until)})
        }),
        "blocked": own.blocked.as_ref().map(|it| {
            json!({"key": it.key, "holder": it.holder, "deadlock": it.deadlock})
        }),
    })
}

pub fn check_end(found: &Status, mut end: Object) {
    end.entry("error").and_modify(|part| *part = format!("~{}", part.as_str().unwrap()).into());
    check(&status(found), &end.into());
    assert_eq!(found.deleted, matches!(found.outcome(), Some(Err(Error::Api { code: 404, .. }))));
}

pub fn inspection(own: &Inspection) -> Value {
    let taken = own.taken.iter().map(|it| {
        json!({"name": it.name, "number": it.number, "step": it.step, "data": it.data.as_ref().map(text)})
    });
    json!({
        "status": status(&own.status), "input": own.input.as_ref().map(text), "key": own.key,
        "headers": own.headers, "checkpoint": own.checkpoint.as_ref().map(text),
        "taken": Value::from_iter(taken),
    })
}

pub fn changes(own: Changes) -> Value {
    json!({
        "changed": own.changed, "unreachable": own.unreachable, "skipped": Value::from_iter(own.skipped),
        "refused": Value::from_iter(own.refused.iter().map(|(id, error)| (id, error.to_string()))),
    })
}

pub fn settings(own: &Settings) -> Value {
    let rate = |rate: Option<Rate>| rate.map(|rate| rate.to_string());
    let limits =
        |it: &TenantLimits| json!({"rate": rate(it.rate), "concurrency": it.concurrency, "tasks": it.tasks});
    let pauses = own.pauses.iter().map(|it| json!({"task": it.task, "scope": it.scope, "tenant": it.tenant}));
    json!({
        "rate": rate(own.rate), "concurrency": own.concurrency, "keep": own.keep,
        "wait": own.ack_wait.as_millis(), "attempt_timeout": own.timeout.map(|time| time.as_millis()),
        "tenant": limits(&own.tenant), "pauses": Value::from_iter(pauses),
        "tenants": Value::from_iter(own.tenants.iter().map(|(name, it)| (name, limits(it)))),
    })
}

pub fn schedule(own: &Schedule) -> Value {
    json!({
        "name": own.name, "time_zone": own.time_zone, "overlap": own.overlap.to_string(),
        "next": own.next.map(hours_until),
    })
}

/// The word for an error in the member `fails`.
pub fn kind(error: &Error) -> String {
    match error {
        Error::Invalid(_) => "invalid".into(),
        Error::TimedOut => "timeout".into(),
        Error::StaleAnswer(_) => "stale".into(),
        Error::Api { code: 404, .. } => "not_found".into(),
        Error::Api { code, .. } => code.to_string(),
        other => format!("{other:?}"),
    }
}
