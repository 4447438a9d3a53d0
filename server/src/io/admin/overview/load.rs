//! The tables of `/shards`, `/subjects`, `/stalls` and `/hints`.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table, items};
use crate::io::admin::diagnostics;
use crate::io::admin::query::Query;
use crate::io::admin::state::{AdminState, Response};
use serde_json::{Value, json};

const OVERLOADED: f64 = 0.85;

pub const SHARDS: Layout = Layout {
    name: "shards",
    title: "Shards",
    sort: "shard",
    note: "The last 10 s. Work: share of all shards. On IRQ: clients on their packets' CPU. \
           p50: time in server.",
    empty: "The shards are starting.",
    columns: &[
        Column("shard", "Shard", Id),
        Column("busy", "Busy", Share),
        Column("work_share", "Work", Share),
        Column("connections", "Clients", Count),
        Column("on_packet_cpu", "On IRQ", Share),
        Column("messages_in_per_second", "In/s", Count),
        Column("messages_out_per_second", "Out/s", Count),
        Column("p50_seconds", "p50", Latency),
        Column("p99_seconds", "p99", Latency),
        Column("drops_per_second", "Drops/s", Count),
        Column("outbox_bytes", "Backlog", Bytes),
        Column("memory_bytes", "Memory", Bytes),
        Column("publishers_paused", "Paused", Count),
        Column("stalls", "Stalls", Count),
        Column("run_queue", "CPU wait", Share),
        Column("spin", "Spin", Share),
        Column("sleep", "Sleep", Share),
        Column("p999_seconds", "p99.9", Latency),
        Column("lanes", "p99 by lane", Text),
    ],
};

pub const SUBJECTS: Layout = Layout {
    name: "subjects",
    title: "Subjects",
    sort: "messages_per_second",
    note: "The busiest subjects, estimated from samples.",
    empty: "No recent message was sampled.",
    columns: &[
        Column("subject", "Subject", Text),
        Column("messages_per_second", "Messages/s", Count),
        Column("bytes_per_second", "Bytes/s", Bytes),
        Column("account", "Account", Text),
    ],
};

pub const DROPS: Layout = Layout {
    name: "drops",
    title: "Drops",
    sort: "messages",
    note: "The subjects that have lost the most messages since the start.",
    empty: "No message has been dropped.",
    columns: &[
        Column("subject", "Subject", Text),
        Column("messages", "Dropped", Count),
        Column("reason", "Reason", Text),
        Column("account", "Account", Text),
    ],
};

pub const STALLS: Layout = Layout {
    name: "stalls",
    title: "Stalls",
    sort: "",
    note: "Times when a shard served no client, newest first.",
    empty: "No shard has stalled.",
    columns: &[
        Column("age_seconds", "Ago", Seconds),
        Column("shard", "Shard", Id),
        Column("seconds", "Length", Seconds),
        Column("cause", "Cause", Text),
        Column("detail", "Detail", Text),
        Column("time", "Time", Text),
    ],
};

pub const HINTS: Layout = Layout {
    name: "hints",
    title: "Hints",
    sort: "",
    note: "Current problems and trends, most severe first.",
    empty: "Nothing needs attention.",
    columns: &[
        Column("severity", "Severity", Text),
        Column("summary", "Finding", Text),
        Column("advice", "Advice", Text),
        Column("runbook", "Runbook", Text),
    ],
};

pub fn source(state: &AdminState, path: &str) -> Result<Value, Response> {
    match diagnostics::page(state, path, &Query(if path == "/subjects" { "limit=200" } else { "" })) {
        (200, _, body) => Ok(serde_json::from_str(&body).expect("the page is JSON")),
        refusal => Err(refusal),
    }
}

pub fn is_overloaded(shard: &Value) -> bool {
    shard["busy"].as_f64() >= Some(OVERLOADED)
}

pub fn shards(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    for shard in items(&source(state, "/shards")?["shards"]) {
        let mut row = shard.clone();
        for percentile in ["p50", "p99", "p999"] {
            row[format!("{percentile}_seconds")] = shard["latency"][percentile].clone();
        }
        let used = items(&shard["lanes"]).filter(|lane| lane["p99"].is_number());
        let lanes =
            used.map(|lane| format!("{} {}", Text.format(&lane["lane"]), Latency.format(&lane["p99"])));
        row["lanes"] = lanes.collect::<Vec<_>>().join(", ").into();
        table.push(&shard["shard"], is_overloaded(shard), row);
    }
    Ok(())
}

pub fn subjects(state: &AdminState, list: &str, table: &mut Table) -> Result<(), Response> {
    for one in items(&source(state, "/subjects")?[list]) {
        table.push([&one["account"], &one["subject"], &one["reason"]], false, one.clone());
    }
    Ok(())
}

pub fn stalls(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    for stall in items(&source(state, "/stalls")?["stalls"]) {
        let mut row = stall.clone();
        row["age_seconds"] = json!(stall["age_seconds"].as_f64().map(f64::round));
        table.push([&stall["shard"], &stall["time"], &stall["seconds"]], false, row);
    }
    Ok(())
}

pub fn hints(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    for hint in items(&source(state, "/hints")?["hints"]) {
        table.push(&hint["id"], hint["severity"] == "critical", hint.clone());
    }
    Ok(())
}
