//! The `account_details` of `/jsz`: each account's usage in the whole cluster, and its streams and consumers
//! on this server.

use super::local_streams::Account;
use crate::io::admin::shard_queries::{request, response};
use crate::io::admin::state::AdminState;
use ringbolt_streams::ReplicaReport;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Accounts queried concurrently.
pub(super) const ACCOUNTS_AT_ONCE: usize = 64;
/// How long a page waits for the other nodes' usage, after which it shows this node's. It is below the
/// default timeout of the `nats` command, because a node may have failed without being noticed yet.
const USAGE_TIME_MAX: Duration = Duration::from_secs(1);
/// How long a page waits for consumers that are counting their backlog.
const COUNTING_TIME_MAX: Duration = Duration::from_secs(3);

pub(super) async fn describe(
    state: &AdminState,
    mut accounts: BTreeMap<String, Account>,
    has_raft_groups: bool,
) -> Value {
    if state.is_clustered() && state.metadata_problem().is_none() {
        use_cluster_usage(state, &mut accounts).await;
    }
    let deadline = Instant::now() + COUNTING_TIME_MAX;
    let mut details = Vec::new();
    for (id, Account { bytes_max, totals, described }) in accounts {
        // nats-server shows the account's limits as reserved, and -1 as the largest unsigned number.
        let [reserved_memory, reserved_storage] = bytes_max.map(|limit| limit as u64);
        let mut detail = json!({
            "name": state.account_name(&id), "id": id, "memory": totals.stored[0],
            "storage": totals.stored[1], "reserved_memory": reserved_memory,
            "reserved_storage": reserved_storage, "accounts": 0, "ha_assets": 0,
            "api": { "level": 0, "total": totals.api_calls[0], "errors": totals.api_calls[1] },
        });
        let mut streams = Vec::new();
        for mut replica in described {
            complete_backlogs(state, &mut replica, deadline).await;
            streams.push(describe_stream(replica, has_raft_groups));
        }
        streams.sort_by(|one, other| one["name"].as_str().cmp(&other["name"].as_str()));
        put(&mut detail, "stream_detail", streams);
        details.push(detail);
    }
    details.into()
}

/// Replaces the usage on this node with that on all nodes, to which the accounts' limits apply.
async fn use_cluster_usage(state: &AdminState, accounts: &mut BTreeMap<String, Account>) {
    let mut accounts: Vec<_> = accounts.iter_mut().collect();
    for some in accounts.chunks_mut(ACCOUNTS_AT_ONCE) {
        let deadline = Instant::now() + USAGE_TIME_MAX;
        let requests: Vec<_> = some.iter().map(|(id, _)| request(state, id, "INFO", String::new())).collect();
        for ((_, account), answers) in some.iter_mut().zip(requests) {
            let Some(info) = successful_response(answers, deadline).await else { return };
            let number = |value: &Value| value.as_u64().unwrap_or(0);
            account.totals.stored = [number(&info["memory"]), number(&info["storage"])];
            account.totals.api_calls = [number(&info["api"]["total"]), number(&info["api"]["errors"])];
        }
    }
}

/// Waits for the `num_pending` of consumers that are still counting, as after a start or an election.
async fn complete_backlogs(state: &AdminState, replica: &mut ReplicaReport, deadline: Instant) {
    for consumer in replica.consumers.iter_mut().filter(|consumer| consumer.is_counting) {
        if Instant::now() >= deadline {
            return;
        }
        let [stream, name] =
            ["stream_name", "name"].map(|key| consumer.info[key].as_str().unwrap_or_default());
        let answers =
            request(state, &replica.account, &format!("CONSUMER.INFO.{stream}.{name}"), String::new());
        if let Some(mut info) = successful_response(answers, deadline).await {
            consumer.info["num_pending"] = info["num_pending"].take();
        }
    }
}

async fn successful_response(answers: Receiver<Vec<u8>>, deadline: Instant) -> Option<Value> {
    let answer = timeout_at(deadline, response(answers)).await.ok()?.ok()?;
    answer["error"].is_null().then_some(answer)
}

fn describe_stream(replica: ReplicaReport, has_raft_groups: bool) -> Value {
    let mut stream = replica.detail.unwrap_or_default();
    let group = replica.group.filter(|_| has_raft_groups);
    let mut listed = Vec::new();
    let mut direct = Vec::new();
    let mut groups = Vec::new();
    for consumer in replica.consumers {
        if consumer.is_direct {
            direct.push(consumer.info);
            continue;
        }
        // A consumer is in its stream's group, but tools match its replicas by this name, so it is unique.
        if let (Some(group), Some(name)) = (&group, consumer.info["name"].as_str()) {
            groups.push(json!({ "name": name, "raft_group": format!("{group}.{name}") }));
        }
        listed.push(consumer.info);
    }
    put(&mut stream, "consumer_detail", listed);
    put(&mut stream, "direct_consumer_detail", direct);
    put(&mut stream, "consumer_raft_groups", groups);
    if let Some(group) = group {
        stream["stream_raft_group"] = json!(group);
    }
    stream
}

fn put(object: &mut Value, key: &str, list: Vec<Value>) {
    if !list.is_empty() {
        object[key] = list.into();
    }
}
