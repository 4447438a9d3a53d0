//! The headline figures and the state of the server.

use super::columns::Unit::{self, *};
use super::table::{Layout, items};
use super::tasks::{self, Viewer};
use super::{clients, load, peers, queues, storage};
use crate::io::admin::state::{AdminState, Response};
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::Instant;

pub const TABLES: [&Layout; 14] = [
    &clients::CONNECTIONS,
    &load::SHARDS,
    &load::SUBJECTS,
    &load::DROPS,
    &storage::STREAMS,
    &storage::CONSUMERS,
    &queues::QUEUES,
    &tasks::TASKS,
    &storage::DEAD_LETTERS,
    &peers::NODES,
    &peers::AGENTS,
    &clients::CLOSED,
    &load::STALLS,
    &load::HINTS,
];

pub fn summary(state: &AdminState, stuck: Option<usize>, viewer: Viewer) -> Result<Value, Response> {
    let (load, hints) = (load::source(state, "/shards")?, load::source(state, "/hints")?["hints"].take());
    let stuck = stuck.filter(|_| !state.draining.load(Ordering::Relaxed)).map(|shard| {
        json!({
            "id": "stuck", "severity": "critical", "kind": "fault",
            "summary": format!("Shard {shard} is not responding."),
            "advice": "Restart the server if this lasts.",
            "runbook": "docs/operating/monitoring.md#probes",
        })
    });
    let hints: Value = stuck.into_iter().chain(items(&hints).cloned()).map(with_table).collect();
    let has_hint = |key: &str, value: &str| items(&hints).any(|hint| hint[key] == value);
    let states = [
        (!state.ready.load(Ordering::Relaxed), "starting"),
        (state.draining.load(Ordering::Relaxed), "draining"),
        (has_hint("severity", "critical"), "critical"),
        (has_hint("severity", "warning") || state.streams_problem().is_some(), "warning"),
    ];
    let sum = state.sum();
    let has_alert = |name| match name {
        _ if has_hint("table", name) => true,
        "shards" => items(&load["shards"]).any(load::is_overloaded),
        "drops" => total(&load, "drops_per_second") > 0.0,
        "streams" => state.streams_problem().is_some() || sum.get(Counter::ClusterUnderReplicated) > 0,
        "dead-letters" => sum.get(Counter::DeadLettersKept) > 0,
        "nodes" => sum.get(Counter::ClusterNodesDown) + sum.get(Counter::ClusterNodesUnhealthy) > 0,
        _ => false,
    };
    let tab = |one: &Layout| json!({ "name": one.name, "title": one.title, "alert": has_alert(one.name) });
    let is_slow = has_hint("id", "latency") || has_hint("id", "slow_publishes");
    let tasks = task_summary(state, viewer);
    let mut tables = TABLES;
    if tasks["exist"] == true {
        tables.sort_by_key(|one| one.name != tasks::TASKS.name);
    }
    let mut page = json!({
        "server": state.info.server_name, "version": env!("CARGO_PKG_VERSION"),
        "uptime": Seconds.format(&state.running_since.elapsed().as_secs().into()),
        "status": states.iter().find(|(applies, _)| *applies).map_or("healthy", |found| found.1),
        "figures": figures(&load, is_slow, sum.get(Counter::EmergencyLevel) > 0),
        "busy": items(&load["shards"]).map(|shard| shard["busy"].as_f64().unwrap_or(0.0)).collect::<Value>(),
        "hints": hints, "tables": tables.map(tab), "tasks": tasks,
    });
    if viewer == Viewer::OnlyTasks {
        page = about_tasks(&page);
    }
    Ok(page)
}

