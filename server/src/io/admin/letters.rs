//! Dead letters over the admin address: listed, shown, published anew, thrown away.

use super::ask::{ask, silent};
use super::query::Query;
use super::state::{AdminState, Answer, JSON, TEXT};
use super::stored_letters::{Action, Shelf};
use crate::io::shard_loop::Inquiry;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ringbolt_shard::DeadLetterReport;
use ringbolt_shard::ShardId;
use serde_json::{Value, json};

pub(super) const PATH: &str = "/dead-letters";
pub(super) const REPLAY: &str = "/dead-letters/replay";
pub(super) const PURGE: &str = "/dead-letters/purge";
/// Letters of a shard that a list has unless it asks for fewer.
const LIST_MAX: usize = 1000;

/// A letter's name: its shard and its number there.
fn parse_id(text: &str, shards: usize) -> Option<(ShardId, u64)> {
    let (shard, number) = text.split_once('-')?;
    let (shard, number): (ShardId, u64) = (shard.parse().ok()?, number.parse().ok()?);
    (usize::from(shard) < shards).then_some((shard, number))
}

fn no_such(id: &str) -> Answer {
    (404, TEXT, format!("dead letter {id} not found\n"))
}

/// `?id=NAME`: that letter and what is in it; else the oldest of every shard, and of every stream of letters.
pub(super) async fn list(state: &AdminState, query: &Query<'_>) -> Answer {
    page(match query.get("id").as_deref() {
        Some(id) => one(state, id).await,
        None => oldest(state, query).await,
    })
}

pub(super) async fn replay(state: &AdminState, query: &Query<'_>) -> Answer {
    page(each(state, query, Action::Replay).await)
}

pub(super) async fn purge(state: &AdminState, query: &Query<'_>) -> Answer {
    page(each(state, query, Action::Purge).await)
}

fn page(found: Result<Value, Answer>) -> Answer {
    found.map_or_else(|refusal| refusal, |value| (200, JSON, value.to_string()))
}

async fn one(state: &AdminState, id: &str) -> Result<Value, Answer> {
    if let Some(shelf) = Shelf::named(state, id) {
        return shelf.list(state, 1, true).await?.pop().ok_or_else(|| no_such(id));
    }
    let (shard, number) = parse_id(id, state.counters.len()).ok_or_else(|| no_such(id))?;
    let inquiry = |answer| Inquiry::Letters { from: number, most: 1, contents: true, answer };
    let letters = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
    let letter = letters.iter().find(|letter| letter.number == number).ok_or_else(|| no_such(id))?;
    Ok(told(state, shard, letter))
}

async fn oldest(state: &AdminState, query: &Query<'_>) -> Result<Value, Answer> {
    let most = query.get("limit").map_or(Some(LIST_MAX), |text| text.parse().ok());
    let most = most.ok_or((400, TEXT, "limit must be a whole number\n".to_owned()))?.min(LIST_MAX);
    let mut letters = Vec::new();
    for shard in 0..state.counters.len() as ShardId {
        let inquiry = |answer| Inquiry::Letters { from: 0, most, contents: false, answer };
        let more = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
        letters.extend(more.iter().map(|letter| told(state, shard, letter)));
    }
    for shelf in Shelf::all(state).await? {
        letters.extend(shelf.list(state, most, false).await?);
    }
    Ok(letters.into())
}

/// `?id=NAME` or `?all=1`. A shard is asked until it has had time for all of them.
async fn each(state: &AdminState, query: &Query<'_>, action: Action) -> Result<Value, Answer> {
    let shards = state.counters.len();
    let (wanted, shelves) = match (query.get("id").as_deref(), query.get("all").as_deref()) {
        (Some(id), None) => match parse_id(id, shards) {
            Some((shard, number)) => (vec![(shard, number..=number)], Vec::new()),
            None => (Vec::new(), vec![Shelf::named(state, id).ok_or_else(|| no_such(id))?]),
        },
        (None, Some("1")) => {
            ((0..shards as ShardId).map(|shard| (shard, 0..=u64::MAX)).collect(), Shelf::all(state).await?)
        }
        _ => return Err((400, TEXT, "select dead letters with ?id=SHARD-NUMBER or ?all=1\n".to_owned())),
    };
    let mut count = 0;
    for (shard, numbers) in wanted {
        let mut left = Some(numbers);
        while let Some(numbers) = left {
            let inquiry = |answer| match action {
                Action::Replay => Inquiry::Replay { numbers, answer },
                Action::Purge => Inquiry::Purge { numbers, answer },
            };
            let done = ask(state, shard, inquiry).await.ok_or_else(|| silent(shard))?;
            count += done.count;
            left = done.left;
        }
    }
    for shelf in shelves {
        count += shelf.act(state, action).await?;
    }
    Ok(json!({ "count": count }))
}

fn told(state: &AdminState, shard: ShardId, letter: &DeadLetterReport) -> Value {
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
