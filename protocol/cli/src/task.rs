//! `ringbolt task`.

use crate::failure::{Result, Status};
use crate::input::{Lane, Payload, duration, headers};
use crate::output::{Output, task_json, with_bytes};
use crate::task_worker::Work;
use clap::{Args, Subcommand};
use ringbolt_client::tasks::{AttemptError, Config, Filter, State, Submission, Task, TaskOptions};
use ringbolt_client::{Client, Error};
use serde_json::{Value, json};
use std::time::Duration;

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
    /// Show the state of a task, and the error of each failed attempt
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
    /// Start a failed or canceled task again, with its id and its input
    Retry {
        #[command(flatten)]
        task: Id,
        /// Fail the task unless it ends within this time [default: half of setup's --max-age]
        #[arg(long, value_name = "TIME", value_parser = duration)]
        deadline: Option<Duration>,
    },
    /// List the tasks that were submitted last
    #[command(alias = "ls")]
    List {
        /// Number of tasks
        #[arg(long, value_name = "N", default_value = "20")]
        limit: usize,
        /// Only tasks in this state: submitted, working, completed, failed or canceled
        #[arg(long)]
        state: Option<State>,
        /// Only tasks of this capability
        #[arg(long)]
        capability: Option<String>,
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
pub struct NewTask {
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
    /// Fail each attempt that runs for longer [default: that of the workers]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    attempt_timeout: Option<Duration>,
    /// Add a header for the worker, such as traceparent; may be repeated
    #[arg(short = 'H', long, value_name = "NAME:VALUE")]
    header: Vec<String>,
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
    fn options(&self) -> Result<TaskOptions> {
        let mut options = TaskOptions::from(Submission {
            id: self.id.clone(),
            key: self.order_key.clone(),
            priority: self.priority.into(),
            deadline: self.deadline,
        });
        options.timeout = self.attempt_timeout;
        Ok(options.headers(headers(&self.header)?))
    }

    async fn submit(&self, waits: bool, client: &Client, out: Output) -> Result {
        let options = self.options()?;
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
                let options = task.options()?;
                let result = tasks.call(&task.capability, task.body.read(client, out)?, &options).await?;
                print_result(task.id.as_deref(), &result, out)
            }
            Self::Get(task) => print_status(&open(&task)?, out).await,
            Self::Result { task, within } => {
                match open(&task)?.result_within(within.unwrap_or(Duration::MAX)).await {
                    Err(Error::TimedOut) => {
                        Err(Status::Timeout.because(format!("task {} has not ended yet", task.id)))
                    }
                    result => print_result(Some(&task.id), &result?, out),
                }
            }
            Self::Watch(task) => watch(&open(&task)?, out).await,
            Self::Cancel(task) => match open(&task)?.cancel().await? {
                status if status.state == State::Canceled => out.line(&task_json(&status), "Canceled"),
                status => {
                    Err(Status::Failed.because(format!("task {} has already {}", task.id, status.state)))
                }
            },
            Self::Retry { task, deadline } => {
                let status = match deadline {
                    Some(deadline) => open(&task)?.retry_with_deadline(deadline).await?,
                    None => open(&task)?.retry().await?,
                };
                out.line(&task_json(&status), format!("{}, generation {}", status.state, status.generation))
            }
            Self::List { limit, state, capability } => {
                let mut filter = Filter::new();
                filter.state = state;
                filter.capability = capability;
                let rows: Vec<_> = tasks.list_with(limit, &filter).await?.iter().map(task_json).collect();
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

fn print_result(id: Option<&str>, result: &[u8], out: Output) -> Result {
    out.payload(&with_bytes(json!({ "id": id }), "result", result), result, b"")
}

async fn print_status(task: &Task, out: Output) -> Result {
    let mut status = task.status().await?;
    // As text, the errors need lines of their own.
    let errors = if out.json { Vec::new() } else { std::mem::take(&mut status.errors) };
    match &status.result {
        Some(result) => out.fields(&with_bytes(task_json(&status), "result", result))?,
        None => out.fields(&task_json(&status))?,
    }
    for AttemptError { generation, attempt, worker, cause, error, detail, .. } in errors {
        let worker = worker.map(|name| format!(" on {name}")).unwrap_or_default();
        out.line(
            &Value::Null,
            format!("generation {generation}, attempt {attempt}{worker} ({cause}): {error}"),
        )?;
        for line in detail.unwrap_or_default().lines() {
            out.line(&Value::Null, format!("  {}", line.replace('\t', "    ")))?;
        }
    }
    Ok(())
}

async fn watch(task: &Task, out: Output) -> Result {
    let updates = task.watch().await?;
    let mut next = updates.next().await?;
    out.note(format!("Listening on task {}", task.id()));
    while let Some(update) = next {
        let object = json!({ "state": update.state.to_string(), "attempt": update.attempt });
        match (&update.progress, update.state) {
            (Some(report), _) => {
                out.line(&with_bytes(object, "progress", report), [b"  ", &report[..]].concat())
            }
            (None, State::Working) => out.line(&object, format!("working, attempt {}", update.attempt)),
            (None, state) => out.line(&object, state.to_string()),
        }?;
        next = updates.next().await?;
    }
    Ok(())
}
