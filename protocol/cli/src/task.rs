//! `ringbolt task`.

use crate::failure::{Failure, Result, Status};
use crate::input::{OptionalPayload, Payload, duration};
use crate::output::{Output, task_json, with_bytes};
use crate::task_deletion::{Delete, DeleteTenant};
use crate::task_options::{Delay, Options};
use crate::task_output::Reading;
use crate::task_selection::{List, Targets};
use crate::task_waiting::{explain_during, has_ended, timed_out};
use crate::task_worker::Work;
use crate::{task_settings, task_status};
use clap::{Args, Subcommand};
use ringbolt_client::tasks::{Question, State, Task, TaskOptions};
use ringbolt_client::{Client, Error};
use serde_json::json;
use std::time::Duration;

const NOT_ENDED: &str = "has not ended yet";

#[derive(Subcommand)]
pub enum Action {
    /// Store a task for the workers of a capability, and print its id
    Submit {
        #[command(flatten)]
        task: NewTask,
        /// Wait for the result, and print it instead of the id
        #[arg(long)]
        wait: bool,
        /// Stop waiting after this long, which does not affect the task [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration, requires = "wait")]
        within: Option<Duration>,
    },
    /// Submit a task and print its result, with one request
    Call {
        #[command(flatten)]
        task: NewTask,
        /// Stop waiting after this long, which does not affect the task [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        within: Option<Duration>,
    },
    /// Show a task with its attempts, its errors, what it waits for, and its children
    Get {
        #[command(flatten)]
        task: Id,
        /// Show its input, key, headers, state and the signals that it has taken, instead of its result
        #[arg(long)]
        inspect: bool,
    },
    /// Wait for the result of a task and print it
    Result {
        #[command(flatten)]
        task: Id,
        /// Give up after this long [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        within: Option<Duration>,
    },
    /// Print the states and the progress of a task until it ends
    Watch(Id),
    /// Print the stored output of a task, and follow it until the task ends
    Output {
        #[command(flatten)]
        task: Id,
        #[command(flatten)]
        reading: Reading,
    },
    /// Wait until a task is suspended for a signal, and print the token of that question
    Question {
        #[command(flatten)]
        task: Id,
        /// Give up after this long [default: never]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        within: Option<Duration>,
    },
    /// Answer one question of a task; this fails if the task no longer waits for it
    Answer {
        #[command(flatten)]
        task: Id,
        /// The token from 'task question' or 'task list --state asking'
        question: String,
        #[command(flatten)]
        signal: SignalData,
    },
    /// Send a signal, which wakes the task when it waits for that name; a question needs 'task answer'
    Signal {
        #[command(flatten)]
        task: Id,
        /// The name of the signal, such as paid
        name: String,
        #[command(flatten)]
        signal: SignalData,
    },
    /// Cancel a task, or the selected ones, with their children
    Cancel(Targets),
    /// Start a failed or canceled task again, or the selected ones (by default the failed)
    Retry {
        #[command(flatten)]
        targets: Targets,
        /// Fail the task unless it ends within this time [default: half of setup's --max-age per step]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        deadline: Option<Duration>,
    },
    /// Delete tasks for good, or the selected ones, with their descendants and data
    Delete(Delete),
    /// Delete all tasks of a tenant for good, and its schedules, limits and pauses
    DeleteTenant(DeleteTenant),
    /// List the tasks that were submitted last
    #[command(visible_alias = "ls")]
    List(List),
    /// Run a program for each task of a capability
    Work(Work),
    #[command(flatten)]
    Settings(task_settings::Action),
}

#[derive(Args)]
pub struct NewTask {
    /// The capability, such as summarize
    capability: String,
    #[command(flatten)]
    body: Payload,
    /// Submitting an id again returns the same task [default: random]
    #[arg(long)]
    id: Option<String>,
    #[command(flatten)]
    options: Options,
    #[command(flatten)]
    delay: Delay,
    /// Make the task a child of this one, which cancels it if it fails or is canceled
    #[arg(long, value_name = "ID")]
    parent: Option<String>,
    /// The parent's capability, for a user who may not read the parent
    #[arg(long, value_name = "CAPABILITY", requires = "parent")]
    parent_capability: Option<String>,
}

