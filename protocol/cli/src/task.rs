//! `ringbolt task`.

use crate::failure::{Failure, Result, Status};
use crate::input::{Lane, Payload, duration};
use crate::output::{Output, task_json, with_bytes};
use crate::task_worker::Work;
use clap::{Args, Subcommand};
use ringbolt_client::tasks::{Config, State, Submission, Task};
use ringbolt_client::{Client, Error};
use serde_json::json;
use std::time::Duration;

#[derive(Subcommand)]
pub enum Action {
    /// Store a task for the workers of a capability, and print its id
    Submit(Submit),
    /// Show the state of a task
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
    /// Cancel a task that has not ended
    Cancel(Id),
    /// List the tasks that were submitted last
    #[command(alias = "ls")]
    List {
        /// Number of tasks
        #[arg(long, value_name = "N", default_value = "20")]
        limit: usize,
    },
    /// Run a program for each task of a capability
    Work(Work),
    /// Choose how the account's tasks are stored, and print the settings
    Setup {
        /// Copies of each task [at first: 3 in a cluster, otherwise 1]
        #[arg(long, value_name = "N")]
        replicas: Option<usize>,
        /// How long states and results are kept, at least 10s [at first: 14d]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        max_age: Option<Duration>,
    },
}

#[derive(Args)]
pub struct Submit {
    /// The capability, such as summarize
    capability: String,
    #[command(flatten)]
    body: Payload,
    /// Submitting an id again returns the same task [default: random]
    #[arg(long)]
    id: Option<String>,
    /// Tasks with the same key run one at a time, in order
    #[arg(long, value_name = "KEY")]
    order_key: Option<String>,
    /// More urgent tasks start first
    #[arg(long, default_value = "normal")]
    priority: Lane,
    /// Fail the task unless it ends within this time [default: half of setup's --max-age]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    deadline: Option<Duration>,
    /// Wait for the result, and print it instead of the id
    #[arg(long)]
    wait: bool,
}

#[derive(Args)]
pub struct Id {
    /// The task's id
    id: String,
}

impl Action {
    pub async fn run(self, client: &Client, out: Output) -> Result {
        let tasks = client.tasks();
        match self {
            Self::Submit(Submit { capability, body, id, order_key, priority, deadline, wait }) => {
                let options = Submission { id, key: order_key, priority: priority.into(), deadline };
                let task = tasks.submit(&capability, body.read(client, out)?, &options).await?;
                if !wait {
                    return out.line(&json!({ "id": task.id() }), task.id());
                }
                out.note(format!("Submitted {}", task.id()));
                print_result(&task, out).await
            }
            Self::Get(Id { id }) => {
                let status = tasks.get(&id).await?.status().await?;
                let object = task_json(&status);
                match &status.result {
                    Some(result) => out.fields(&with_bytes(object, "result", result)),
                    None => out.fields(&object),
                }
            }
            Self::Result { task: Id { id }, within } => {
                let task = tasks.get(&id).await?;
                let printed = client.timeout(within.unwrap_or(Duration::MAX), print_result(&task, out)).await;
                printed.map_err(|error| match error {
                    Error::TimedOut => Status::Timeout.because(format!("task {id} has not ended yet")),
                    error => Failure::from(error),
                })?
            }
            Self::Watch(Id { id }) => watch(&tasks.get(&id).await?, out).await,
            Self::Cancel(Id { id }) => match tasks.get(&id).await?.cancel().await? {
                status if status.state == State::Canceled => out.line(&task_json(&status), "Canceled"),
                status => Err(Status::Failed.because(format!("task {id} has already {}", status.state))),
            },
            Self::List { limit } => {
                let rows: Vec<_> = tasks.list(limit).await?.iter().map(task_json).collect();
                out.table(&["/id", "/capability", "/state", "/attempt", "/worker", "/error"], &rows)
            }
            Self::Work(work) => work.run(client, out).await,
            Self::Setup { replicas, max_age } => {
                let Config { replicas, max_age } = tasks.setup(&Config { replicas, max_age }).await?;
                let max_age = max_age.map(|age| humantime::format_duration(age).to_string());
                out.fields(&json!({ "replicas": replicas, "max_age": max_age }))
            }
        }
    }
}

async fn print_result(task: &Task, out: Output) -> Result {
    let result = task.result().await?;
    out.payload(&with_bytes(json!({ "id": task.id() }), "result", &result), &result, b"")
}

async fn watch(task: &Task, out: Output) -> Result {
    let updates = task.watch().await?;
    out.note(format!("Listening on task {}", task.id()));
    while let Some(update) = updates.next().await? {
        let object = json!({ "state": update.state.to_string(), "attempt": update.attempt });
        match (&update.progress, update.state) {
            (Some(report), _) => {
                out.line(&with_bytes(object, "progress", report), [b"  ", &report[..]].concat())
            }
            (None, State::Working) => out.line(&object, format!("working, attempt {}", update.attempt)),
            (None, state) => out.line(&object, state.to_string()),
        }?;
    }
    Ok(())
}
