//! Follows one task. Events carry its reports and announce new attempts. They can be lost, so a request
//! waits for the final state.

use super::names;
use super::request::{WAIT_TIME, pause_after};
use super::status::State;
use super::task::Task;
use crate::client::{Subscriber, Topic, lock, race};
use crate::error::{Error, Result};
use crate::message::{Message, Subscribe};
use bytes::Bytes;
use ringbolt_protocol::native::control::SlowConsumer;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll, ready};

type Ending = Pin<Box<dyn Future<Output = Result<()>> + Send>>;

/// A change of a task's state or attempt, or a report from its worker.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Update {
    pub state: State,
    pub attempt: u64,
    pub step: u64,
    /// The task is delayed or suspended.
    pub is_waiting: bool,
    /// Present for a report.
    pub progress: Option<Bytes>,
}

impl Update {
    /// Like [`Status::label`](super::Status::label).
    pub fn label(&self) -> &'static str {
        self.state.label(self.is_waiting)
    }
}

/// The updates of one task.
pub struct Watch {
    task: Task,
    events: Subscriber,
    seen: Mutex<Seen>,
    /// The wait for the final state, which outlasts the calls of `next`.
    ending: Mutex<Option<Ending>>,
}

#[derive(Default)]
struct Seen {
    /// The state and the attempt of the latest update.
    state: Option<(State, u64)>,
    generation: u64,
    step: u64,
    is_waiting: bool,
    /// The connection on which the status was read, unless there has been a sign of a change since.
    read_on: Option<u64>,
    updates: VecDeque<Update>,
}

impl Task {
    /// Follows the task, starting with its current state. Reports are not stored, so earlier ones are missed.
    pub async fn watch(&self) -> Result<Watch> {
        // A slow watcher must not hold up the worker.
        let events = Subscribe::new(self.id.event(">")).slow_consumer(SlowConsumer::DropOldest);
        let events = self.tasks.client.subscribe(events).await?;
        Ok(Watch { task: self.clone(), events, seen: Mutex::default(), ending: Mutex::default() })
    }
}

impl Watch {
    /// The next update, or `None` after the final state. Cancelling this future loses nothing.
    pub async fn next(&self) -> Result<Option<Update>> {
        loop {
            let read_on = {
                let mut seen = lock(&self.seen);
                if !seen.updates.is_empty() || seen.has_ended() {
                    return Ok(seen.updates.pop_front());
                }
                seen.read_on
            };
            match read_on {
                Some(connection) => self.await_change(connection).await?,
                None => Box::pin(self.read_status()).await?,
            }
        }
    }

    async fn read_status(&self) -> Result<()> {
        let client = &self.task.tasks.client;
        let connection = client.statistics().connects;
        let status = match self.task.status().await {
            Ok(status) => status,
            Err(error) => return pause_after(client, error).await,
        };
        let mut seen = lock(&self.seen);
        // The reports that have arrived go before the final state.
        while status.state.is_final() {
            match self.events.try_next() {
                Ok(Some(event)) => seen.take_event(&event),
                Err(Error::SlowConsumer { .. }) => {}
                _ => break,
            }
        }
        let is_waiting = status.waiting.is_some();
        if (seen.generation, seen.step, seen.is_waiting) != (status.generation, status.step, is_waiting) {
            seen.generation = status.generation;
            seen.step = status.step;
            seen.is_waiting = is_waiting;
            seen.state = None;
        }
        seen.advance(status.state, status.attempt);
        seen.read_on = Some(connection);
        Ok(())
    }

    async fn await_change(&self, connection: u64) -> Result<()> {
        let reconnect = self.task.tasks.client.shared().until(Topic::Status, |state| {
            (state.link.session.statistics().connects != connection).then_some(Ok(()))
        });
        let event = async { self.events.receive().await.map(Some) };
        let other = async { race(poll_fn(|context| self.poll_end(context)), reconnect).await.map(|()| None) };
        match race(event, other).await {
            Ok(Some(event)) => lock(&self.seen).take_event(&event),
            Ok(None) | Err(Error::SlowConsumer { .. }) => lock(&self.seen).read_on = None,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn poll_end(&self, context: &mut Context<'_>) -> Poll<Result<()>> {
        let mut ending = lock(&self.ending);
        let waiting = ending.get_or_insert_with(|| {
            let task = self.task.clone();
            Box::pin(async move { task.await_outcome(WAIT_TIME).await.map(drop) })
        });
        let ended = ready!(waiting.as_mut().poll(context));
        *ending = None;
        Poll::Ready(ended)
    }
}

impl Seen {
    fn has_ended(&self) -> bool {
        self.state.is_some_and(|(state, _)| state.is_final())
    }

    fn take_event(&mut self, event: &Message) {
        let attempt = event.headers.get(names::ATTEMPT).and_then(|text| text.parse().ok()).unwrap_or(0);
        // Otherwise the event may belong to another step, whose attempts have the same numbers.
        let has_one_step = self.step <= 1 && !self.is_waiting;
        match event.subject.split('.').nth(3) {
            Some("progress") => {
                // A report can overtake the record of its attempt.
                if has_one_step {
                    self.advance(State::Working, attempt);
                }
                let progress = Some(event.payload.clone());
                self.updates.push_back(Update {
                    is_waiting: false,
                    progress,
                    ..self.update(State::Working, attempt)
                });
            }
            Some("working") if has_one_step => self.advance(State::Working, attempt),
            Some("submitted" | "working" | "step" | "final") => self.read_on = None,
            _ => {}
        }
    }

    fn update(&self, state: State, attempt: u64) -> Update {
        Update { state, attempt, step: self.step.max(1), is_waiting: self.is_waiting, progress: None }
    }

    /// Adds an update, unless a later one is known.
    fn advance(&mut self, state: State, attempt: u64) {
        let is_new = state.is_final() || self.state.is_none_or(|(_, latest)| attempt > latest);
        if is_new && !self.has_ended() {
            self.state = Some((state, attempt));
            self.updates.push_back(self.update(state, attempt));
        }
    }
}