#[derive(Args)]
pub struct Id {
    /// The task's id
    id: String,
    /// The task's capability, for a user whose permissions name it
    #[arg(long)]
    capability: Option<String>,
}

#[derive(Args)]
pub struct SignalData {
    #[command(flatten)]
    body: OptionalPayload,
    /// Sending an id again has no effect [default: random]
    #[arg(long, value_name = "ID")]
    signal_id: Option<String>,
}

impl SignalData {
    fn read(&self, client: &Client, out: Output) -> Result<Vec<u8>> {
        Ok(self.body.given().map(|body| body.read(client, out)).transpose()?.unwrap_or_default())
    }
}

impl NewTask {
    async fn options(&self, client: &Client) -> Result<TaskOptions> {
        let mut options = self.delay.add_to(self.options.build()?);
        // The command chooses the random id, so that it can name it if the outcome is unknown.
        let random = || client.new_inbox().rsplit('.').next().map(str::to_owned);
        options.id = self.id.clone().or_else(random);
        let Some(parent) = &self.parent else { return Ok(options) };
        let capability = match &self.parent_capability {
            Some(capability) => Some(capability.clone()),
            None => client.tasks().task(parent, None)?.status().await?.capability,
        };
        let capability =
            capability.ok_or_else(|| Status::Failed.because(format!("task {parent} has ended")))?;
        Ok(options.parent(parent, capability))
    }

    async fn submit(&self, waits: bool, within: Option<Duration>, client: &Client, out: Output) -> Result {
        let options = self.options(client).await?;
        let input = self.body.read(client, out)?;
        let submitted = client.tasks().submit_with(&self.capability, input, &options).await;
        let task = submitted.map_err(|error| unconfirmed(error, &options))?;
        // A random id can only exist because the request was repeated.
        let existing_state = task.existing_state().filter(|_| self.id.is_some());
        match existing_state {
            Some(state) => {
                out.note(format!("Task {} already exists ({state}); nothing was submitted", task.id()));
            }
            None if waits => out.note(format!("Submitted {}", task.id())),
            None => {}
        }
        if waits {
            return await_result(&task, within, client, out).await;
        }
        let state = existing_state.unwrap_or(State::Submitted).to_string();
        out.line(&json!({ "id": task.id(), "existed": existing_state.is_some(), "state": state }), task.id())
    }

    async fn call(&self, within: Option<Duration>, client: &Client, out: Output) -> Result {
        let (tasks, options) = (client.tasks(), self.options(client).await?);
        let input = self.body.read(client, out)?;
        let task = tasks.task(options.id.as_deref().unwrap_or_default(), Some(&self.capability))?;
        let call =
            client.timeout(within.unwrap_or(Duration::MAX), tasks.call(&self.capability, input, &options));
        match explain_during(&task, client, out, call).await {
            Ok(Ok(result)) => print_result(self.id.as_deref(), &result, out),
            Err(Error::TimedOut) => Err(timed_out(&task, NOT_ENDED).await),
            Ok(Err(error)) | Err(error) => Err(unconfirmed(error, &options)),
        }
    }
}

/// A submission without an answer may be stored later. Under another id, its repetition would run too.
fn unconfirmed(error: Error, options: &TaskOptions) -> Failure {
    let is_unanswered = matches!(error, Error::TimedOut | Error::Uncertain(_) | Error::Disconnected(_));
    let failure = Failure::from(error);
    match &options.id {
        Some(id) if is_unanswered => failure
            .status
            .because(format!("{failure}; the task may still run, so repeat this with --id {id}")),
        _ => failure,
    }
}

