//! The tables of streams, consumers and dead letters.

use super::columns::{Column, Unit::*};
use super::table::{Layout, Table, items, joined};
use crate::io::admin::nats::jsz;
use crate::io::admin::shard_queries::{query_shard, request, response, unresponsive};
use crate::io::admin::state::TEXT;
use crate::io::admin::state::{AdminState, Response};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::DEAD_LETTERS_STREAM;
use serde_json::{Value, json};
use std::collections::BTreeMap;

const LETTERS_AT_ONCE: usize = 256;
const LETTERS_PER_SHARD_MAX: usize = 64 * LETTERS_AT_ONCE;
/// Each stream costs a request for its consumers.
const STREAMS_WITH_CONSUMERS_MAX: usize = 1000;

pub const STREAMS: Layout = Layout {
    name: "streams",
    title: "Streams",
    sort: "bytes",
    note: "Streams and buckets. Those with an unavailable replica are marked.",
    empty: "There are no streams.",
    columns: &[
        Column("name", "Stream", Text),
        Column("state", "State", Text),
        Column("messages", "Messages", Count),
        Column("bytes", "Size", Bytes),
        Column("messages_per_second", "In/s", CountRate),
        Column("consumers", "Consumers", Count),
        Column("full", "Of limit", Share),
        Column("subjects", "Subjects", Text),
        Column("storage", "Storage", Text),
        Column("replicas", "Replicas", Count),
        Column("leader", "Leader", Text),
        Column("account", "Account", Text),
    ],
};

pub const CONSUMERS: Layout = Layout {
    name: "consumers",
    title: "Consumers",
    sort: "pending",
    note: "Consumers of streams. Those blocked by max_ack_pending are marked.",
    empty: "No stream has a consumer.",
    columns: &[
        Column("stream", "Stream", Text),
        Column("name", "Consumer", Text),
        Column("pending", "Behind", Count),
        Column("unacknowledged", "Unacked", Count),
        Column("deliveries_per_second", "Out/s", CountRate),
        Column("redelivered", "Redelivered", Count),
        Column("waiting_pulls", "Pulls", Count),
        Column("account", "Account", Text),
    ],
};

pub const DEAD_LETTERS: Layout = Layout {
    name: "dead-letters",
    title: "Dead letters",
    sort: "count",
    note: "Read and replay them with 'ringbolt-server dlq'. For tasks, use 'ringbolt task retry'.",
    empty: "There are no dead letters.",
    columns: &[
        Column("subject", "Subject", Text),
        Column("reason", "Reason", Text),
        Column("count", "Count", Count),
        Column("location", "Kept in", Text),
        Column("account", "Account", Text),
    ],
};

/// A stream without a leader has only its name.
async fn streams_of(state: &AdminState, account: &str) -> Result<Vec<Value>, Response> {
    let mut all = Vec::new();
    loop {
        let offset = all.len();
        let page =
            response(request(state, account, "STREAM.LIST", json!({ "offset": offset }).to_string())).await?;
        if let Some(problem) = page["error"]["description"].as_str() {
            return Err((503, TEXT, format!("{problem}\n")));
        }
        let is_led = |info: &&Value| items(&page["missing"]).all(|name| *name != info["config"]["name"]);
        all.extend(items(&page["streams"]).filter(is_led).cloned());
        all.extend(items(&page["missing"]).map(|name| json!({ "config": { "name": name } })));
        if page["total"].as_u64() <= Some(all.len() as u64) || all.len() == offset {
            return Ok(all);
        }
    }
}

pub async fn streams(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    for account in &jsz::accounts_with_streams(state).await? {
        for info in streams_of(state, account).await? {
            let (config, stored, cluster) = (&info["config"], &info["state"], &info["cluster"]);
            let share = |(used, max): (&str, &str)| {
                Some(stored[used].as_f64()? / config[max].as_f64().filter(|max| *max > 0.0)?)
            };
            let full = [("bytes", "max_bytes"), ("messages", "max_msgs")]
                .into_iter()
                .filter_map(share)
                .reduce(f64::max);
            let problems = [
                (stored.is_null(), "no leader"),
                (items(&cluster["replicas"]).any(|replica| replica["offline"] == true), "replica down"),
                (stored["lost"].is_object(), "damaged"),
            ];
            let problem = problems.iter().find_map(|(applies, text)| applies.then_some(*text));
            let row = json!({
                "name": config["name"], "state": problem.unwrap_or("ok"), "messages": stored["messages"],
                "bytes": stored["bytes"], "messages_per_second": stored["last_seq"], "full": full,
                "consumers": stored["consumer_count"], "subjects": joined(&config["subjects"]),
                "storage": config["storage"], "replicas": config["num_replicas"],
                "leader": state.is_clustered().then_some(&cluster["leader"]),
                "account": state.account_name(account),
            });
            table.push((account, &config["name"]), problem.is_some(), row);
        }
    }
    Ok(())
}

