//! Asks the leaders of streams for their figures, so that every node of a cluster can show all of them.

use super::survey::{Census, QueueId, Survey};
use crate::io::admin::nats::jsz;
use crate::io::admin::shard_queries::{await_reply, request, send_request};
use crate::io::admin::state::{AdminState, Response};
use ringbolt_streams::group_protocol::{GROUP_CONSUMER, GROUP_STREAM};
use ringbolt_streams::task_protocol::SCHEDULE_STREAM;
use ringbolt_streams::{GroupReport, StreamFigures};
use serde_json::Value;
use std::sync::Arc;
use std::sync::mpsc::Receiver;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// Concurrent requests.
const AT_ONCE: usize = 256;
/// A request to a stream without a leader waits for an election, and a view must not.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Sends a request for each item. One that is not answered in time has an empty answer.
async fn ask_all<T>(items: &[T], ask: impl Fn(&T) -> Receiver<Vec<u8>>) -> Vec<Vec<u8>> {
    let mut answers = Vec::new();
    for some in items.chunks(AT_ONCE) {
        let deadline = Instant::now() + ANSWER_TIME_MAX;
        for asked in Vec::from_iter(some.iter().map(&ask)) {
            answers.push(timeout_at(deadline, await_reply(&asked)).await.ok().flatten().unwrap_or_default());
        }
    }
    answers
}

/// The figures of each stream, named by its account and its name, if its leader has given them.
pub async fn figures(state: &AdminState, streams: &[(&str, &str)]) -> Vec<Option<StreamFigures>> {
    let ask = |&(account, stream): &(&str, &str)| {
        let (subject, payload) = StreamFigures::request(stream);
        send_request(state, account, subject, payload)
    };
    ask_all(streams, ask).await.iter().map(|answer| StreamFigures::read(answer)).collect()
}

/// The wanted durable groups of an account by name, each with its report if its leader has given one.
pub async fn groups(
    state: &AdminState,
    account: &str,
    is_wanted: impl Fn(&str) -> bool,
) -> Result<Vec<(String, Option<GroupReport>)>, Response> {
    let names = jsz::list(state, account, "STREAM.NAMES", "streams").await?;
    let streams = names.iter().filter_map(Value::as_str);
    let streams = streams.filter(|stream| stream.strip_prefix(GROUP_STREAM).is_some_and(&is_wanted));
    let streams = Vec::from_iter(streams.map(|stream| (account, stream)));
    let found = streams.iter().zip(figures(state, &streams).await).filter_map(|((_, stream), figures)| {
        let name = stream[GROUP_STREAM.len()..].to_owned();
        match figures {
            // Any stream can have such a name.
            Some(figures) => Some((name, Some(figures.group?))),
            None => Some((name, None)),
        }
    });
    Ok(found.collect())
}

/// The durable groups that `own` lacks, and those of them that have no report. Also counts the stopped
/// schedules.
pub async fn led_elsewhere(
    state: &AdminState,
    own: &Survey,
) -> Result<(Arc<Survey>, Vec<QueueId>), Response> {
    let mut census = Census::default();
    let mut unreported = Vec::new();
    let accounts = jsz::accounts_with_streams(state).await?;
    let schedules = Vec::from_iter(accounts.iter().map(|account| (account.as_str(), SCHEDULE_STREAM)));
    census.stopped_schedules =
        figures(state, &schedules).await.iter().flatten().map(|it| it.stopped_schedules).sum();
    for account in &accounts {
        let id_of = |name: &str| QueueId::new(account.clone(), name.to_owned(), true);
        for (name, report) in groups(state, account, |name| !own.has(&id_of(name))).await? {
            match report {
                Some(report) => census.add(report.into(), |_| account.clone()),
                None => unreported.push(id_of(&name)),
            }
        }
    }
    Ok((state.queues.record_of_others(census, std::time::Instant::now()), unreported))
}

/// The pauses of each queue of tasks, named by its account and its group. They have the texts of users.
pub async fn pauses(state: &AdminState, queues: &[(&str, &str)]) -> Vec<Vec<Value>> {
    let ask = |&(account, group): &(&str, &str)| {
        let subject = format!("CONSUMER.INFO.{GROUP_STREAM}{group}.{GROUP_CONSUMER}");
        request(state, account, &subject, String::new())
    };
    let read = |answer: &Vec<u8>| {
        let info: Value = serde_json::from_slice(answer).unwrap_or_default();
        info["task_pauses"].as_array().cloned().unwrap_or_default()
    };
    ask_all(queues, ask).await.iter().map(read).collect()
}

/// A handler's pause may lack its task, as after that task's deletion.
pub fn is_by_handler(pause: &Value) -> bool {
    pause["scope"] == "tenant" || ["task", "error", "tenant"].iter().any(|member| pause[member].is_string())
}
