//! The tools for tasks. Each change must be allowed for the capability.

use crate::answers::Answers;
use crate::arguments::Parameters;
use crate::bus::Bus;
use crate::reply::{self, Outcome, PREVIEW_BYTES, Problem, Reply};
use crate::writing::{Content, Lane};
use ringbolt_cli::output::task_json;
use ringbolt_client::tasks::{Deletion, Filter, Status, Submission, Task, TaskOptions};
use rmcp::model::RequestMetaObject;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{tool, tool_router};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

/// A reply has this many of a task's latest attempts and errors, and both ends of the last error's detail.
const ERRORS_MAX: usize = 5;
/// Hosts give up on a call after 60 s, and the model would never see the id. So `task_submit` waits only
/// until the first of these times, and must have read the status by the second.
const SUBMIT_WAIT_TIME: Duration = Duration::from_secs(45);
const SUBMIT_ANSWER_TIME: Duration = Duration::from_secs(49);

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Submit {
    capability: String,
    /// The input, as text.
    #[serde(default)]
    payload: String,
    /// Submitting an id again with the same payload returns the same task, so give one to make a retry safe.
    /// With another payload it is an error. Random by default.
    id: Option<String>,
    /// Tasks with the same key run one at a time, in order.
    key: Option<String>,
    #[serde(default)]
    priority: Lane,
    /// The task fails unless it ends within this many seconds.
    deadline_seconds: Option<u64>,
    /// Each attempt fails if it runs for longer than this many seconds.
    attempt_timeout_seconds: Option<u64>,
    /// The tenants of a capability take turns, and can have limits.
    tenant: Option<String>,
    /// The task starts no earlier than after this many seconds.
    delay_seconds: Option<u64>,
    /// Headers for the worker, such as traceparent.
    #[serde(default)]
    headers: BTreeMap<String, String>,
    /// How long to wait for the task to end: not at all by default. The wait ends after 45 s at the latest;
    /// continue it with task_get.
    seconds: Option<usize>,
}