/// What the views need to show tasks. Other hints can name queues, subjects and clients.
fn about_tasks(page: &Value) -> Value {
    let select = |list: &str, member: &str| -> Value {
        items(&page[list]).filter(|item| item[member] == tasks::TASKS.name).cloned().collect()
    };
    json!({
        "server": page["server"], "version": page["version"], "uptime": page["uptime"],
        "status": page["status"], "figures": [], "busy": [], "hints": select("hints", "table"),
        "tables": select("tables", "name"), "tasks": page["tasks"],
    })
}

/// The page opens with tasks only if it can read them, because a refusal counts as a failed login.
fn task_summary(state: &AdminState, viewer: Viewer) -> Value {
    let needs_token = viewer == Viewer::Stranger;
    let watch = state.queues.watch();
    let failed = watch.failed_in_hour(Instant::now());
    json!({ "exist": watch.has_tasks(), "need_token": needs_token, "failed_in_last_hour": failed })
}

/// Adds the table that has the details of a problem, if there is one.
fn with_table(mut hint: Value) -> Value {
    let says = |words| hint["summary"].as_str().is_some_and(|summary| summary.contains(words));
    let table = match hint["id"].as_str().unwrap_or_default() {
        "slow_consumer" if says("disconnected") && !says("queued") => clients::CLOSED,
        "slow_consumer" | "connection_limit" | "refused_connections" => clients::CONNECTIONS,
        "stuck" | "busy_shard" | "cpu_contention" | "latency" | "memory_pressure" => load::SHARDS,
        "drops" => load::DROPS,
        "stalls" => load::STALLS,
        "storage" | "storage_limit" => storage::STREAMS,
        "stuck_queue" => queues::QUEUES,
        "failed_tasks" | "stopped_schedules" => tasks::TASKS,
        "dead_letters" => storage::DEAD_LETTERS,
        "no_leader" | "replication" => peers::NODES,
        _ => return hint,
    };
    hint["table"] = table.name.into();
    hint
}

fn total(load: &Value, key: &str) -> f64 {
    items(&load["shards"]).filter_map(|shard| shard[key].as_f64()).fold(0.0, |sum, more| sum + more)
}

/// The title and the percentiles of what clients wait for longest. Quick deliveries alone would hide a slow
/// disk or slow replication.
fn slowest(load: &Value) -> (&'static str, &Value) {
    let publishes = ["unreplicated", "replicated"].map(|kind| ("Publish p99", &load["publishes"][kind]));
    publishes.into_iter().fold(("Delivery p99", &load["latency"]), |slowest, next| {
        if next.1["p99"].as_f64() > slowest.1["p99"].as_f64() { next } else { slowest }
    })
}

fn figures(load: &Value, is_slow: bool, lacks_memory: bool) -> [Value; 6] {
    let figure = |key: &str, title: &str, unit: Unit, value: &Value, detail: String, alert: bool| {
        let text = unit.format(value);
        json!({ "key": key, "title": title, "value": value, "text": text, "detail": detail, "alert": alert })
    };
    let sum =
        |key, title, unit, detail, alert| figure(key, title, unit, &total(load, key).into(), detail, alert);
    let text = |unit: Unit, key| unit.format(&total(load, key).into());
    let ((title, latency), has_drops) = (slowest(load), total(load, "drops_per_second") > 0.0);
    let median = format!("p50 {}", Latency.format(&latency["p50"]));
    [
        sum("messages_in_per_second", "Msgs in/s", Count, text(Bytes, "bytes_in_per_second") + "/s", false),
        sum(
            "messages_out_per_second",
            "Msgs out/s",
            Count,
            text(Bytes, "bytes_out_per_second") + "/s",
            false,
        ),
        figure("latency_p99_seconds", title, Latency, &latency["p99"], median, is_slow),
        sum("drops_per_second", "Drops/s", Count, text(Count, "publishers_paused") + " paused", has_drops),
        sum("connections", "Clients", Count, text(Count, "subscriptions") + " subs", false),
        sum("memory_bytes", "Memory", Bytes, format!("of {}", text(Bytes, "memory_bytes_max")), lacks_memory),
    ]
}
