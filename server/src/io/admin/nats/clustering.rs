//! `/routez` and `/leafz`.

use super::connections::PATTERNS_MAX;
use super::layout::render;
use super::time;
use crate::auth::omit_empty;
use crate::config::Listener;
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::{query_shard, unresponsive};
use crate::io::admin::state::{AdminState, Response};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::auth::{GLOBAL_ACCOUNT, Rule, Rules};
use ringbolt_shard::cluster::{ClusterStatus, LinkReport, Liveness, Role, Url};
use serde::Serialize;
use serde_json::{Value, json};
use std::net::SocketAddr;

/// A shard builds each answer in one turn.
const LINKS_AT_ONCE: usize = 256;
const INTEREST_PER_LINK_MAX: usize = 4096;

#[derive(Serialize)]
struct Page<'s> {
    server_id: &'s str,
    #[serde(skip_serializing_if = "Option::is_none")]
    server_name: Option<&'s str>,
    now: String,
    #[serde(flatten)]
    rest: Value,
}

pub(super) fn page(state: &AdminState, rest: Value) -> Response {
    let now = time::rfc3339(time::now());
    render(&Page { server_id: &state.info.server_id, server_name: None, now, rest })
}

pub(super) async fn routes(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let ((lists, details), now) = (query.details("subs")?, time::now());
    let route = |link: &LinkReport| {
        let connection = &link.connection;
        describe(
            link,
            details,
            json!({
                "rid": connection.number, "remote_id": link.server_id,
                "remote_name": connection.name.as_str(),
                "did_solicit": link.is_dialled, "is_configured": link.is_configured,
                "start": time::rfc3339(connection.opened), "last_activity": time::rfc3339(connection.heard),
                "uptime": time::since(now.saturating_sub(connection.opened)),
                "idle": time::since(now.saturating_sub(connection.heard)),
                "import": rules(&link.import), "export": rules(&link.export),
                "pending_size": connection.pending_bytes,
            }),
        )
    };
    let routes: Vec<Value> =
        links(state, lists).await?.iter().filter(|link| link.role == Role::Route).map(route).collect();
    let mut rest = json!({});
    if let Some(own) = state.links().as_ref().and_then(|links| links.settings.routes.as_ref()) {
        rest = json!({ "import": rules(&own.import), "export": rules(&own.export) });
        omit_empty(&mut rest);
    }
    (rest["num_routes"], rest["routes"]) = (json!(routes.len()), json!(routes));
    let server_name = Some(state.info.server_name.as_str());
    Ok(render(&Page { server_id: &state.info.server_id, server_name, now: time::rfc3339(now), rest }))
}

pub(super) async fn leaf_nodes(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let (mut all, account) = (links(state, query.boolean("subs")?).await?, query.text("acc"));
    all.retain(|link| {
        link.role.is_leaf() && account.as_ref().is_none_or(|name| link.connection.account == **name)
    });
    let leaf = |link: &LinkReport| {
        describe(
            link,
            false,
            json!({
                "id": link.connection.number, "name": link.connection.name.as_str(),
                "is_spoke": link.role == Role::Spoke, "is_isolated": link.is_isolated.then_some(true),
            }),
        )
    };
    Ok(page(state, json!({ "leafnodes": all.len(), "leafs": all.iter().map(leaf).collect::<Vec<_>>() })))
}

/// All established links, oldest first.
pub async fn links(state: &AdminState, with_interest: bool) -> Result<Vec<LinkReport>, Response> {
    let (mut reports, mut capacity) = (Vec::new(), if with_interest { PATTERNS_MAX } else { 0 });
    for shard in state.shards().filter(|_| state.links().is_some()) {
        let mut from = Some(0);
        while let Some(from_slot) = from {
            let (max, interest_max) =
                (if capacity > 0 { 4 } else { LINKS_AT_ONCE }, capacity.min(INTEREST_PER_LINK_MAX));
            let query = |answer| ShardQuery::Links { from_slot, max, interest_max, answer };
            let (more, next) = query_shard(state, shard, query).await.ok_or_else(|| unresponsive(shard))?;
            capacity = capacity.saturating_sub(more.iter().map(|link| link.interest.len()).sum());
            reports.extend(more);
            from = next;
        }
    }
    reports.sort_by_key(|link| link.connection.opened);
    Ok(reports)
}

