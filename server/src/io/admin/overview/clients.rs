//! The tables of open and closed connections.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table};
use crate::io::admin::nats::connections;
use crate::io::admin::state::{AdminState, Response};
use crate::io::os::clock::unix_nanos;
use ringbolt_shard::auth::Protocol;
use ringbolt_shard::monitoring::connections::ConnectionReport;
use serde_json::{Value, json};
use std::cmp::Reverse;
use tokio::task::yield_now;

/// Subscriptions are listed for this many connections, those with the largest backlog.
const WITH_PATTERNS_MAX: usize = 200;
const ROWS_AT_ONCE: usize = 256;
const ORDINARY_ENDS: [&str; 3] = ["Client Closed", "Read Error", "Server Shutdown"];

pub const CONNECTIONS: Layout = Layout {
    name: "connections",
    title: "Connections",
    sort: "pending_bytes",
    note: "Backlog is what a client has yet to read. Slow consumers are marked.",
    empty: "No client is connected.",
    columns: &[
        Column("cid", "ID", Id),
        Column("name", "Name", Text),
        Column("pending_bytes", "Backlog", Bytes),
        Column("messages_in_per_second", "In/s", CountRate),
        Column("messages_out_per_second", "Out/s", CountRate),
        Column("subscriptions", "Subs", Count),
        Column("subjects", "Subscribed to", Text),
        Column("address", "Address", Text),
        Column("bytes_in_per_second", "Bytes in/s", ByteRate),
        Column("bytes_out_per_second", "Bytes out/s", ByteRate),
        Column("uptime_seconds", "Up", Seconds),
        Column("rtt_seconds", "RTT", Seconds),
        Column("shard", "Shard", Id),
        Column("account", "Account", Text),
        Column("user", "User", Text),
        Column("client", "Client", Text),
    ],
};

pub const CLOSED: Layout = Layout {
    name: "closed",
    title: "Closed",
    sort: "",
    note: "Recently closed NATS connections. Those that the server ended are marked.",
    empty: "No NATS connection has closed.",
    columns: &[
        Column("cid", "ID", Id),
        Column("name", "Name", Text),
        Column("reason", "Reason", Text),
        Column("age_seconds", "Ago", Seconds),
        Column("uptime_seconds", "Lasted", Seconds),
        Column("address", "Address", Text),
        Column("account", "Account", Text),
        Column("user", "User", Text),
        Column("client", "Client", Text),
    ],
};

/// The backlog from which a client counts as slow.
fn slow_bytes(state: &AdminState) -> usize {
    (state.settings().outbox_bytes_max / 2).min(1 << 20)
}

pub async fn connections(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let (mut all, now, slow) = (connections::open(state).await?, unix_nanos(), slow_bytes(state));
    all.sort_by_cached_key(|one| (Reverse(one.pending_bytes), one.number));
    let patterns = connections::patterns_of(state, &all[..all.len().min(WITH_PATTERNS_MAX)]).await?;
    for some in all.chunks(ROWS_AT_ONCE) {
        for one in some {
            let subjects: Vec<_> =
                patterns.get(&one.at).into_iter().flatten().map(|own| &*own.pattern).collect();
            let mut row = describe(state, one, now);
            row["subjects"] = subjects.join(" ").into();
            table.push((one.number, one.opened), one.pending_bytes >= slow, row);
        }
        yield_now().await;
    }
    Ok(())
}

pub async fn closed(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let (mut all, now) = (connections::closed(state).await?, unix_nanos());
    all.sort_by_cached_key(|one| Reverse(one.ended.map(|ended| ended.unix_nanos)));
    for (one, ended) in all.iter().filter_map(|one| Some((one, one.ended?))) {
        let mut row = describe(state, one, ended.unix_nanos);
        (row["reason"], row["age_seconds"]) = (ended.reason.into(), seconds(ended.unix_nanos, now).into());
        table.push(one.number, !ORDINARY_ENDS.contains(&ended.reason), row);
    }
    Ok(())
}

fn seconds(from: u64, to: u64) -> u64 {
    to.saturating_sub(from) / 1_000_000_000
}

fn describe(state: &AdminState, one: &ConnectionReport, now: u64) -> Value {
    let lang = if one.protocol() == Protocol::Mqtt { String::new() } else { format!(" {}", one.lang) };
    let (traffic, client) = (&one.traffic, format!("{}{lang} {}", one.kind(), one.version));
    json!({
        "cid": one.number, "name": one.name.as_str(), "pending_bytes": one.pending_bytes,
        "messages_in_per_second": traffic.messages_in, "messages_out_per_second": traffic.messages_out,
        "bytes_in_per_second": traffic.bytes_in, "bytes_out_per_second": traffic.bytes_out,
        "subscriptions": one.subscriptions, "uptime_seconds": seconds(one.opened, now),
        "address": one.peer.map_or(json!(one.native_transport()), |peer| json!(peer)),
        "rtt_seconds": (one.round_trip_nanos > 0).then_some(one.round_trip_nanos as f64 / 1e9),
        "shard": one.at.shard, "account": state.account_name(&one.account), "user": one.user.as_str(),
        "client": client.trim_end(),
    })
}
