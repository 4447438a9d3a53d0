//! The admin API for dead letters: list, show, replay and purge.

use super::query::Query;
use super::shard_queries::{query_shard, unresponsive};
use super::state::{AdminState, JSON, Response, TEXT};
use super::stored_dead_letters::{Action, StoredRange};
use crate::io::channels::commands::ShardQuery;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringbolt_shard::DeadLetterReport;
use ringbolt_shard::ShardId;
use serde_json::{Value, json};

pub(super) const PATH: &str = "/dead-letters";
pub(super) const REPLAY: &str = "/dead-letters/replay";
pub(super) const PURGE: &str = "/dead-letters/purge";
/// The default and maximum number listed per shard.
const LIST_MAX: usize = 1000;

/// Parses an id of the form `SHARD-NUMBER`.
fn parse_id(text: &str, shards: usize) -> Option<(ShardId, u64)> {
    let (shard, number) = text.split_once('-')?;
    let (shard, number): (ShardId, u64) = (shard.parse().ok()?, number.parse().ok()?);
    (usize::from(shard) < shards).then_some((shard, number))
}

fn not_found(id: &str) -> Response {
    (404, TEXT, format!("dead letter {id} not found\n"))
}

/// With `?id=ID`, returns that dead letter and its content. Otherwise lists the oldest of each shard and
/// dead-letter stream.
pub(super) async fn list(state: &AdminState, query: &Query<'_>) -> Response {
    page(match query.get("id").as_deref() {
        Some(id) => one(state, id).await,
        None => oldest(state, query).await,
    })
}

pub(super) async fn replay(state: &AdminState, query: &Query<'_>) -> Response {
    page(each(state, query, Action::Replay).await)
}

pub(super) async fn purge(state: &AdminState, query: &Query<'_>) -> Response {
    page(each(state, query, Action::Purge).await)
}

fn page(found: Result<Value, Response>) -> Response {
    found.map_or_else(|refusal| refusal, |value| (200, JSON, value.to_string()))
}

async fn one(state: &AdminState, id: &str) -> Result<Value, Response> {
    if let Some(range) = StoredRange::named(state, id) {
        return range.list(state, 1, true).await?.pop().ok_or_else(|| not_found(id));
    }
    let (shard, number) = parse_id(id, state.counters.len()).ok_or_else(|| not_found(id))?;
    let shard_query = |answer| ShardQuery::Letters { from: number, max: 1, contents: true, answer };
    let letters = query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
    let letter = letters.iter().find(|letter| letter.number == number).ok_or_else(|| not_found(id))?;
    Ok(to_json(state, shard, letter))
}

async fn oldest(state: &AdminState, query: &Query<'_>) -> Result<Value, Response> {
    let max = query.get("limit").map_or(Some(LIST_MAX), |text| text.parse().ok());
    let max = max.ok_or((400, TEXT, "limit must be a whole number\n".to_owned()))?.min(LIST_MAX);
    let mut letters = Vec::new();
    for shard in 0..state.counters.len() as ShardId {
        let shard_query = |answer| ShardQuery::Letters { from: 0, max, contents: false, answer };
        let more = query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
        letters.extend(more.iter().map(|letter| to_json(state, shard, letter)));
    }
    for range in StoredRange::all(state).await? {
        letters.extend(range.list(state, max, false).await?);
    }
    Ok(letters.into())
}

/// Applies an action to `?id=ID` or `?all=1`. Each shard is queried repeatedly until it has finished.
async fn each(state: &AdminState, query: &Query<'_>, action: Action) -> Result<Value, Response> {
    let shards = state.counters.len();
    let (wanted, ranges) = match (query.get("id").as_deref(), query.get("all").as_deref()) {
        (Some(id), None) => match parse_id(id, shards) {
            Some((shard, number)) => (vec![(shard, number..=number)], Vec::new()),
            None => (Vec::new(), vec![StoredRange::named(state, id).ok_or_else(|| not_found(id))?]),
        },
        (None, Some("1")) => (
            (0..shards as ShardId).map(|shard| (shard, 0..=u64::MAX)).collect(),
            StoredRange::all(state).await?,
        ),
        _ => return Err((400, TEXT, "select dead letters with ?id=SHARD-NUMBER or ?all=1\n".to_owned())),
    };
    let mut count = 0;
    for (shard, numbers) in wanted {
        let mut left = Some(numbers);
        while let Some(numbers) = left {
            let shard_query = |answer| match action {
                Action::Replay => ShardQuery::Replay { numbers, answer },
                Action::Purge => ShardQuery::Purge { numbers, answer },
            };
            let done = query_shard(state, shard, shard_query).await.ok_or_else(|| unresponsive(shard))?;
            count += done.count;
            left = done.left;
        }
    }
    for range in ranges {
        count += range.act(state, action).await?;
    }
    Ok(json!({ "count": count }))
}

fn to_json(state: &AdminState, shard: ShardId, letter: &DeadLetterReport) -> Value {
    let mut value = json!({
        "id": format!("{shard}-{}", letter.number),
        "reason": letter.reason,
        "class": letter.class,
        "subject": letter.subject,
        "account": state.settings().account(letter.account),
        "deliveries": letter.deliveries,
        "accepted": letter.accepted,
        "delivered": letter.delivered,
        "buried": letter.buried,
        "error": letter.error,
        "reply": letter.reply,
        "bytes": letter.bytes,
    });
    if let Some((headers, payload)) = &letter.contents {
        value["headers"] = json!(String::from_utf8_lossy(headers));
        value["payload_base64"] = json!(STANDARD.encode(payload));
    }
    value
}