#[derive(Default, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
struct Get {
    /// Without an id, lists the 20 tasks that were submitted last.
    id: Option<String>,
    /// Lists only tasks in this state, such as failed, suspended, or asking for those with a question.
    state: Option<String>,
    /// Lists only tasks of this tenant.
    tenant: Option<String>,
    /// Lists only the children of the task with this id.
    parent: Option<String>,
    /// Lists only failed tasks whose error contains this text.
    error: Option<String>,
    /// Finds only tasks of this capability.
    capability: Option<String>,
    /// How long to wait for the task to end: not at all by default, at most 600.
    seconds: Option<usize>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Target {
    id: String,
    /// Needed only if the bus permits reading tasks by capability.
    capability: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Signal {
    id: String,
    /// Needed only if the bus permits reading tasks by capability.
    capability: Option<String>,
    /// The name of the signal. task_get shows the awaited one as `waiting.signal`.
    name: String,
    /// The data, as text.
    #[serde(default)]
    payload: String,
    /// Sending an id again has no effect, so give one to make a retry safe. Random by default.
    signal_id: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Answer {
    id: String,
    /// Needed only if the bus permits reading tasks by capability.
    capability: Option<String>,
    /// The task's `waiting.question`, from the same result as the note that this answers.
    question: String,
    /// The answer, as text.
    #[serde(default)]
    payload: String,
    /// Sending an id again has no effect, so give one to make a retry safe. Random by default.
    signal_id: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Delete {
    id: String,
    /// Needed only if the bus permits reading tasks by capability.
    capability: Option<String>,
    /// Cancels the task and its descendants if they are unfinished. Otherwise that is an error.
    #[serde(default)]
    cancel: bool,
    /// Also overwrites the deleted data on the disks, which can take minutes. To repeat that once the task
    /// is gone, give its capability.
    #[serde(default)]
    erase: bool,
    /// How long the deletion may take: 30 by default, at most 600.
    seconds: Option<usize>,
}

#[tool_router(router = task_tools, vis = "pub")]
impl Bus {
    /// Stores a task for the workers of a capability, and returns its id and state. Unlike a call, it
    /// waits for a free worker, is retried, and keeps its result for task_get. If `existed` is true, this
    /// is the task of an earlier submission. An id that is in use with another payload is refused with 409.
    #[tool]
    async fn task_submit(&self, Parameters(wanted): Parameters<Submit>, meta: RequestMetaObject) -> Outcome {
        let start = Instant::now();
        let Submit { capability, payload, id, key, priority, mut headers, .. } = wanted;
        inherit_trace(&meta, &mut headers);
        let content = Content::of_headers(headers);
        self.authorize("task_submit", &capability, &content)?;
        let time = waiting_time(wanted.seconds)?;
        let deadline = wanted.deadline_seconds.map(Duration::from_secs);
        let mut options = TaskOptions::from(Submission { id, key, priority: priority.into(), deadline });
        options.timeout = wanted.attempt_timeout_seconds.map(Duration::from_secs);
        options.tenant = wanted.tenant;
        options.delay = wanted.delay_seconds.map(Duration::from_secs);
        options.headers = content.headers(&self.allowed)?;
        let task = self.client().await?.tasks().submit_with(&capability, payload, &options).await?;
        let explain =
            |Problem(error)| Problem(format!("task {} was submitted, but then: {error}", task.id()));
        let time = time.map(|time| time.min(SUBMIT_WAIT_TIME.saturating_sub(start.elapsed())));
        let shown = timeout_at(start + SUBMIT_ANSWER_TIME, show(&task, time, &self.answers)).await;
        let shown = shown.unwrap_or_else(|_| Err(Problem("its state did not arrive; use task_get".into())));
        let Reply(mut shown) = shown.map_err(explain)?;
        shown["existed"] = task.existed().into();
        Ok(Reply(shown))
    }

    /// Returns the state of a task: submitted, working, completed, failed or canceled. The payload of a
    /// completed task is its result, and `errors` explains its failed attempts. A delayed or suspended task
    /// has `waiting`, and a wait ends as soon as the task has a question: `waiting.note` is its text, and
    /// `waiting.question` its token. `blocked` names another task that keeps this one from starting, and
    /// `waits_for.text` says why an unfinished task does not run.
    #[tool]
    async fn task_get(&self, Parameters(wanted): Parameters<Get>) -> Outcome {
        let Get { id, state, tenant, parent, error, capability, seconds } = wanted;
        let mut filter = state.map_or(Ok(Filter::new()), |state| Filter::new().label(&state))?;
        filter.tenant = tenant;
        filter.parent = parent;
        filter.error = error;
        let (time, tasks) = (waiting_time(seconds)?, self.client().await?.tasks());
        match id {
            Some(_) if filter != Filter::new() => {
                Err(Problem("give either id, or state, tenant, parent and error".into()))
            }
            Some(id) => show(&tasks.task(&id, capability.as_deref())?, time, &self.answers).await,
            None if time.is_some() => Err(Problem("seconds needs an id".into())),
            None => {
                filter.capability = capability;
                let found = tasks.list_with(20, &filter).await?;
                Ok(Reply(json!({ "tasks": Vec::from_iter(found.iter().rev().map(task_json)) })))
            }
        }
    }

    /// Cancels a task unless it has ended, and returns its final state.
    #[tool]
    async fn task_cancel(&self, Parameters(target): Parameters<Target>) -> Outcome {
        let task = self.allowed_task("task_cancel", target).await?;
        Ok(status_reply(task.cancel().await?, &self.answers))
    }

    /// Starts a failed or canceled task again, with its id and its input, and returns its state.
    #[tool]
    async fn task_retry(&self, Parameters(target): Parameters<Target>) -> Outcome {
        let task = self.allowed_task("task_retry", target).await?;
        Ok(status_reply(task.retry().await?, &self.answers))
    }

    /// Answers the question in a task's `waiting.note`, and returns its state. It fails if that question has
    /// been answered or has timed out. Then read the task again: its next question needs its own decision.
    #[tool]
    async fn task_answer(&self, Parameters(answer): Parameters<Answer>) -> Outcome {
        let Answer { id, capability, question, payload, signal_id } = answer;
        let task = self.allowed_task("task_answer", Target { id, capability }).await?;
        let status = match signal_id {
            Some(signal_id) => task.answer_with_id(question, payload, &signal_id).await?,
            None => task.answer(question, payload).await?,
        };
        Ok(status_reply(status, &self.answers))
    }

    /// Deletes a task and its descendants for good, with their input, output and results, and returns how
    /// many tasks that were.
    #[tool]
    async fn task_delete(&self, Parameters(wanted): Parameters<Delete>) -> Outcome {
        let Delete { id, capability, cancel, erase, seconds } = wanted;
        let options = Deletion::new().cancel(cancel).erase(erase).timeout(reply::wait(seconds)?);
        let task = self.allowed_task("task_delete", Target { id, capability }).await?;
        let deleted = task.delete_with_report(&options).await?;
        let mut reply = json!({ "deleted": deleted.count });
        if erase {
            reply["unreachable"] = deleted.unreachable.into();
        }
        Ok(Reply(reply))
    }

    /// Sends a signal to a task, and returns its state. The signal is kept until the task waits for that
    /// name. It never answers a wait with a note: use task_answer for that.
    #[tool]
    async fn task_signal(&self, Parameters(signal): Parameters<Signal>) -> Outcome {
        let Signal { id, capability, name, payload, signal_id } = signal;
        let task = self.allowed_task("task_signal", Target { id, capability }).await?;
        let status = match signal_id {
            Some(signal_id) => task.signal_with_id(&name, payload, &signal_id).await?,
            None => task.signal(&name, payload).await?,
        };
        Ok(status_reply(status, &self.answers))
    }

    async fn allowed_task(&self, tool: &str, Target { id, capability }: Target) -> Outcome<Task> {
        let tasks = self.client().await?.tasks();
        let capability = match capability {
            None => tasks.task(&id, None)?.status().await?.capability,
            given => given,
        };
        let Some(capability) = capability else {
            return Err(Problem(format!("task {id} has ended, and its capability is unknown")));
        };
        self.authorize(tool, &capability, &Content::default())?;
        // With the capability in each request, the server changes no task of another.
        Ok(tasks.task(&id, Some(&capability))?)
    }
}

/// Adds the trace context of the host's request, unless the model has given one.
fn inherit_trace(meta: &RequestMetaObject, headers: &mut BTreeMap<String, String>) {
    for name in ["traceparent", "tracestate", "baggage"] {
        let is_given = headers.keys().any(|own| own.eq_ignore_ascii_case(name));
        if let Some(value) = meta.get(name).and_then(|value| value.as_str()).filter(|_| !is_given) {
            headers.insert(name.into(), value.into());
        } else if name == "traceparent" {
            // The other two belong to the host's trace.
            return;
        }
    }
}

pub fn waiting_time(seconds: Option<usize>) -> Outcome<Option<Duration>> {
    let Some(seconds) = seconds.filter(|&seconds| seconds > 0) else { return Ok(None) };
    Ok(Some(Duration::from_secs(reply::bounded("seconds", Some(seconds), 1, 600)? as u64)))
}

async fn show(task: &Task, time: Option<Duration>, answers: &Answers) -> Outcome {
    if let Some(time) = time
        && let Ok(status) = tokio::time::timeout(time, task.wait_for_signal()).await
    {
        return Ok(status_reply(status?, answers));
    }
    let mut status = task.status().await?;
    // A status that is read by capability lacks the similar name.
    if status.waits_for.as_ref().is_some_and(|own| own.cause == "no_worker" && own.similar.is_none())
        && let Ok(Some(cause)) = task.waits_for().await
    {
        status.waits_for = Some(cause);
    }
    Ok(status_reply(status, answers))
}

fn status_reply(mut status: Status, answers: &Answers) -> Reply {
    status.attempts.drain(..status.attempts.len().saturating_sub(ERRORS_MAX));
    status.errors.drain(..status.errors.len().saturating_sub(ERRORS_MAX));
    status.errors.iter_mut().rev().skip(1).for_each(|error| error.detail = None);
    if let Some(detail) = status.errors.last_mut().and_then(|error| error.detail.as_mut())
        && detail.len() > 2 * PREVIEW_BYTES
    {
        let end = detail.ceil_char_boundary(detail.len() - PREVIEW_BYTES);
        detail.replace_range(detail.floor_char_boundary(PREVIEW_BYTES)..end, "\n[...]\n");
    }
    Reply(match &status.result {
        Some(result) => answers.first_page(task_json(&status), result),
        None => task_json(&status),
    })
}
