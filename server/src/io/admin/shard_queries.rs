//! Sends queries to shards and awaits their replies with a timeout.

use super::state::{AdminState, Response, TEXT};
use crate::io::channels::commands::ShardQuery;
use ringbolt_shard::ShardId;
use ringbolt_shard::cluster::ClusterStatus;
use serde_json::Value;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The time allowed for a whole request, counted from the previous response, and again for reading the
/// response.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const ANSWER_POLL: Duration = Duration::from_millis(1);

/// The response when a shard does not reply.
pub(super) fn unresponsive(shard: ShardId) -> Response {
    (503, TEXT, format!("shard {shard} did not respond in time: try again\n"))
}

/// Returns `None` if the shard does not reply in time.
pub(super) async fn query_shard<T>(
    state: &AdminState,
    shard: ShardId,
    query: impl FnOnce(Sender<T>) -> ShardQuery,
) -> Option<T> {
    let (answer, answers) = mpsc::channel();
    state.query_sender.as_ref()?.query(shard, query(answer));
    await_reply(&answers).await
}

pub(super) async fn await_reply<T>(answers: &Receiver<T>) -> Option<T> {
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    loop {
        match answers.try_recv() {
            Ok(answer) => return Some(answer),
            Err(TryRecvError::Empty) if Instant::now() < deadline => sleep(ANSWER_POLL).await,
            Err(_) => return None,
        }
    }
}

/// Sends a `$JS.API` request in an account.
pub(super) fn request(
    state: &AdminState,
    account: &str,
    subject: &str,
    payload: String,
) -> Receiver<Vec<u8>> {
    send_request(state, account, format!("$JS.API.{subject}"), payload.into())
}

pub(super) fn send_request(
    state: &AdminState,
    account: &str,
    subject: String,
    payload: Vec<u8>,
) -> Receiver<Vec<u8>> {
    let (answer, answers) = mpsc::channel();
    if let Some(query_sender) = &state.query_sender {
        let account = account.to_owned();
        query_sender.query(0, ShardQuery::Streams { account, subject, payload, answer });
    }
    answers
}

pub(super) async fn response(answers: Receiver<Vec<u8>>) -> Result<Value, Response> {
    await_reply(&answers)
        .await
        .and_then(|bytes| serde_json::from_slice(&bytes).ok())
        .ok_or_else(|| unresponsive(0))
}

/// A server without links has only a cluster name.
pub(super) async fn link_status(state: &AdminState) -> ClusterStatus {
    if state.links().is_none() {
        return ClusterStatus { name: state.control().cluster_name(), ..ClusterStatus::default() };
    }
    query_shard(state, 0, |answer| ShardQuery::Cluster { answer }).await.unwrap_or_default()
}
