//! `/jsz` and the stream sections of other pages, which describe this server's own streams and replicas.
//! [`infos`] and [`list`] cover the whole cluster.

use super::clustering;
use super::jsz_accounts::{self, ACCOUNTS_AT_ONCE};
use super::local_streams::{LocalStreams, system_account};
use crate::config::StreamSettings;
use crate::io::admin::cluster::meta_cluster;
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::{request, response};
use crate::io::admin::state::{AdminState, Response, TEXT};
use ringbolt_protocol::nats::COMPATIBLE_API_LEVEL;
use ringbolt_streams::{ReplicaQuery, SyncPolicy};
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

const ACCOUNTS_PER_PAGE: usize = 1024;
/// The refusal of `leader-only` by a server that does not lead the metadata.
pub const NOT_LEADER: &str = "filtered response: not leader";

/// The parameters of `/jsz`.
struct Options {
    /// The only account to show.
    account: Option<String>,
    has_accounts: bool,
    has_streams: bool,
    has_raft_groups: bool,
    /// Only the metadata leader answers.
    is_leader_only: bool,
    offset: usize,
    limit: usize,
    details: ReplicaQuery,
}

impl Options {
    fn parse(query: &Query<'_>) -> Result<Options, Response> {
        let has_accounts = query.boolean("accounts")?;
        let has_streams = query.boolean("streams")?;
        let has_consumers = query.boolean("consumers")?;
        let has_direct_consumers = query.boolean("direct-consumers")?;
        let has_config = query.boolean("config")?;
        let offset = query.integer("offset")?.max(0) as usize;
        let limit = match query.integer("limit")? {
            0 => ACCOUNTS_PER_PAGE,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        Ok(Options {
            account: query.text("acc").map(String::from),
            has_accounts: has_accounts || has_streams || has_consumers,
            has_streams: has_streams || has_consumers,
            is_leader_only: query.boolean("leader-only")?,
            has_raft_groups: query.boolean("raft")?,
            offset,
            limit,
            details: ReplicaQuery {
                is_leader_only: query.boolean("stream-leader-only")?,
                has_consumers,
                has_direct_consumers,
                has_config,
                ..ReplicaQuery::default()
            },
        })
    }

    /// The accounts in `account_details`.
    fn shown(&self, local: &LocalStreams) -> Vec<String> {
        let all = local.accounts.keys();
        match &self.account {
            Some(wanted) => all.filter(|&id| id == wanted).cloned().collect(),
            None if self.has_accounts => all.skip(self.offset).take(self.limit).cloned().collect(),
            None => Vec::new(),
        }
    }
}

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let options = Options::parse(query)?;
    let mut local = LocalStreams::of_accounts(state).await?;
    let meta = meta_cluster(state).await;
    let leads = match &meta {
        Some(meta) => leads_metadata(state, meta),
        None => state.info.streams.is_some() && !state.is_clustered(),
    };
    if options.is_leader_only && !leads {
        return Err((400, TEXT, NOT_LEADER.to_owned()));
    }
    let shown = options.shown(&local);
    let mut details = ReplicaQuery { system_account: system_account(state), ..options.details };
    if options.has_streams {
        details.accounts.extend(shown.iter().cloned());
    }
    local.add_streams(state, details).await?;

    let totals = local.totals;
    let mut page = statistics(state, &local);
    page["total"] = json!(local.accounts.len());
    page["streams"] = json!(totals.streams);
    page["consumers"] = json!(totals.consumers);
    page["messages"] = json!(totals.messages);
    page["bytes"] = json!(totals.stored[0] + totals.stored[1]);
    for (key, count) in [("streams_leader", totals.streams_led), ("consumers_leader", totals.consumers_led)] {
        if options.has_raft_groups && count > 0 {
            page[key] = json!(count);
        }
    }
    match &state.info.streams {
        Some(settings) => (page["config"], page["limits"]) = configuration(settings),
        None => {
            (page["config"], page["disabled"]) = (json!({ "max_memory": 0, "max_storage": 0 }), json!(true));
        }
    }
    if let Some(meta) = meta {
        page["meta_cluster"] = meta;
    }
    local.accounts.retain(|id, _| shown.binary_search(id).is_ok());
    if !local.accounts.is_empty() {
        page["account_details"] =
            jsz_accounts::describe(state, local.accounts, options.has_raft_groups).await;
    }
    Ok(clustering::page(state, page))
}

/// The `jetstream` section of `/varz`. It omits `stats` if the shards do not reply.
pub(super) async fn summary(state: &AdminState) -> Value {
    let Some((config, limits)) = state.info.streams.as_ref().map(configuration) else { return json!({}) };
    let mut summary = json!({ "config": config, "limits": limits });
    if let Ok(mut local) = LocalStreams::of_accounts(state).await
        && local.add_streams(state, ReplicaQuery::default()).await.is_ok()
    {
        summary["stats"] = statistics(state, &local);
    }
    if let Some(meta) = meta_cluster(state).await {
        summary["meta"] = meta;
    }
    summary
}

