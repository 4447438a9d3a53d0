//! A handle to one task: its status, result, progress and cancellation.
//!
//! Events only say when to read the records, and a watcher also reads them at intervals, so a lost event
//! costs time but nothing else.

use super::names::{self, Name};
use super::records::{State, Status, headers};
use super::setup::Tasks;
use crate::api::RETRY_DELAY;
use crate::client::{Client, Subscriber, lock};
use crate::error::{Error, Result};
use crate::message::{Message, Subscribe};
use bytes::Bytes;
use ringbolt_protocol::native::control::SlowConsumer;
use std::sync::Mutex;
use std::time::Duration;

pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Task {
    tasks: Tasks,
    id: Name,
}

/// A change of a task's state or attempt, or a report from its worker.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Update {
    pub state: State,
    pub attempt: u64,
    /// Present for a report.
    pub progress: Option<Bytes>,
}

/// The updates of one task.
pub struct Watch {
    task: Task,
    events: Subscriber,
    seen: Mutex<Seen>,
}

#[derive(Default)]
struct Seen {
    /// The last state and attempt that `next` returned.
    state: Option<(State, u64)>,
    /// The records have been read since the last sign of a change.
    is_current: bool,
    /// The final update, which waits for the reports that have arrived.
    end: Option<Update>,
}

impl Tasks {
    /// Finds a task by its id. Fails with status 404 if there is none, or if its records have aged out.
    pub async fn get(&self, id: &str) -> Result<Task> {
        let task = Task::new(self, Name::new("id", id)?);
        if self.read(&task.id.submitted()).await?.is_none() {
            task.status().await?;
        }
        Ok(task)
    }
}

impl Task {
    pub(super) fn new(tasks: &Tasks, id: Name) -> Task {
        Task { tasks: tasks.clone(), id }
    }

    pub fn id(&self) -> &str {
        &self.id.text
    }

    pub async fn status(&self) -> Result<Status> {
        self.tasks.status(&self.id).await?.ok_or_else(|| Error::Api {
            code: 404,
            error_code: 0,
            description: format!("there is no task {:?}", self.id.text),
        })
    }

    /// Waits for the final state, across reconnects and elections. Without a result, the error is
    /// [`Error::TaskFailed`] or [`Error::TaskCanceled`].
    pub async fn result(&self) -> Result<Bytes> {
        let (client, mut events) = (&self.tasks.client, None);
        loop {
            match Box::pin(self.await_outcome(&mut events)).await {
                Ok(Some(outcome)) => return outcome,
                Ok(None) => {}
                Err(error) => pause_after(client, error).await?,
            }
        }
    }

    /// Cancels the task unless it has a final state, and returns the status that it then has. A worker that
    /// is running the task is told to stop.
    pub async fn cancel(&self) -> Result<Status> {
        let status = self.status().await?;
        if status.state.is_final() {
            return Ok(status);
        }
        self.tasks.write(&self.id.end(), &headers(&[(names::CANCELED, "true")])?).await?;
        self.status().await
    }

    /// Follows the task, starting with its current state. Reports are not stored, so earlier ones are missed.
    pub async fn watch(&self) -> Result<Watch> {
        // A slow watcher must not hold up the worker.
        let events = Subscribe::new(self.id.event(">")).slow_consumer(SlowConsumer::DropOldest);
        let events = self.tasks.client.subscribe(events).await?;
        Ok(Watch { task: self.clone(), events, seen: Mutex::default() })
    }

    /// Looks for the final record, and otherwise waits until it is time to look again.
    async fn await_outcome(&self, events: &mut Option<Subscriber>) -> Result<Option<Result<Bytes>>> {
        let client = &self.tasks.client;
        if let Some(end) = self.tasks.read(&self.id.end()).await? {
            return Ok(Status::new(&self.id, None, None, Some(&end)).outcome());
        }
        match events {
            None => *events = Some(client.subscribe(self.id.event("final")).await?),
            Some(events) => match client.timeout(POLL_INTERVAL, events.receive()).await {
                Err(Error::TimedOut) => drop(self.tasks.get(self.id()).await?),
                event => drop(event??),
            },
        }
        Ok(None)
    }
}

impl Watch {
    /// The next update, or `None` after the final state. Cancelling this future loses nothing.
    pub async fn next(&self) -> Result<Option<Update>> {
        let client = &self.task.tasks.client;
        loop {
            let (state, is_current, end) = {
                let seen = lock(&self.seen);
                (seen.state, seen.is_current, seen.end.clone())
            };
            let update = if state.is_some_and(|(state, _)| state.is_final()) {
                return Ok(None);
            } else if let Some(end) = end {
                let mut queued = std::iter::from_fn(|| self.events.try_next().ok().flatten());
                queued.find_map(|event| report(&event)).or(Some(end))
            } else if is_current {
                self.receive().await?
            } else {
                match Box::pin(self.task.status()).await {
                    Ok(status) => self.compare(&status),
                    Err(error) => pause_after(client, error).await.map(|()| None)?,
                }
            };
            if let Some(update) = update {
                if update.progress.is_none() {
                    lock(&self.seen).state = Some((update.state, update.attempt));
                }
                return Ok(Some(update));
            }
        }
    }

    async fn receive(&self) -> Result<Option<Update>> {
        let report = match self.task.tasks.client.timeout(POLL_INTERVAL, self.events.receive()).await {
            Ok(Ok(event)) => report(&event),
            Ok(Err(Error::SlowConsumer { .. })) | Err(Error::TimedOut) => None,
            Ok(Err(error)) | Err(error) => return Err(error),
        };
        lock(&self.seen).is_current = report.is_some();
        Ok(report)
    }

    fn compare(&self, &Status { state, attempt, .. }: &Status) -> Option<Update> {
        let (mut seen, update) = (lock(&self.seen), Update { state, attempt, progress: None });
        seen.is_current = true;
        if state.is_final() {
            seen.end = Some(update);
            return None;
        }
        (seen.state != Some((state, attempt))).then_some(update)
    }
}

fn report(event: &Message) -> Option<Update> {
    let attempt = event.headers.get(names::ATTEMPT).and_then(|text| text.parse().ok()).unwrap_or(0);
    let progress = Some(event.payload.clone());
    event.subject.ends_with(".progress").then_some(Update { state: State::Working, attempt, progress })
}

/// Waits before a retry, or returns the error if a retry cannot help.
pub(super) async fn pause_after(client: &Client, error: Error) -> Result<()> {
    if !error.is_transient() {
        return Err(error);
    }
    client.sleep(RETRY_DELAY).await;
    client.session(|session| session.check_open())
}
