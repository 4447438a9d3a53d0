//! `/accountz` and `/accstatz`: accounts, their connections and their traffic.

use super::clustering::links;
use super::connections::open;
use super::layout::render;
use super::local_streams;
use super::time;
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::{query_shard, unresponsive};
use crate::io::admin::state::{AdminState, Response, TEXT};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::monitoring::closed_connections::ClosedTotals;
use ringbolt_shard::monitoring::connections::Traffic;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct Accounts<'s> {
    server_id: &'s str,
    now: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    accounts: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    account_detail: Option<Detail>,
}

#[derive(Serialize)]
struct Detail {
    account_name: String,
    update_time: String,
    expired: bool,
    complete: bool,
    jetstream_enabled: bool,
    leafnode_connections: u64,
    client_connections: u64,
    subscriptions: u64,
    name_tag: String,
}

#[derive(Serialize)]
struct Statistics<'s> {
    server_id: &'s str,
    now: String,
    account_statz: Vec<Statistic>,
}

#[derive(Serialize)]
struct Statistic {
    acc: String,
    name: String,
    conns: u64,
    leafnodes: u64,
    total_conns: u64,
    num_subscriptions: u64,
    sent: Sum,
    received: Sum,
    slow_consumers: u64,
}

/// Client traffic. The other kinds are always zero.
#[derive(Serialize)]
struct Sum {
    msgs: u64,
    bytes: u64,
    gateways: Nothing,
    routes: Nothing,
    leafs: Nothing,
}

#[derive(Default, Serialize)]
struct Nothing {
    msgs: u64,
    bytes: u64,
}

impl Sum {
    fn new(msgs: u64, bytes: u64) -> Sum {
        let none = Nothing::default;
        Sum { msgs, bytes, gateways: none(), routes: none(), leafs: none() }
    }
}

/// An account's current and cumulative figures.
#[derive(Default)]
struct Totals {
    leaves: u64,
    connections: u64,
    subscriptions: u64,
    past: ClosedTotals,
}

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let names = state.settings().account_names();
    let wanted = query.text("acc");
    let account_detail = match &wanted {
        None => None,
        Some(name) if names.iter().any(|known| known == name) => {
            let totals = totals(state).await?.remove(&**name).unwrap_or_default();
            let jetstream_enabled = local_streams::has_jetstream(state, name).await?;
            let name_tag = state.account_name(name);
            Some(Detail {
                account_name: name.to_string(),
                update_time: time::rfc3339(time::unix_nanos(state.settings().loaded)),
                expired: false,
                complete: true,
                jetstream_enabled,
                leafnode_connections: totals.leaves,
                client_connections: totals.connections,
                subscriptions: totals.subscriptions,
                name_tag,
            })
        }
        Some(name) => return Err((400, TEXT, format!("Account {name} does not exist"))),
    };
    let accounts = wanted.is_none().then_some(names);
    let now = time::rfc3339(time::now());
    Ok(render(&Accounts { server_id: &state.info.server_id, now, accounts, account_detail }))
}

pub(super) async fn traffic(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let unused = query.boolean("unused")?;
    let mut totals = totals(state).await?;
    let mut settings = state.settings();
    let all = settings.account_names().into_iter().map(|name| {
        let own = totals.remove(&name).unwrap_or_default();
        let past = settings.monotonic_totals(&name, own.past);
        let Traffic { messages_in, messages_out, bytes_in, bytes_out } = past.traffic;
        Statistic {
            name: settings.name_tag(&name).to_owned(),
            acc: name,
            conns: own.connections,
            leafnodes: own.leaves,
            total_conns: own.connections + own.leaves,
            num_subscriptions: own.subscriptions,
            sent: Sum::new(messages_out, bytes_out),
            received: Sum::new(messages_in, bytes_in),
            slow_consumers: past.slow_consumers,
        }
    });
    let account_statz = all.filter(|account| unused || account.total_conns > 0).collect();
    let now = time::rfc3339(time::now());
    Ok(render(&Statistics { server_id: &state.info.server_id, now, account_statz }))
}

/// Totals by account name, without removed accounts. Closed connections are queried first, so that none is
/// counted twice.
async fn totals(state: &AdminState) -> Result<BTreeMap<String, Totals>, Response> {
    let mut totals = BTreeMap::<String, Totals>::new();
    for shard in state.shards() {
        let past = query_shard(state, shard, |answer| ShardQuery::Past { answer }).await;
        for (account, past) in past.ok_or_else(|| unresponsive(shard))? {
            let own = totals.entry(account).or_default();
            own.past.traffic.add(&past.traffic);
            own.past.slow_consumers += past.slow_consumers;
        }
    }
    for report in open(state).await? {
        let own = totals.entry(report.account.into()).or_default();
        own.connections += 1;
        own.subscriptions += report.subscriptions as u64;
        own.past.traffic.add(&report.traffic);
    }
    for link in links(state, false).await?.into_iter().filter(|link| link.role.is_leaf()) {
        totals.entry(link.connection.account.into()).or_default().leaves += 1;
    }
    Ok(totals)
}
