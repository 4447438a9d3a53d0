//! The tables of other servers and of agents.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table, items};
use crate::io::admin::shard_queries::{link_status, query_shard, unresponsive};
use crate::io::admin::state::{AdminState, Response};
use crate::io::admin::{cluster, nats};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::cluster::Role;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const AGENTS_AT_ONCE: usize = 128;

pub const NODES: Layout = Layout {
    name: "nodes",
    title: "Nodes",
    sort: "name",
    note: "Traffic and backlog are those of this server's links to each node, or to each other cluster.",
    empty: "This server is not linked to another.",
    columns: &[
        Column("name", "Node", Text),
        Column("state", "State", Text),
        Column("role", "Role", Text),
        Column("rtt_seconds", "RTT", Seconds),
        Column("messages_in_per_second", "In/s", CountRate),
        Column("messages_out_per_second", "Out/s", CountRate),
        Column("pending_bytes", "Backlog", Bytes),
        Column("replicas", "Replicas", Count),
        Column("leaders", "Leads", Count),
        Column("cpu", "CPU", Share),
        Column("memory", "Memory", Share),
        Column("zone", "Zone", Text),
        Column("address", "Address", Text),
    ],
};

pub const AGENTS: Layout = Layout {
    name: "agents",
    title: "Agents",
    sort: "load",
    note: "The agents of all accounts, with the load that they report.",
    empty: "No agent is registered.",
    columns: &[
        Column("name", "Agent", Text),
        Column("state", "State", Text),
        Column("load", "Load", Count),
        Column("capabilities", "Capabilities", Text),
        Column("zone", "Zone", Text),
        Column("account", "Account", Text),
        Column("id", "ID", Text),
    ],
};

/// Joins the links, of which a node may have several, with the members of the stream cluster.
pub async fn nodes(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let mut rows: BTreeMap<(String, &str), Value> = BTreeMap::new();
    for link in nats::links(state, false).await? {
        let role = match link.role {
            Role::Route => "route",
            Role::Spoke => "hub",
            Role::Hub => "leaf",
            Role::Outbound | Role::Inbound => "gateway",
        };
        let own = &link.connection;
        let name = if link.role.is_gateway() { link.cluster.clone() } else { own.name.to_string() };
        let row = rows.entry((name, role)).or_insert(json!({
            "state": "ok", "role": role, "address": own.peer.map(|peer| peer.ip()),
            "rtt_seconds": (own.round_trip_nanos > 0).then_some(own.round_trip_nanos as f64 / 1e9),
        }));
        for (key, more) in [
            ("messages_in_per_second", own.traffic.messages_in),
            ("messages_out_per_second", own.traffic.messages_out),
            ("pending_bytes", own.pending_bytes as u64),
        ] {
            row[key] = (row[key].as_u64().unwrap_or(0) + more).into();
        }
    }
    let (links, known) = (state.links().unwrap_or_default(), link_status(state).await);
    let configured = links.settings.gateways.iter().flat_map(|own| &own.remotes).map(|remote| &remote.name);
    for name in configured.chain(known.remote_streams.iter().map(|(name, _)| name)) {
        if known.gateways.iter().all(|(connected, _)| connected != name) {
            rows.entry((name.clone(), "gateway")).or_insert(json!({ "role": "gateway" }))["state"] =
                json!("unreachable");
        }
    }
    let status = if state.is_clustered() { cluster::status(state).await? } else { Value::Null };
    for node in items(&status["nodes"]) {
        add_member(rows.entry((Text.format(&node["name"]), "route")).or_default(), node, &status);
    }
    for (id, mut row) in rows {
        row["name"] = json!(id.0);
        table.push(id, row["state"] != "ok", row);
    }
    Ok(())
}

fn add_member(row: &mut Value, node: &Value, status: &Value) {
    let problems = [
        ("removed", true, "removed"),
        ("online", false, "down"),
        ("reachable", false, "unreachable"),
        ("healthy", false, "unhealthy"),
        ("current", false, if status["leader"].is_null() { "no leader" } else { "behind" }),
    ];
    row["state"] =
        problems.iter().find(|(key, bad, _)| node[key] == *bad).map_or("ok", |found| found.2).into();
    let role = if node["voter"] == true { "voter" } else { "member" };
    let role = if node["name"] == status["leader"] { "leader" } else { role };
    row["role"] =
        format!("{role}{}", if node["name"] == status["server"] { " (this node)" } else { "" }).into();
    for key in ["replicas", "leaders", "zone"] {
        row[key] = node[key].clone();
    }
    for key in ["cpu", "memory"].into_iter().filter(|_| node["reachable"] == true) {
        row[key] = node[format!("{key}_percent")].as_f64().map(|percent| percent / 100.0).into();
    }
}

pub async fn agents(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let mut next = Some(Default::default());
    while let Some(from) = next {
        let query = |answer| ShardQuery::Agents { from, max: AGENTS_AT_ONCE, answer };
        let page = query_shard(state, 0, query).await.ok_or_else(|| unresponsive(0))?;
        for one in page.agents {
            let row = json!({
                "name": one.name, "state": if one.is_healthy { "ok" } else { "unhealthy" }, "load": one.load,
                "capabilities": one.capabilities, "zone": one.zone, "id": one.id,
                "account": state.account_name(&one.account),
            });
            table.push(one.id, !one.is_healthy, row);
        }
        next = page.next;
    }
    Ok(())
}
