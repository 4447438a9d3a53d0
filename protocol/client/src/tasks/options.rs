//! The options of tasks, workers and queues.

use super::names;
use crate::error::{Error, Result};
use crate::headers::Headers;
use ringbolt_protocol::command::Priority;
use std::time::{Duration, SystemTime};

const CONCURRENCY_MAX: usize = 4096;
const ATTEMPTS_MAX: u32 = 100;
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(86_400);
const NAME_BYTES_MAX: usize = 128;

/// The basic options of one task. [`TaskOptions`] has these and more.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    /// Submitting an id again returns the same task, which makes a retry safe. The default is random.
    pub id: Option<String>,
    /// Tasks of one capability with the same key run one at a time, in the order of submission.
    pub key: Option<String>,
    pub priority: Priority,
    /// The task fails unless it ends within this time. By default each step has half of the `max_age`,
    /// and the task may be delayed or suspended for any time.
    pub deadline: Option<Duration>,
}

impl Default for Submission {
    fn default() -> Submission {
        Submission { id: None, key: None, priority: Priority::Normal, deadline: None }
    }
}

/// All options of one task. The first four are those of [`Submission`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct TaskOptions {
    pub id: Option<String>,
    pub key: Option<String>,
    pub priority: Priority,
    pub deadline: Option<Duration>,
    /// An attempt fails if it runs for longer. The default is the timeout of the queue.
    pub timeout: Option<Duration>,
    /// Headers for the handler, such as `traceparent`. No name may start with `Task-`, `Nats-` or
    /// `Ringbolt-`.
    pub headers: Headers,
    /// The tenants of a capability take turns, and can have [limits](super::Limits).
    pub tenant: Option<String>,
    /// The task starts no earlier than after this delay, or than at `start`.
    pub delay: Option<Duration>,
    pub start: Option<SystemTime>,
    /// The id and the capability of the parent. A handler uses [`Job::spawn`](super::Job::spawn) instead.
    pub parent: Option<(String, String)>,
    /// The priority was chosen, so a child keeps it even if it is the default.
    pub(super) has_priority: bool,
}

impl From<Submission> for TaskOptions {
    fn from(Submission { id, key, priority, deadline }: Submission) -> Self {
        Self {
            id,
            key,
            priority,
            deadline,
            timeout: None,
            headers: Headers::new(),
            tenant: None,
            delay: None,
            start: None,
            parent: None,
            has_priority: false,
        }
    }
}

impl Default for TaskOptions {
    fn default() -> Self {
        Submission::default().into()
    }
}

impl TaskOptions {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn id(self, id: impl Into<String>) -> Self {
        Self { id: Some(id.into()), ..self }
    }

    pub fn key(self, key: impl Into<String>) -> Self {
        Self { key: Some(key.into()), ..self }
    }

    pub fn priority(self, priority: Priority) -> Self {
        Self { priority, has_priority: true, ..self }
    }

    pub fn deadline(self, deadline: Duration) -> Self {
        Self { deadline: Some(deadline), ..self }
    }

    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    pub fn headers(self, headers: Headers) -> Self {
        Self { headers, ..self }
    }

    pub fn tenant(self, tenant: impl Into<String>) -> Self {
        Self { tenant: Some(tenant.into()), ..self }
    }

    pub fn delay(self, delay: Duration) -> Self {
        Self { delay: Some(delay), ..self }
    }

    pub fn start(self, start: SystemTime) -> Self {
        Self { start: Some(start), ..self }
    }

    pub fn parent(self, id: impl Into<String>, capability: impl Into<String>) -> Self {
        Self { parent: Some((id.into(), capability.into())), ..self }
    }

    pub(super) fn is_delayed(&self) -> bool {
        self.delay.is_some() || self.start.is_some()
    }

    pub(super) fn check(&self) -> Result<()> {
        let reason = if let Some((name, _)) = self.headers.iter().find(|(name, _)| names::is_reserved(name)) {
            format!("the name of a task's header must not start with Task-, Nats- or Ringbolt-: {name}")
        } else if self.timeout == Some(Duration::ZERO) {
            "a task's timeout must be above 0".to_owned()
        } else if self.delay.is_some() && self.start.is_some() {
            "a task takes either a delay or a start".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Invalid(reason))
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WorkerOptions {
    /// Identifies the worker in the registry and in the status of its tasks. The default is the capability.
    pub name: Option<String>,
    /// How many jobs run at once, 1 by default.
    pub concurrency: usize,
    /// Sets the attempts per task for the whole queue. A new queue allows 5.
    pub attempts: Option<u32>,
    /// Sets, for the whole queue, how long a silent worker keeps a job. In a new queue that is 30 seconds.
    /// This does not limit how long a job runs.
    pub wait: Option<Duration>,
}

impl Default for WorkerOptions {
    fn default() -> WorkerOptions {
        WorkerOptions { name: None, concurrency: 1, attempts: None, wait: None }
    }
}

impl WorkerOptions {
    pub(super) fn check(&self) -> Result<()> {
        let is_bad =
            |name: &&String| !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control);
        let reason = if !(1..=CONCURRENCY_MAX).contains(&self.concurrency) {
            format!("concurrency must be from 1 to {CONCURRENCY_MAX}, not {}", self.concurrency)
        } else if let Some(attempts) = self.attempts.filter(|count| !(1..=ATTEMPTS_MAX).contains(count)) {
            format!("attempts must be from 1 to {ATTEMPTS_MAX}, not {attempts}")
        } else if let Some(wait) = self.wait.filter(|wait| !(WAIT_MIN..=WAIT_MAX).contains(wait)) {
            format!("a worker's wait must be from 1 second to 1 day, not {wait:?}")
        } else if let Some(name) = self.name.as_ref().filter(is_bad) {
            format!("worker name {name:?} must have 1 to {NAME_BYTES_MAX} bytes and no control character")
        } else {
            return Ok(());
        };
        Err(Error::Invalid(reason))
    }
}

/// Options that a worker sets for all workers of its capability. `None` keeps the queue's value.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct QueueOptions {
    /// The delay after the first failed attempt, and the limit up to which it doubles. A new queue waits 1,
    /// 5, 25 and 125 seconds.
    pub backoff: Option<(Duration, Duration)>,
    /// An attempt fails if it runs for longer. A new queue has no timeout, and zero removes it.
    pub timeout: Option<Duration>,
    /// Whether completed tasks keep what [`Task::inspect`](super::Task::inspect) shows. At first they do not.
    pub keep: Option<bool>,
}

impl QueueOptions {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn backoff(self, first: Duration, longest: Duration) -> Self {
        Self { backoff: Some((first, longest)), ..self }
    }

    pub fn keep(self, keep: bool) -> Self {
        Self { keep: Some(keep), ..self }
    }

    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}
