//! `$JS.API.ACCOUNT.PURGE`: deletes all streams of an account, which need not exist any more.

use super::shard_queries::{request, response};
use super::state::AdminState;
use serde_json::{Value, json};
use std::sync::mpsc::Receiver;

pub(super) const PREFIX: &str = "$JS.API.ACCOUNT.PURGE.";
const DELETIONS_AT_ONCE: usize = 64;
const NO_STREAM: u64 = 10059;

/// Returns the response, without its type.
pub(super) async fn purge(state: &AdminState, account: &str) -> Value {
    match delete_streams(state, account).await {
        Ok(()) => json!({ "initiated": true }),
        Err(error) => json!({ "error": error }),
    }
}

/// Tries every stream, and returns the first error.
async fn delete_streams(state: &AdminState, account: &str) -> Result<(), Value> {
    let (mut names, mut result) = (Vec::new(), Ok(()));
    loop {
        let body = json!({ "offset": names.len() }).to_string();
        let page = outcome(request(state, account, "STREAM.NAMES", body)).await?;
        let Some(more) = page["streams"].as_array() else { break };
        names.extend(more.iter().filter_map(Value::as_str).map(str::to_owned));
    }
    tracing::info!("Streams: purging {} stream(s) of account {account:?}", names.len());
    let delete = |name| request(state, account, &format!("STREAM.DELETE.{name}"), String::new());
    for some in names.chunks(DELETIONS_AT_ONCE) {
        for asked in some.iter().map(delete).collect::<Vec<_>>() {
            let error = response(asked).await.map_err(|_| timeout())?["error"].take();
            if !error.is_null() && error["err_code"] != NO_STREAM {
                result = result.and(Err(error));
            }
        }
    }
    result
}

async fn outcome(asked: Receiver<Vec<u8>>) -> Result<Value, Value> {
    let answer = response(asked).await.map_err(|_| timeout())?;
    answer.get("error").cloned().map_or(Ok(answer), Err)
}

fn timeout() -> Value {
    json!({ "code": 503, "err_code": 10008, "description": "JetStream system temporarily unavailable" })
}
