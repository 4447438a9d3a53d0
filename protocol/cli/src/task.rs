//! `ringbolt task`.

use crate::failure::{Result, Status};
use crate::input::{OptionalPayload, Payload, duration};
use crate::output::{Output, result_json, task_json, time, with_bytes};
use crate::task_options::{Delay, Options};
use crate::task_output::Reading;
use crate::task_selection::{List, Targets, print_table};
use crate::task_settings;
use crate::task_worker::Work;
use clap::{Args, Subcommand};
use ringbolt_client::tasks::{Attempt, AttemptError, Filter, State, Task, TaskOptions, Tasks};
use ringbolt_client::{Client, Error};
use serde_json::{Value, json};
use std::time::Duration;

const CHILDREN_SHOWN_MAX: usize = 20;

#[derive(Subcommand)]
pub enum Action {
    /// Store a task for the workers of a capability, and print its id
    Submit {
        #[command(flatten)]
        task: NewTask,
        /// Wait for the result, and print it instead of the id
        #[arg(long)]
        wait: bool,
    },
    /// Submit a task and print its result, with one request
    Call(NewTask),
    /// Show a task with its attempts, its errors, what it waits for, and its children
    Get(Id),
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
    /// Send a signal, which wakes the task when it is suspended for that name
    Signal {
        #[command(flatten)]
        task: Id,
        /// The name of the signal, such as approval
        name: String,
        #[command(flatten)]
        body: OptionalPayload,
        /// Sending an id again has no effect [default: random]
        #[arg(long, value_name = "ID")]
        signal_id: Option<String>,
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
    /// List the tasks that were submitted last
    #[command(alias = "ls")]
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

impl NewTask {
    async fn options(&self, client: &Client) -> Result<TaskOptions> {
        let mut options = self.delay.add_to(self.options.build()?);
        options.id.clone_from(&self.id);
        let Some(parent) = &self.parent else { return Ok(options) };
        let capability = match &self.parent_capability {
            Some(capability) => Some(capability.clone()),
            None => client.tasks().task(parent, None)?.status().await?.capability,
        };
        let capability =
            capability.ok_or_else(|| Status::Failed.because(format!("task {parent} has ended")))?;
        Ok(options.parent(parent, capability))
    }

    async fn submit(&self, waits: bool, client: &Client, out: Output) -> Result {
        let options = self.options(client).await?;
        let task =
            client.tasks().submit_with(&self.capability, self.body.read(client, out)?, &options).await?;
        match task.existing_state() {
            Some(state) => {
                out.note(format!("Task {} already exists ({state}); this input is ignored", task.id()));
            }
            None if waits => out.note(format!("Submitted {}", task.id())),
            None => {}
        }
        if waits {
            return print_result(Some(task.id()), &task.result().await?, out);
        }
        let state = task.existing_state().unwrap_or(State::Submitted).to_string();
        out.line(&json!({ "id": task.id(), "existed": task.existed(), "state": state }), task.id())
    }
}

impl Action {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let tasks = client.tasks();
        let open = |task: &Id| tasks.task(&task.id, task.capability.as_deref());
        match self {
            Self::Submit { task, wait } => task.submit(wait, client, out).await,
            Self::Call(task) => {
                let options = task.options(client).await?;
                let result = tasks.call(&task.capability, task.body.read(client, out)?, &options).await?;
                print_result(task.id.as_deref(), &result, out)
            }
            Self::Get(task) => print_status(&open(&task)?, &tasks, out).await,
            Self::Result { task, within } => {
                match open(&task)?.result_within(within.unwrap_or(Duration::MAX)).await {
                    Err(Error::TimedOut) => {
                        Err(Status::Timeout.because(format!("task {} has not ended yet", task.id)))
                    }
                    result => print_result(Some(&task.id), &result?, out),
                }
            }
            Self::Watch(task) => watch(&open(&task)?, out).await,
            Self::Output { task, reading } => reading.run(&open(&task)?, out).await,
            Self::Signal { task, name, body, signal_id } => {
                let data = body.given().map(|body| body.read(client, out)).transpose()?.unwrap_or_default();
                let status = match signal_id {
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
            Self::List(list) => list.run(&tasks, out).await,
            Self::Work(work) => work.run(client, out).await,
            Self::Settings(action) => action.run(client, out).await,
        }
    }
}

fn print_result(id: Option<&str>, result: &[u8], out: Output) -> Result {
    out.payload(&with_bytes(json!({ "id": id }), "result", result), result, b"")
}

async fn print_status(task: &Task, tasks: &Tasks, out: Output) -> Result {
    let mut status = task.status().await?;
    if out.json {
        return out.fields(&result_json(&status));
    }
    // As text, these need lines of their own.
    let attempts = std::mem::take(&mut status.attempts);
    let errors = std::mem::take(&mut status.errors);
    let mut fields = result_json(&status);
    fields["state"] = status.label().into();
    out.fields(&fields)?;
    let name = |step, attempt, worker: Option<String>| {
        let step = if status.step > 1 { format!("step {step}, ") } else { String::new() };
        format!("{step}attempt {attempt}{}", worker.map(|name| format!(" on {name}")).unwrap_or_default())
    };
    for Attempt { step, attempt, worker, time: start, .. } in attempts {
        let start = start.map(time).unwrap_or_default();
        out.line(&Value::Null, format!("{} started: {start}", name(step, attempt, worker)))?;
    }
    for AttemptError { generation, step, attempt, worker, cause, error, detail, .. } in errors {
        let name = name(step, attempt, worker);
        out.line(&Value::Null, format!("generation {generation}, {name} ({cause}): {error}"))?;
        for line in detail.unwrap_or_default().lines() {
            out.line(&Value::Null, format!("  {}", line.replace('\t', "    ")))?;
        }
    }
    if status.children > 0 {
        match tasks.list_with(CHILDREN_SHOWN_MAX, &Filter::new().parent(task.id())).await {
            Ok(children) => print_table(&children, out)?,
            Err(error) => out.note(format!("Cannot list the children: {error}")),
        }
    }
    if status.children > CHILDREN_SHOWN_MAX as u64 {
        out.note("See all children with 'task list --parent ID --limit N'");
    }
    Ok(())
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
