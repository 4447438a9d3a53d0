//! `/jsz` and the stream sections of other pages, assembled from `$JS.API` responses.

use super::clustering;
use crate::config::StreamSettings;
use crate::io::admin::cluster::meta_cluster;
use crate::io::admin::query::Query;
use crate::io::admin::shard_queries::{request, response};
use crate::io::admin::state::{AdminState, Response, TEXT};
use ringbolt_shard::metrics::Counter;
use ringbolt_streams::SyncPolicy;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;

const ACCOUNTS_PER_PAGE: usize = 1024;
/// Accounts queried concurrently.
const ACCOUNTS_AT_ONCE: usize = 64;

/// The level of detail per account.
#[derive(Clone, Copy)]
struct Depth {
    streams: bool,
    consumers: bool,
    config: bool,
}

pub(super) async fn page(state: &AdminState, query: &Query<'_>) -> Result<Response, Response> {
    let [accounts, streams, consumers, config] =
        ["accounts", "streams", "consumers", "config"].map(|flag| query.boolean(flag));
    let (accounts, streams, consumers, config) = (accounts?, streams?, consumers?, config?);
    let depth = Depth { streams: streams || consumers, consumers, config };
    let (offset, limit) = (query.integer("offset")?.max(0) as usize, query.integer("limit")?);
    let all = infos(state, None).await?;
    let (mut page, sum) = (statistics(&all), state.sum());
    page["total"] = json!(all.len());
    page["streams"] = json!(total(&all, "/streams"));
    page["consumers"] = json!(total(&all, "/consumers"));
    page["messages"] = json!(sum.get(Counter::StreamMessages));
    page["bytes"] = json!(total(&all, "/memory") + total(&all, "/storage"));
    match &state.info.streams {
        Some(settings) => (page["config"], page["limits"]) = configuration(settings),
        None => {
            (page["config"], page["disabled"]) = (json!({ "max_memory": 0, "max_storage": 0 }), json!(true));
        }
    }
    if let Some(meta) = meta_cluster(state).await {
        (page["meta_cluster"], page["ha_assets"]) = (meta, json!(sum.get(Counter::ClusterReplicas)));
    }
    let wanted = query.text("acc");
    let shown = all
        .iter()
        .filter(|info| wanted.as_ref().map_or(accounts || depth.streams, |name| info["id"] == **name));
    let mut details = Vec::new();
    for info in shown.skip(offset).take(if limit > 0 { limit as usize } else { ACCOUNTS_PER_PAGE }) {
        details.push(account(state, info, depth).await?);
    }
    put(&mut page, "account_details", details);
    Ok(clustering::page(state, page))
}

/// The `jetstream` section of `/varz`. It omits `stats` if the shards do not reply.
pub(super) async fn summary(state: &AdminState) -> Value {
    let Some((config, limits)) = state.info.streams.as_ref().map(configuration) else { return json!({}) };
    let mut summary = json!({ "config": config, "limits": limits });
    if let Ok(all) = infos(state, None).await {
        summary["stats"] = statistics(&all);
    }
    if let Some(meta) = meta_cluster(state).await {
        summary["meta"] = meta;
    }
    summary
}

/// `$JS.API.INFO` plus `id` for each account with streams enabled, or for `only`.
pub async fn infos(state: &AdminState, only: Option<&str>) -> Result<Vec<Value>, Response> {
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
    let system =
        state.system_account().and_then(|system| state.settings().account(system.0).map(str::to_owned));
    let (mut names, mut infos) = (state.settings().account_names(), Vec::new());
    names.retain(|name| Some(name) != system.as_ref() && only.is_none_or(|only| only == name));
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

fn total(infos: &[Value], pointer: &str) -> u64 {
    infos.iter().filter_map(|info| info.pointer(pointer)?.as_u64()).fold(0, u64::saturating_add)
}

fn statistics(infos: &[Value]) -> Value {
    let sum = |pointer| total(infos, pointer);
    let level = infos.first().and_then(|info| info["api"]["level"].as_u64()).unwrap_or(0);
    json!({
        "memory": sum("/memory"), "storage": sum("/storage"), "reserved_memory": sum("/reserved_memory"),
        "reserved_storage": sum("/reserved_storage"), "accounts": infos.len(), "ha_assets": 0,
        "api": { "level": level, "total": sum("/api/total"), "errors": sum("/api/errors") },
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

async fn account(state: &AdminState, info: &Value, depth: Depth) -> Result<Value, Response> {
    let id = info["id"].as_str().unwrap_or_default();
    let mut detail = statistics(std::slice::from_ref(info));
    (detail["name"], detail["id"], detail["accounts"]) = (json!(state.account_name(id)), json!(id), json!(0));
    if !depth.streams {
        return Ok(detail);
    }
    let mut streams = Vec::new();
    for info in list(state, id, "STREAM.LIST", "streams").await? {
        let name = info["config"]["name"].as_str().unwrap_or_default();
        let mut stream = without_empty(json!({
            "name": name, "created": info["created"], "cluster": info["cluster"], "state": info["state"],
            "config": depth.config.then_some(&info["config"]), "mirror": info["mirror"],
            "sources": info["sources"],
        }));
        if depth.consumers && info["state"]["consumer_count"] != 0 {
            let mut consumers = list(state, id, &format!("CONSUMER.LIST.{name}"), "consumers").await?;
            for consumer in consumers.iter_mut().filter_map(Value::as_object_mut).filter(|_| !depth.config) {
                consumer.remove("config");
            }
            put(&mut stream, "consumer_detail", consumers);
        }
        streams.push(stream);
    }
    put(&mut detail, "stream_detail", streams);
    Ok(detail)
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

fn put(object: &mut Value, key: &str, list: Vec<Value>) {
    if !list.is_empty() {
        object[key] = list.into();
    }
}

/// Removes null, false and empty members.
fn without_empty(mut object: Value) -> Value {
    object
        .as_object_mut()
        .expect("an object")
        .retain(|_, value| !value.is_null() && *value != false && *value != "");
    object
}
