//! Questions to a shard: the admin thread waits for the answer, but not for long.

use super::state::{AdminState, Answer, TEXT};
use crate::io::shard_loop::Inquiry;
use ringbolt_shard::ShardId;
use serde_json::Value;
use std::sync::mpsc::{self, Receiver, Sender, TryRecvError};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// A client may take this long for a whole request, counted from the answer before, and as long again
/// to read the answer.
pub(super) const REQUEST_TIME_MAX: Duration = Duration::from_secs(10);
const ANSWER_POLL: Duration = Duration::from_millis(1);

/// What is said when a shard says nothing.
pub(super) fn silent(shard: ShardId) -> Answer {
    (503, TEXT, format!("shard {shard} did not respond in time: try again\n"))
}

/// Asks one shard and waits for the answer.
pub(super) async fn ask<T>(
    state: &AdminState,
    shard: ShardId,
    inquiry: impl FnOnce(Sender<T>) -> Inquiry,
) -> Option<T> {
    let (answer, answers) = mpsc::channel();
    state.inquirer.as_ref()?.ask(shard, inquiry(answer));
    answer_of(&answers).await
}

pub(super) async fn answer_of<T>(answers: &Receiver<T>) -> Option<T> {
    let deadline = Instant::now() + REQUEST_TIME_MAX;
    loop {
        match answers.try_recv() {
            Ok(answer) => return Some(answer),
            Err(TryRecvError::Empty) if Instant::now() < deadline => sleep(ANSWER_POLL).await,
            Err(_) => return None,
        }
    }
}

/// Asks below `$JS.API` of an account.
pub(super) fn request(
    state: &AdminState,
    account: &str,
    subject: &str,
    payload: String,
) -> Receiver<Vec<u8>> {
    let (answer, answers) = mpsc::channel();
    if let Some(inquirer) = &state.inquirer {
        let (account, subject) = (account.to_owned(), format!("$JS.API.{subject}"));
        inquirer.ask(0, Inquiry::Streams { account, subject, payload, answer });
    }
    answers
}

pub(super) async fn response(answers: Receiver<Vec<u8>>) -> Result<Value, Answer> {
    answer_of(&answers).await.and_then(|bytes| serde_json::from_slice(&bytes).ok()).ok_or_else(|| silent(0))
}