pub async fn consumers(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let mut allowance = 0..STREAMS_WITH_CONSUMERS_MAX;
    for account in &jsz::accounts_with_streams(state).await? {
        let streams = streams_of(state, account).await?;
        for info in streams.iter().filter(|info| info["state"]["consumer_count"].as_u64() > Some(0)) {
            if allowance.next().is_none() {
                table.is_partial = true;
                return Ok(());
            }
            let stream = Text.format(&info["config"]["name"]);
            for one in jsz::list(state, account, &format!("CONSUMER.LIST.{stream}"), "consumers").await? {
                let limit = one["config"]["max_ack_pending"].as_u64();
                let is_blocked =
                    limit > Some(0) && one["num_ack_pending"].as_u64() >= limit && one["num_pending"] != 0;
                let row = json!({
                    "stream": stream, "name": one["name"], "pending": one["num_pending"],
                    "unacknowledged": one["num_ack_pending"], "redelivered": one["num_redelivered"],
                    "deliveries_per_second": one["delivered"]["consumer_seq"],
                    "waiting_pulls": one["num_waiting"], "account": state.account_name(account),
                });
                table.push((account, &stream, &one["name"]), is_blocked, row);
            }
        }
    }
    Ok(())
}

/// Only counts, because contents and the workers' error texts are for administrators.
pub async fn dead_letters(state: &AdminState, table: &mut Table) -> Result<(), Response> {
    let mut counts = BTreeMap::new();
    for shard in state.shards() {
        let mut next = Some(0);
        for _ in 0..LETTERS_PER_SHARD_MAX / LETTERS_AT_ONCE {
            let Some(from) = next else { break };
            let query = |answer| ShardQuery::Letters { from, max: LETTERS_AT_ONCE, contents: false, answer };
            let letters = query_shard(state, shard, query).await.ok_or_else(|| unresponsive(shard))?;
            next = letters.get(LETTERS_AT_ONCE - 1).map(|last| last.number + 1);
            for one in letters {
                let account = state.settings().account(one.account).unwrap_or_default().to_owned();
                *counts.entry((account, one.subject, one.reason.to_owned(), "memory")).or_default() += 1;
            }
        }
        table.is_partial |= next.is_some();
    }
    // Dead letters in memory stay visible while streams are unavailable.
    for account in
        jsz::accounts_with_streams(state).await.inspect_err(|_| table.is_partial = true).unwrap_or_default()
    {
        let (subject, body) =
            (format!("STREAM.INFO.{DEAD_LETTERS_STREAM}"), json!({ "subjects_filter": ">" }));
        let info = response(request(state, &account, &subject, body.to_string())).await?;
        let subjects = info["state"]["subjects"].as_object();
        table.is_partial |= info["error"].is_object() && info["error"]["code"] != 404;
        table.is_partial |= info["total"].as_u64() > Some(subjects.map_or(0, |all| all.len() as u64));
        for (stored, count) in subjects.into_iter().flatten() {
            let parts = stored.strip_prefix("$DLQ.").and_then(|rest| rest.split_once('.'));
            let (reason, subject) = parts.unwrap_or(("", stored));
            counts.insert(
                (account.clone(), subject.into(), reason.into(), "stream"),
                count.as_u64().unwrap_or(0),
            );
        }
    }
    for (id @ (account, subject, reason, location), count) in &counts {
        let row = json!({
            "subject": subject, "reason": reason, "count": count, "location": location,
            "account": state.account_name(account),
        });
        table.push(id, false, row);
    }
    Ok(())
}
