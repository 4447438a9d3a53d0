//! The tasks that a job starts. Their ids follow from the job, so a repeated attempt finds them again.

use super::canonical::canonical;
use super::causes::Witness;
use super::failure::Failure;
use super::hold::Outcome;
use super::job::Job;
use super::list::Page;
use super::names::{self, Name};
use super::options::TaskOptions;
use super::request::PRECONDITION_FAILED;
use super::status::{State, Status, parse_json};
use super::submit::existing_state;
use super::task::Task;
use crate::client::lock;
use crate::error::{Error, Result};
use crate::message::Message;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::tasks::Verb;
use sha2::{Digest, Sha256};
use std::future::poll_fn;
use std::pin::pin;

const NAME_DIGITS: usize = 16;
const ID_DIGITS: usize = 32;
const NEEDS_NAME: &str = "give this child a name: an equal one was spawned before the last checkpoint";

impl Job {
    /// Submits a child, which is canceled if this task is canceled or fails. It inherits the tenant, the
    /// priority and the trace context. Another attempt at this step gets the same child for the same
    /// capability, input and key. Concurrent calls keep the order in which they began. They share their
    /// round trips, except that a child with a key waits for the earlier ones.
    ///
    /// If the handler spawns a child, checkpoints, and spawns an equal one, the task fails: an attempt that
    /// resumes there would take the first for the second. Give such children [names](Self::spawn_named).
    pub async fn spawn(
        &self,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &TaskOptions,
    ) -> Result<Task> {
        let name = self.child_name(capability, data.as_ref(), options)?;
        self.spawn_named(&name, capability, data, options).await
    }

    /// Like `spawn`, for an input that may differ between attempts. The child's id is `PARENT-STEP-NAME`.
    pub async fn spawn_named(
        &self,
        name: &str,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &TaskOptions,
    ) -> Result<Task> {
        let (crew, delivery) = self.running("spawning a child")?;
        let options = self.child_options(name, options)?;
        let (mut task, request, span) =
            crew.tasks.prepare(Verb::Submit, capability, data.as_ref(), &options)?;
        let request = request.with(names::NAMES_CAUSE, "true")?;
        let (turn, bytes) = (self.0.turns.join(&crew.tasks.client), data.as_ref().len());
        if options.key.is_some() {
            // The server checks only that the child before exists, which it may from an earlier attempt.
            turn.until_first().await?;
        }
        let batch = turn.find_batch(bytes).await?;
        // With the run, a handler that has been replaced or deleted adds no child.
        let of_run = |latest: &Message| {
            request.clone().with_optional(names::PARENT_RUN, latest.headers.get(names::RUN))
        };
        let early = |latest: &Message| of_run(latest)?.with_optional(names::AFTER, batch.last.as_ref());
        let longer = batch.with(&task.id.token, bytes);
        let mut answer = after_first_poll(delivery.ask(crew, early), || turn.offer(longer)).await;
        // The child before has not arrived.
        if batch.last.is_some() && matches!(answer, Err(Error::Api { code: PRECONDITION_FAILED, .. })) {
            turn.until_first().await?;
            answer = Box::pin(delivery.ask(crew, of_run)).await;
        }
        let answer = span.record(answer)?;
        task.adopt_id(&answer);
        task.witness = self.witness().clone();
        task.existing_state = existing_state(&answer)?;
        Ok(task)
    }

    /// The children that the task has last waited for, or all if it has not waited, in the order of their
    /// submission. Each status has only the id, the capability, the state and the outcome.
    pub async fn children(&self) -> Result<Vec<Status>> {
        let (crew, delivery) = self.running("reading children")?;
        let mut children = Vec::new();
        let mut cursor: Option<String> = None;
        loop {
            let request = |latest: &Message| {
                delivery.request(crew, Verb::Children, latest)?.with_optional(names::CURSOR, cursor.as_ref())
            };
            let page: Page = parse_json(&delivery.ask(crew, request).await?)?;
            for child in page.tasks {
                children.push(Status { witness: self.witness().clone(), ..child.into_status()? });
            }
            cursor = page.cursor;
            if cursor.is_none() {
                let failed = children.iter().filter(|child| child.state == State::Failed && !child.deleted);
                self.witness().see_list(failed.map(|child| child.id.clone()).collect());
                return Ok(children);
            }
        }
    }

    fn witness(&self) -> &Witness {
        self.0.witness.get_or_init(Witness::new)
    }

    /// A mere counter would give a later attempt the child of another input.
    pub(super) fn child_name(&self, capability: &str, data: &[u8], options: &TaskOptions) -> Result<String> {
        let key = options.key.as_deref().unwrap_or_default();
        let json = canonical(data);
        let data = json.as_ref().map_or(data, String::as_bytes);
        let hash = hash(&[capability.as_bytes(), key.as_bytes(), data], NAME_DIGITS);
        let Some(number) = lock(&self.0.spawned).next_number(&hash) else {
            // Another attempt would start at the checkpoint, and take the earlier child for this one.
            self.end(Outcome::Failure(Failure::reject(NEEDS_NAME)));
            return Err(Error::Invalid(NEEDS_NAME.into()));
        };
        Ok(format!("{hash}-{number}"))
    }

    fn child_options(&self, name: &str, options: &TaskOptions) -> Result<TaskOptions> {
        if options.id.is_some() || options.parent.is_some() {
            return Err(Error::Invalid("a child takes a name instead of an id or a parent".into()));
        }
        names::check_text("name", name)?;
        let mut id = format!("{}-{}-{name}", self.id(), self.step());
        if Name::new("id", &id).is_err() {
            id = hash(&[id.as_bytes()], ID_DIGITS);
        }
        let mut options = options.clone().id(id).parent(self.id(), self.capability());
        if !options.has_priority && options.priority == Priority::Normal {
            options.priority = self.0.delivery.message.priority;
        }
        if !options.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(names::TRACE_PARENT)) {
            for (name, value) in self.headers().iter().filter(|(name, _)| names::is_trace_context(name)) {
                if options.headers.get(name).is_none() {
                    options.headers.append(name, value)?;
                }
            }
            self.0.span.propagate(&mut options.headers);
        }
        Ok(options)
    }
}

/// A request has normally been sent once its future has been polled.
async fn after_first_poll<T>(future: impl Future<Output = T>, action: impl FnOnce()) -> T {
    let (mut future, mut action) = (pin!(future), Some(action));
    let poll = poll_fn(|context| {
        let state = future.as_mut().poll(context);
        if let Some(action) = action.take() {
            action();
        }
        state
    });
    poll.await
}

/// Only the last part may contain a zero byte.
fn hash(parts: &[&[u8]], digits: usize) -> String {
    let mut hasher = Sha256::new();
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            hasher.update([0]);
        }
        hasher.update(part);
    }
    hasher.finalize()[..digits / 2].iter().map(|byte| format!("{byte:02x}")).collect()
}
