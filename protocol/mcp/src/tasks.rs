//! The tools for tasks. Submitting and cancelling need the permission to call the capability.

use crate::answers::Answers;
use crate::bus::Bus;
use crate::reply::{self, Outcome, Problem, Reply};
use crate::writing::{Content, Lane};
use ringbolt_cli::output::task_json;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Status, Submission, Task};
use rmcp::handler::server::wrapper::Parameters;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Submit {
    capability: String,
    /// The input, as text.
    #[serde(default)]
    payload: String,
    /// Submitting an id again returns the same task, so give one to make a retry safe. Random by default.
    id: Option<String>,
    /// Tasks with the same key run one at a time, in order.
    key: Option<String>,
    #[serde(default)]
    priority: Lane,
    /// The task fails unless it ends within this many seconds.
    deadline_seconds: Option<u64>,
    /// How long to wait for the task to end: not at all by default, at most 600.
    seconds: Option<usize>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Get {
    /// Without an id, lists the 20 tasks that were submitted last.
    id: Option<String>,
    /// How long to wait for the task to end: not at all by default, at most 600.
    seconds: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Cancel {
    id: String,
}

#[tool_router(router = task_tools, vis = "pub")]
impl Bus {
    /// Stores a task for the workers of a capability, and returns its id and state. Unlike a call, it
    /// waits for a free worker, is retried, and keeps its result for task_get.
    #[tool]
    async fn task_submit(&self, Parameters(wanted): Parameters<Submit>) -> Outcome {
        let Submit { capability, payload, id, key, priority, deadline_seconds, seconds } = wanted;
        self.authorize("task_submit", &capability, &Content::default())?;
        let (time, deadline) = (waiting_time(seconds)?, deadline_seconds.map(Duration::from_secs));
        let options = Submission { id, key, priority: priority.into(), deadline };
        let task = self.client().await?.tasks().submit(&capability, payload, &options).await?;
        let shown = show(&task, time, &self.answers).await;
        shown
            .map_err(|Problem(error)| Problem(format!("task {} was submitted, but then: {error}", task.id())))
    }

    /// Returns the state of a task: submitted, working, completed, failed or canceled. The payload of a
    /// completed task is its result.
    #[tool]
    async fn task_get(&self, Parameters(Get { id, seconds }): Parameters<Get>) -> Outcome {
        let (time, tasks) = (waiting_time(seconds)?, self.client().await?.tasks());
        match id {
            Some(id) => show(&tasks.get(&id).await?, time, &self.answers).await,
            None if time.is_some() => Err(Problem("seconds needs an id".into())),
            None => Ok(Reply(
                json!({ "tasks": Vec::from_iter(tasks.list(20).await?.iter().rev().map(task_json)) }),
            )),
        }
    }

    /// Cancels a task unless it has ended, and returns its final state.
    #[tool]
    async fn task_cancel(&self, Parameters(Cancel { id }): Parameters<Cancel>) -> Outcome {
        let task = self.client().await?.tasks().get(&id).await?;
        let Some(capability) = task.status().await?.capability else {
            return Err(Problem(format!("task {id} has ended, and its capability is unknown")));
        };
        self.authorize("task_cancel", &capability, &Content::default())?;
        Ok(status_reply(&task.cancel().await?, &self.answers))
    }
}

fn waiting_time(seconds: Option<usize>) -> Outcome<Option<Duration>> {
    let Some(seconds) = seconds.filter(|&seconds| seconds > 0) else { return Ok(None) };
    Ok(Some(Duration::from_secs(reply::bounded("seconds", Some(seconds), 1, 600)? as u64)))
}

async fn show(task: &Task, time: Option<Duration>, answers: &Answers) -> Outcome {
    if let Some(time) = time {
        match tokio::time::timeout(time, task.result()).await {
            Ok(Ok(_) | Err(Error::TaskFailed { .. } | Error::TaskCanceled)) | Err(_) => {}
            Ok(Err(error)) => return Err(error.into()),
        }
    }
    Ok(status_reply(&task.status().await?, answers))
}

fn status_reply(status: &Status, answers: &Answers) -> Reply {
    Reply(match &status.result {
        Some(result) => answers.first_page(task_json(status), result),
        None => task_json(status),
    })
}