/// Adds the fields that all links share.
pub(super) fn describe(
    LinkReport { connection, interest, compression, .. }: &LinkReport,
    details: bool,
    mut fields: Value,
) -> Value {
    let traffic = &connection.traffic;
    let subscription = |(account, subject, group): &(String, String, Option<String>)| {
        let mut detail =
            json!({ "account": account, "subject": subject, "qgroup": group, "cid": connection.number });
        omit_empty(&mut detail);
        if details { detail } else { json!(subject) }
    };
    let list = if details { "subscriptions_list_detail" } else { "subscriptions_list" };
    let shared = json!({
        "account": connection.account.as_str(),
        "ip": connection.peer.map(|peer| peer.ip()), "port": connection.peer.map(|peer| peer.port()),
        "rtt": (connection.round_trip_nanos > 0).then(|| time::duration(connection.round_trip_nanos)),
        "in_msgs": traffic.messages_in, "out_msgs": traffic.messages_out,
        "in_bytes": traffic.bytes_in, "out_bytes": traffic.bytes_out,
        "subscriptions": connection.subscriptions,
        list: interest.iter().map(subscription).collect::<Vec<_>>(),
        "compression": compression.name(), "tls_version": connection.secured.as_ref().map(|tls| &tls.version),
    });
    shared.as_object().into_iter().flatten().for_each(|(key, value)| fields[key] = value.clone());
    omit_empty(&mut fields);
    fields
}

fn rules(rules: &Rules) -> Option<Value> {
    let patterns = |rules: &[Rule]| rules.iter().map(|rule| rule.pattern.clone()).collect::<Vec<_>>();
    (*rules != Rules::default())
        .then(|| json!({ "allow": rules.allow.as_deref().map(patterns), "deny": patterns(&rules.deny) }))
}

/// The fields of a listener in `/varz`, whose address has these keys.
pub(super) fn listener(
    state: &AdminState,
    which: Listener,
    [host, port]: [&str; 2],
    address: SocketAddr,
    liveness: &Liveness,
) -> Value {
    let config = state.acceptors().tls_config(which);
    let tls = config.as_ref().map(|config| &config.settings);
    json!({
        host: address.ip(), port: address.port(), "auth_timeout": liveness.handshake_nanos as f64 / 1e9,
        "tls_timeout": tls.map(|tls| tls.timeout_nanos as f64 / 1e9), "tls_required": tls.map(|_| true),
        "tls_verify": tls.map(|tls| tls.clients.are_required()),
    })
}

/// The `cluster` and `leaf` sections of `/varz`.
pub(super) fn settings(state: &AdminState, status: &ClusterStatus) -> [Value; 2] {
    let links = state.links().unwrap_or_default();
    let urls = |urls: &[Url]| urls.iter().map(|url| url.endpoint.to_string()).collect::<Vec<_>>();
    let [mut cluster, mut leaf] = [json!({ "name": state.control().cluster_name() }), json!({})];
    if let Some((routes, address)) = links.settings.routes.as_ref().zip(links.cluster) {
        cluster = listener(state, Listener::Cluster, ["addr", "cluster_port"], address, &routes.liveness);
        (cluster["name"], cluster["urls"]) = (json!(status.name), json!(urls(&routes.urls)));
        cluster["pool_size"] = if routes.pool_size > 0 { json!(routes.pool_size) } else { json!(-1) };
    }
    if let Some((own, address)) = links.settings.leaf_listener.as_ref().zip(links.leaf) {
        leaf = listener(state, Listener::Leaf, ["host", "port"], address, &own.liveness);
    }
    let remotes = links.settings.leaf_remotes.iter().map(|remote| {
        let account = if remote.account.is_empty() { GLOBAL_ACCOUNT } else { &remote.account };
        let deny = json!({ "imports": remote.deny_imports, "exports": remote.deny_exports });
        json!({ "local_account": account, "urls": urls(&remote.urls), "deny": deny })
    });
    leaf["remotes"] = remotes.collect();
    let mut both = [cluster, leaf];
    both.iter_mut().for_each(omit_empty);
    both
}