/// The `jetstream` section of `STATSZ`, if the server has streams. As in nats-server, it omits the store's
/// directory, and only the metadata leader names the cluster and lists the other nodes.
pub async fn statsz(state: &AdminState) -> Option<Value> {
    state.info.streams.as_ref()?;
    let mut summary = summary(state).await;
    summary["config"].as_object_mut()?.remove("store_dir");
    if let Some(meta) = summary.get_mut("meta")
        && !leads_metadata(state, meta)
    {
        meta["name"] = json!("_meta_");
        meta.as_object_mut()?.remove("replicas");
    }
    Some(summary)
}

fn leads_metadata(state: &AdminState, meta: &Value) -> bool {
    meta["leader"] == state.info.server_name.as_str()
}

fn statistics(state: &AdminState, local: &LocalStreams) -> Value {
    let totals = &local.totals;
    let level = if state.info.streams.is_some() { json!(COMPATIBLE_API_LEVEL) } else { json!(0) };
    // The metadata counts as one. Consumers have no Raft groups of their own.
    let raft_groups = totals.replicated_streams + u64::from(state.is_clustered());
    json!({
        "memory": totals.stored[0], "storage": totals.stored[1], "reserved_memory": totals.reserved[0],
        "reserved_storage": totals.reserved[1], "accounts": local.accounts.len(), "ha_assets": raft_groups,
        "api": { "level": level, "total": totals.api_calls[0], "errors": totals.api_calls[1] },
    })
}

/// `config` and `limits`.
fn configuration(StreamSettings { directory, rules, .. }: &StreamSettings) -> (Value, Value) {
    let [memory, storage] = rules.stored_bytes_max.map(|max| max.map_or(json!(-1), Value::from));
    let interval = if let SyncPolicy::Every(nanos) = rules.sync { Some(nanos) } else { None };
    let config = json!({
        "max_memory": memory, "max_storage": storage, "store_dir": directory.to_string_lossy(),
        "sync_interval": interval, "sync_always": rules.sync == SyncPolicy::Always, "domain": rules.domain,
        "strict": rules.strict,
    });
    let limits = json!({
        "max_ack_pending": rules.ack_pending_max, "max_request_batch": rules.request_batch_max,
        "max_duplicate_window": rules.duplicate_window_max,
    });
    (without_empty(config), without_empty(limits))
}

/// `$JS.API.INFO` plus `id` for each account with streams enabled.
pub async fn infos(state: &AdminState) -> Result<Vec<Value>, Response> {
    if state.info.streams.is_none() {
        return Ok(Vec::new());
    }
    if !state.ready.load(Ordering::Relaxed) {
        return Err((503, TEXT, "streams are being recovered\n".to_owned()));
    }
    // Monitoring must not wait for an election.
    if state.metadata_problem().is_some() {
        return Ok(Vec::new());
    }
    let system = system_account(state);
    let (mut names, mut infos) = (state.settings().account_names(), Vec::new());
    names.retain(|name| Some(name) != system.as_ref());
    for some in names.chunks(ACCOUNTS_AT_ONCE) {
        let asked: Vec<_> = some.iter().map(|name| request(state, name, "INFO", String::new())).collect();
        for (name, asked) in some.iter().zip(asked) {
            let mut info = response(asked).await?;
            info["id"] = json!(name);
            infos.extend(info["error"].is_null().then_some(info));
        }
    }
    Ok(infos)
}

/// All pages of a list.
pub async fn list(
    state: &AdminState,
    account: &str,
    subject: &str,
    key: &str,
) -> Result<Vec<Value>, Response> {
    let mut all = Vec::new();
    loop {
        let mut page =
            response(request(state, account, subject, json!({ "offset": all.len() }).to_string())).await?;
        let Some(items) = page[key].as_array_mut().filter(|items| !items.is_empty()) else { return Ok(all) };
        all.append(items);
        if page["total"].as_u64() <= Some(all.len() as u64) {
            return Ok(all);
        }
    }
}

/// The names of the accounts that have streams.
pub async fn accounts_with_streams(state: &AdminState) -> Result<Vec<String>, Response> {
    if state.metadata_problem().is_some() {
        let problem = "streams cannot be listed: this node lacks the cluster's current metadata\n";
        return Err((503, TEXT, problem.to_owned()));
    }
    let all = infos(state).await?;
    let in_use = all.iter().filter(|info| info["streams"] != 0);
    Ok(in_use.filter_map(|info| info["id"].as_str()).map(str::to_owned).collect())
}

/// Removes null, false and empty members.
fn without_empty(mut object: Value) -> Value {
    object
        .as_object_mut()
        .expect("an object")
        .retain(|_, value| !value.is_null() && *value != false && *value != "");
    object
}