impl Action {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let tasks = client.tasks();
        let open = |task: &Id| tasks.task(&task.id, task.capability.as_deref());
        match self {
            Self::Submit { task, wait, within } => task.submit(wait, within, client, out).await,
            Self::Call { task, within } => task.call(within, client, out).await,
            Self::Get { task, inspect } => task_status::print(&open(&task)?, inspect, &tasks, out).await,
            Self::Result { task, within } => await_result(&open(&task)?, within, client, out).await,
            Self::Watch(task) => watch(&open(&task)?, out).await,
            Self::Output { task, reading } => reading.run(&open(&task)?, out).await,
            Self::Question { task, within } => print_question(&open(&task)?, within, out).await,
            Self::Answer { task, question, signal } => {
                let data = signal.read(client, out)?;
                let status = match signal.signal_id {
                    Some(id) => open(&task)?.answer_with_id(question, data, &id).await?,
                    None => open(&task)?.answer(question, data).await?,
                };
                out.line(&task_json(&status), "Answered")
            }
            Self::Signal { task, name, signal } => {
                let data = signal.read(client, out)?;
                let status = match signal.signal_id {
                    Some(id) => open(&task)?.signal_with_id(&name, data, &id).await?,
                    None => open(&task)?.signal(&name, data).await?,
                };
                if let Some(other) = status.awaited_signal().filter(|other| ![&*name, "*"].contains(other)) {
                    out.note(format!("Task {} is waiting for the signal {other}, not {name}", task.id));
                }
                out.line(&task_json(&status), "Stored")
            }
            Self::Cancel(targets) => targets.cancel(&tasks, out).await,
            Self::Retry { targets, deadline } => targets.retry(deadline, &tasks, out).await,
            Self::Delete(delete) => delete.run(&tasks, out).await,
            Self::DeleteTenant(delete) => delete.run(&tasks, out).await,
            Self::List(list) => list.run(&tasks, out).await,
            Self::Work(work) => work.run(client, out).await,
            Self::Settings(action) => action.run(client, out).await,
        }
    }
}

async fn await_result(task: &Task, within: Option<Duration>, client: &Client, out: Output) -> Result {
    match explain_during(task, client, out, task.result_within(within.unwrap_or(Duration::MAX))).await {
        // A very short wait can end before the answer about a finished task arrives.
        Err(Error::TimedOut) if has_ended(task, client).await => {
            print_result(Some(task.id()), &task.result().await?, out)
        }
        Err(Error::TimedOut) => Err(timed_out(task, NOT_ENDED).await),
        result => print_result(Some(task.id()), &result?, out),
    }
}

fn print_result(id: Option<&str>, result: &[u8], out: Output) -> Result {
    out.payload(&with_bytes(json!({ "id": id }), "result", result), result, b"")
}

/// Only the token goes to standard output, so that a script can capture it while a person reads the note.
async fn print_question(task: &Task, within: Option<Duration>, out: Output) -> Result {
    let question = match task.question_within(within.unwrap_or(Duration::MAX)).await {
        Err(Error::TimedOut) => return Err(timed_out(task, "has no question yet").await),
        question => question?,
    };
    let Some(Question { token, signal, note, step, .. }) = question else {
        return Err(Status::Failed.because(format!("task {} has ended, and has no question", task.id())));
    };
    if let Some(note) = note.as_ref().filter(|_| !out.json) {
        out.note(note);
    }
    out.line(&json!({ "token": token, "signal": signal, "note": note, "step": step }), &token)
}

async fn watch(task: &Task, out: Output) -> Result {
    let updates = task.watch().await?;
    let mut next = updates.next().await?;
    out.note(format!("Listening on task {}", task.id()));
    while let Some(update) = next {
        let mut object = json!({ "state": update.state.to_string(), "attempt": update.attempt });
        if update.step > 1 || update.is_waiting {
            object["step"] = update.step.into();
            object["waiting"] = update.is_waiting.into();
        }
        match (&update.progress, update.state) {
            (Some(report), _) => {
                out.line(&with_bytes(object, "progress", report), [b"  ", &report[..]].concat())
            }
            _ if update.is_waiting => out.line(&object, update.label()),
            (None, State::Working) if update.step > 1 => {
                out.line(&object, format!("working, step {}, attempt {}", update.step, update.attempt))
            }
            (None, State::Working) => out.line(&object, format!("working, attempt {}", update.attempt)),
            (None, state) => out.line(&object, state.to_string()),
        }?;
        next = updates.next().await?;
    }
    Ok(())
}
