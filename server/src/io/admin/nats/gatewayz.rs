//! `/gatewayz`, and the gateways in `/varz` and `STATSZ`.

use super::clustering::{describe, links, listener, page as with_header};
use super::time;
use crate::auth::omit_empty;
use crate::config::Listener;
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::link_status;
use crate::io::admin::state::{AdminState, Response};
use ringbolt_shard::cluster::{ClusterStatus, LinkReport, Role};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let (only, account) = (query.text("gw_name"), query.text("acc_name"));
    let (has_accounts, (lists, details)) =
        (query.boolean("accs")? || account.is_some(), query.details("subs")?);
    let (settings, mut all) = (state.links().unwrap_or_default(), links(state, has_accounts).await?);
    all.retain(|link| link.role.is_gateway() && only.as_ref().is_none_or(|name| link.cluster == **name));
    let mut rest = json!({ "outbound_gateways": {}, "inbound_gateways": {} });
    let Some((gateways, address)) = settings.settings.gateways.as_ref().zip(settings.gateway) else {
        return Ok(with_header(state, rest));
    };
    let mut inbound = BTreeMap::<String, Vec<Value>>::new();
    for mut link in all {
        link.interest.retain(|(name, ..)| account.as_ref().is_none_or(|only| name == only));
        let accounts = accounts(&link, lists, details);
        link.interest.clear();
        let is_listed = gateways.remotes.iter().any(|remote| remote.name == link.cluster);
        let mut one = json!({ "configured": is_listed && link.is_dialled, "connection": connection(&link) });
        if !accounts.is_empty() {
            one["accounts"] = accounts.into();
        }
        match link.role {
            Role::Outbound => rest["outbound_gateways"][&link.cluster] = one,
            _ => inbound.entry(link.cluster).or_default().push(one),
        }
    }
    (rest["name"], rest["inbound_gateways"]) = (json!(settings.settings.cluster_name), json!(inbound));
    (rest["host"], rest["port"]) = (json!(address.ip()), json!(address.port()));
    let remote_streams: BTreeMap<String, usize> =
        link_status(state).await.remote_streams.into_iter().collect();
    if !remote_streams.is_empty() {
        rest["remote_streams"] = json!(remote_streams);
    }
    Ok(with_header(state, rest))
}

fn connection(link: &LinkReport) -> Value {
    let (own, now) = (&link.connection, time::now());
    let fields = json!({
        "cid": own.number, "name": link.server_id, "pending_bytes": own.pending_bytes,
        "start": time::rfc3339(own.opened), "last_activity": time::rfc3339(own.heard),
        "uptime": time::since(now.saturating_sub(own.opened)),
        "idle": time::since(now.saturating_sub(own.heard)),
    });
    let mut all = describe(link, false, fields);
    all.as_object_mut().and_then(|fields| fields.remove("compression"));
    all
}

/// The interest that an outbound gateway has received.
fn accounts(link: &LinkReport, lists: bool, details: bool) -> Vec<Value> {
    let of_account = |interest: &[(String, String, Option<String>)]| {
        let mut account = json!({
            "name": interest[0].0, "interest_mode": "Interest-Only", "num_subs": interest.len(),
            "num_queue_subs": interest.iter().filter(|(.., group)| group.is_some()).count(),
        });
        if details {
            let detail = |(account, subject, group): &(String, String, Option<String>)| {
                let cid = link.connection.number;
                json!({ "account": account, "subject": subject, "qgroup": group, "cid": cid })
            };
            account["subscriptions_list_detail"] = interest.iter().map(detail).collect();
        } else if lists {
            account["subscriptions_list"] = interest.iter().map(|(_, subject, _)| &**subject).collect();
        }
        omit_empty(&mut account);
        account
    };
    link.interest.chunk_by(|one, other| one.0 == other.0).map(of_account).collect()
}

/// The `gateway` section of `/varz`.
pub(super) fn settings(state: &AdminState, status: &ClusterStatus) -> Value {
    let links = state.links().unwrap_or_default();
    let Some((own, address)) = links.settings.gateways.as_ref().zip(links.gateway) else { return json!({}) };
    let mut section = listener(state, Listener::Gateway, ["host", "port"], address, &own.liveness);
    let remotes = own.remotes.iter().map(|remote| {
        let announced = status.gateways.iter().filter(|(name, _)| *name == remote.name);
        let configured = remote.urls.iter().map(|url| url.endpoint.to_string());
        let urls: BTreeSet<String> = configured.chain(announced.flat_map(|(_, urls)| urls.clone())).collect();
        json!({ "name": remote.name, "urls": urls })
    });
    (section["name"], section["gateways"]) = (json!(links.settings.cluster_name), remotes.collect());
    section["advertise"] = json!(own.advertise.to_string());
    section["connect_retries"] = json!(Some(own.connect_retries).filter(|&count| count > 0));
    section["reject_unknown"] = json!(own.rejects_unknown.then_some(true));
    omit_empty(&mut section);
    section
}

/// The `gateways` of `STATSZ`.
pub fn statistics(links: &[LinkReport]) -> Value {
    let of_cluster = |outbound: &LinkReport| {
        let inbound =
            || links.iter().filter(|link| link.role == Role::Inbound && link.cluster == outbound.cluster);
        let traffic = || inbound().map(|link| &link.connection.traffic);
        let sent = &outbound.connection.traffic;
        json!({
            "gwid": outbound.connection.number, "name": outbound.cluster,
            "sent": { "msgs": sent.messages_out, "bytes": sent.bytes_out },
            "received": {
                "msgs": traffic().map(|own| own.messages_in).sum::<u64>(),
                "bytes": traffic().map(|own| own.bytes_in).sum::<u64>(),
            },
            "inbound_connections": inbound().count(),
        })
    };
    links.iter().filter(|link| link.role == Role::Outbound).map(of_cluster).collect()
}
