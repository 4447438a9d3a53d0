//! The status of clustered streams and the operator's requests, for the admin API and the system account.

use super::account_purge;
use super::cpu_usage::CpuUsage;
use super::query::Query;
use super::shard_queries::{await_reply, link_status, send_request};
use super::state::{AdminState, JSON, Response, TEXT};
use crate::audit::Event;
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::auth::GLOBAL_ACCOUNT;
use ringbolt_shard::cluster::LinkEvent;
use ringbolt_shard::control::Request;
use ringbolt_shard::metrics::Counter;
use serde_json::{Value, json};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

pub(super) const STATUS: &str = "/cluster";
pub(super) const STREAMS: &str = "/cluster/streams";
const STEP_DOWN: &str = "/cluster/step-down";
const REMOVE: &str = "/cluster/remove";
const BALANCE: &str = "/cluster/balance";
const RECOVER: &str = "/cluster/recover";
const FORGET: &str = "/cluster/forget";
pub(super) const OPERATIONS: [&str; 5] = [STEP_DOWN, REMOVE, BALANCE, RECOVER, FORGET];

const LOAD_INTERVAL: Duration = Duration::from_secs(1);

async fn ask(state: &AdminState, account: &str, subject: &str, body: Vec<u8>) -> Result<Value, Response> {
    if !state.is_clustered() {
        return Err((404, TEXT, "this server has no clustered streams\n".to_owned()));
    }
    if !state.ready.load(Ordering::Relaxed) {
        return Err((503, TEXT, "streams are being recovered\n".to_owned()));
    }
    let answer = await_reply(&send_request(state, account, subject.to_owned(), body)).await;
    let problem =
        || (504, TEXT, "the cluster did not answer: the request may still take effect\n".to_owned());
    answer.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or_else(problem)
}

pub(super) fn to_response(answer: Result<Value, Response>) -> Response {
    match answer {
        Ok(answer) => (if answer["error"].is_null() { 200 } else { 409 }, JSON, answer.to_string()),
        Err(refusal) => refusal,
    }
}

pub(super) async fn status(state: &AdminState) -> Result<Value, Response> {
    ask(state, GLOBAL_ACCOUNT, "$CLUSTER.STATUS", Vec::new()).await
}

/// The streams of all accounts. Those without a leader are `missing`.
pub(super) async fn streams(state: &AdminState) -> Result<Value, Response> {
    const NOT_ENABLED: u64 = 10039;
    let (accounts, mut streams, mut missing) = (state.settings().account_names(), Vec::new(), Vec::new());
    for account in &accounts {
        let before = streams.len() + missing.len();
        loop {
            let offset = streams.len() + missing.len() - before;
            let body = json!({ "offset": offset }).to_string().into();
            let page = ask(state, account, "$JS.API.STREAM.LIST", body).await?;
            if page["error"].is_object() && page["error"]["err_code"] != NOT_ENABLED {
                return Ok(page);
            }
            let items = |key: &str| page[key].as_array().into_iter().flatten();
            missing.extend(items("missing").map(|name| json!({ "account": account, "name": name })));
            let is_led = |info: &&Value| items("missing").all(|name| *name != info["config"]["name"]);
            streams.extend(items("streams").filter(is_led).map(|info| {
                let (config, state) = (&info["config"], &info["state"]);
                json!({
                    "account": account, "name": config["name"], "replicas": config["num_replicas"],
                    "cluster": info["cluster"], "messages": state["messages"], "bytes": state["bytes"],
                })
            }));
            let listed = streams.len() + missing.len() - before;
            if listed == offset || page["total"].as_u64() <= Some(listed as u64) {
                break;
            }
        }
    }
    Ok(json!({ "streams": streams, "missing": missing }))
}

/// Runs one of [`OPERATIONS`] on the metadata or on a stream.
pub(super) async fn operate(state: &AdminState, path: &str, query: &Query<'_>) -> Result<Value, Response> {
    if path == FORGET {
        return forget(state, query).await;
    }
    let (subject, body) = request_of(path, query).map_err(|problem| (400, TEXT, problem + "\n"))?;
    let account = query.text("account").unwrap_or(GLOBAL_ACCOUNT.into());
    ask(state, &account, &subject, body.to_string().into()).await
}

/// Has this cluster forget the streams of another, so that their names and subjects are free, or the
/// tasks of a leaf node.
async fn forget(state: &AdminState, query: &Query<'_>) -> Result<Value, Response> {
    let name = query.text("cluster").filter(|_| form_urlencoded::parse(query.0.as_bytes()).count() == 1);
    let name = name.ok_or((400, TEXT, format!("{FORGET} takes one parameter, 'cluster'\n")))?;
    let (status, quoted) = (link_status(state).await, name.escape_debug());
    let refusal = |description: String| Ok(json!({ "error": { "code": 409, "description": description } }));
    if status.gateways.iter().any(|(other, _)| *other == name) {
        return refusal(format!("cluster '{quoted}' is connected, so its streams exist"));
    }
    let known = status.remote_streams.iter().find(|(other, _)| *other == name);
    let known = known.map(|&(_, streams)| streams).or(status.task_leaves.contains(&*name).then_some(0));
    let Some((streams, shards)) = known.zip(state.query_sender.as_ref()) else {
        return refusal(format!("this server knows of no streams in a cluster '{quoted}'"));
    };
    shards.query(0, ShardQuery::Link(LinkEvent::ForgetCluster(name.to_string())));
    Ok(json!({ "success": true, "streams": streams }))
}

/// Unknown parameters are errors, because a misspelt `stream` would apply the operation to the whole cluster.
fn request_of(path: &str, query: &Query<'_>) -> Result<(String, Value), String> {
    let (subject, own): (String, &[&str]) = match (path, query.get("stream")) {
        (BALANCE, Some(_)) => return Err(format!("{path} takes no parameters")),
        (_, Some(name)) if !ringbolt_streams::is_name(&name) => return Err("invalid stream name".into()),
        (_, None) if query.get("account").is_some() => return Err("'account' needs 'stream'".into()),
        (STEP_DOWN, Some(name)) => (format!("$JS.API.STREAM.LEADER.STEPDOWN.{name}"), &["preferred"]),
        (STEP_DOWN, None) => ("$CLUSTER.STEPDOWN".into(), &["preferred"]),
        (REMOVE, Some(name)) => (format!("$JS.API.STREAM.PEER.REMOVE.{name}"), &["peer"]),
        (REMOVE, None) => ("$CLUSTER.REMOVE".into(), &["peer", "peer_id"]),
        (RECOVER, Some(name)) => (format!("$CLUSTER.RECOVER.{name}"), &[]),
        (RECOVER, None) => ("$CLUSTER.RECOVER".into(), &[]),
        _ => ("$CLUSTER.BALANCE".into(), &[]),
    };
    let mut body = json!({});
    for (key, value) in form_urlencoded::parse(query.0.as_bytes()) {
        match &*key {
            "account" | "stream" => {}
            key if !own.contains(&key) => return Err(format!("unknown parameter '{}'", key.escape_debug())),
            "preferred" => body["placement"] = json!({ "preferred": value }),
            key => body[key] = json!(value),
        }
    }
    if path == REMOVE && own.iter().all(|key| query.text(key).is_none()) {
        return Err("name the node with 'peer'".into());
    }
    Ok((subject, body))
}

/// Answers `SERVER.REMOVE`, `META.LEADER.STEPDOWN` or `ACCOUNT.PURGE` of the system account.
pub(super) async fn answer_system(state: &AdminState, request: &Request) -> Option<Vec<u8>> {
    let Request { message, client, .. } = request;
    let operate = |subject| ask(state, GLOBAL_ACCOUNT, subject, message.payload.clone());
    let (answer, kind) = match message.subject.strip_prefix(account_purge::PREFIX) {
        Some(account) => (Ok(account_purge::purge(state, account).await), "account_purge"),
        None if message.subject.ends_with("REMOVE") => {
            (operate("$CLUSTER.REMOVE").await, "meta_server_remove")
        }
        None => (operate("$CLUSTER.STEPDOWN").await, "meta_leader_stepdown"),
    };
    let data = json!({
        "path": message.subject, "about": String::from_utf8_lossy(&message.payload),
        "status": to_response(answer.clone()).0, "account": client.account, "user": client.user,
        "address": client.peer.map(|peer| peer.ip()),
    });
    state.control().audit(|| Event::new("admin.request", data));
    let mut answer = answer.ok()?;
    answer["type"] = json!(format!("io.nats.jetstream.api.v1.{kind}_response"));
    Some(answer.to_string().into())
}

/// The metadata group in the form of nats-server, if the streams are clustered.
pub(super) async fn meta_cluster(state: &AdminState) -> Option<Value> {
    let status = status(state).await.ok()?;
    let nodes: Vec<&Value> =
        status["nodes"].as_array()?.iter().filter(|node| node["removed"] != true).collect();
    let voters = nodes.iter().filter(|node| node["voter"] == true).count();
    let mut meta = json!({
        "name": status["name"], "cluster_size": nodes.len(), "quorum_needed": voters / 2 + 1, "pending": 0,
    });
    if let Some(leader) = nodes.iter().find(|node| node["name"] == status["leader"]) {
        (meta["leader"], meta["peer"]) = (leader["name"].clone(), leader["id"].clone());
    }
    let replicas = nodes.iter().filter(|node| node["name"] != status["server"]).map(|node| {
        json!({
            "name": node["name"], "current": node["current"], "offline": node["online"] == false,
            "active": node["active"], "peer": node["id"],
        })
    });
    meta["replicas"] = replicas.collect();
    Some(meta)
}

/// Measures the node's load for placement, for as long as the server runs.
pub fn report_load(state: &AdminState) {
    let mut usage = CpuUsage::new(Instant::now());
    while let Some(shards) = &state.query_sender {
        std::thread::sleep(LOAD_INTERVAL);
        usage.observe(Instant::now());
        let sum = state.sum();
        let memory = Counter::ALL.iter().filter(|counter| counter.description().name == "memory_bytes");
        let load = LinkEvent::Load {
            cpu_percent: (usage.percent() / state.counters.len() as f64).min(100.0) as u8,
            memory_bytes: memory.map(|&counter| sum.get(counter)).sum(),
            queued_bytes: sum.get(Counter::OutboxBytes),
        };
        if state.ready.load(Ordering::Relaxed) {
            shards.query(0, ShardQuery::Link(load));
        }
    }
}
