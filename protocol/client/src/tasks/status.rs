//! The state of a task, and how the server's answers describe it.

use super::causes::Witness;
use super::names;
use crate::error::{Error, Result};
use crate::message::{Message, format_time, parse_time};
use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use ringbolt_protocol::headers::{ERROR, REASON};
use ringbolt_protocol::tasks::error_patterns;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use std::fmt;
use std::str::FromStr;
use std::time::SystemTime;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Submitted,
    /// A worker has started the task. It stays in this state between attempts, and while it is suspended.
    Working,
    Completed,
    Failed,
    Canceled,
}

impl State {
    pub fn is_final(self) -> bool {
        !matches!(self, State::Submitted | State::Working)
    }

    pub(super) fn label(self, is_waiting: bool) -> &'static str {
        match self {
            State::Submitted if is_waiting => "delayed",
            State::Working if is_waiting => "suspended",
            State::Submitted => "submitted",
            State::Working => "working",
            State::Completed => "completed",
            State::Failed => "failed",
            State::Canceled => "canceled",
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.label(false))
    }
}

impl FromStr for State {
    type Err = Error;

    fn from_str(text: &str) -> Result<State> {
        match text {
            "submitted" => Ok(State::Submitted),
            "working" => Ok(State::Working),
            "completed" => Ok(State::Completed),
            "failed" => Ok(State::Failed),
            "canceled" => Ok(State::Canceled),
            _ => Err(Error::Invalid(format!(
                "a task's state is submitted, working, completed, failed or canceled, not {text:?}"
            ))),
        }
    }
}

/// What is known about a task.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    pub id: String,
    pub capability: Option<String>,
    pub state: State,
    /// Counts from 1, and rises each time that the task is [retried](super::Task::retry).
    pub generation: u64,
    /// The latest attempt, or 0 before the first.
    pub attempt: u64,
    /// The name of the worker that started last.
    pub worker: Option<String>,
    pub submitted: Option<SystemTime>,
    pub deadline: Option<SystemTime>,
    pub finished: Option<SystemTime>,
    /// Present if the task is completed.
    pub result: Option<Bytes>,
    /// Why the task failed: `exhausted`, `expired`, `rejected`, `poison` or `lost`.
    pub reason: Option<String>,
    /// What the last worker of a failed task reported.
    pub error: Option<String>,
    /// The attempts that have failed, oldest first.
    pub errors: Vec<AttemptError>,
    /// The attempts that have started, oldest first.
    pub attempts: Vec<Attempt>,
    pub tenant: Option<String>,
    pub parent: Option<String>,
    /// Counts from 1, and rises with each suspension.
    pub step: u64,
    /// How many children the task has.
    pub children: u64,
    /// Present while the task is delayed or suspended.
    pub waiting: Option<Waiting>,
    /// The names of the signals that no suspension has taken yet.
    pub signals: Vec<String>,
    /// Present while another task keeps this one from starting.
    pub blocked: Option<Blocked>,
    /// Why an unfinished task does not run. Servers before 0.6.0 do not say.
    pub waits_for: Option<WaitsFor>,
    /// Marks one of a job's [children](super::Job::children) that was deleted. Only its state is left.
    pub deleted: bool,
    pub(super) witness: Witness,
}

/// Why a task does not run. It displays as its text and its end.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct WaitsFor {
    /// Such as `no_worker`, `no_slot`, `pause`, `rate`, `concurrency`, `key`, `backoff` or `question`.
    pub cause: String,
    /// For a pause or a limit, `capability` or `tenant`.
    pub scope: Option<String>,
    /// When the cause ends, if that is known.
    #[serde(deserialize_with = "from_rfc3339")]
    pub until: Option<SystemTime>,
    /// For `no_worker`, the nearest capability that has a worker. The server names it only to a request
    /// without a capability, which [`waits_for`](super::Task::waits_for) makes.
    pub similar: Option<String>,
    /// The cause in words.
    pub text: String,
}

impl fmt::Display for WaitsFor {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)?;
        let Some(Ok(until)) = self.until.map(format_time) else { return Ok(()) };
        let seconds = until.split(['.', 'Z']).next().unwrap_or_default();
        write!(out, ", until {seconds}Z")
    }
}

/// Why a task cannot start.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Blocked {
    /// The key that the holder has. `None` if handlers that await their children have all slots.
    pub key: Option<String>,
    /// The id of the task that is in the way.
    pub holder: String,
    /// The holder in turn waits for this task, so only a cancellation or a timeout ends the wait.
    pub deadlock: bool,
}

/// What a task waits for. The first of these that occurs wakes it.
#[derive(Clone, Default, PartialEq, Eq, Debug, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Waiting {
    pub signal: Option<String>,
    pub children: bool,
    #[serde(deserialize_with = "from_rfc3339")]
    pub until: Option<SystemTime>,
    /// When the wait began. Servers before 0.6.0 do not say.
    #[serde(deserialize_with = "from_rfc3339")]
    pub since: Option<SystemTime>,
    /// The handler's text.
    pub note: Option<String>,
    /// The token that an [answer](super::Task::answer) names.
    pub question: Option<String>,
}

/// The start of one attempt.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[non_exhaustive]
pub struct Attempt {
    #[serde(default = "first")]
    pub step: u64,
    pub attempt: u64,
    pub worker: Option<String>,
    #[serde(default, deserialize_with = "from_rfc3339")]
    pub time: Option<SystemTime>,
}

/// Why one attempt had no result.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct AttemptError {
    pub generation: u64,
    pub step: u64,
    pub attempt: u64,
    pub worker: Option<String>,
    pub time: Option<SystemTime>,
    /// `failed`, `rejected`, `timeout`, `silent`, `disconnected` or `expired`.
    pub cause: String,
    pub error: String,
    /// The chain of causes and the stack, if the worker has sent them.
    pub detail: Option<String>,
}

impl Status {
    /// The result or its error, or `None` while the task has no final state.
    pub fn outcome(&self) -> Option<Result<Bytes>> {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        let outcome = match self.state {
            State::Submitted | State::Working => None,
            // An empty result would pass for the child's own.
            State::Completed if self.deleted => {
                let description = "the task was deleted with its result".to_owned();
                Some(Err(Error::Api { code: 404, error_code: 0, description }))
            }
            State::Completed => Some(Ok(self.result.clone().unwrap_or_default())),
            State::Failed => {
                Some(Err(Error::TaskFailed { reason: text(&self.reason), error: text(&self.error) }))
            }
            State::Canceled => Some(Err(Error::TaskCanceled)),
        };
        outcome.map(|outcome| self.witness.see(&self.id, outcome))
    }

    /// The state for people, which is `delayed` or `suspended` while the task waits.
    pub fn label(&self) -> &'static str {
        self.state.label(self.waiting.is_some())
    }

    /// The reason and the last error of a failed task, as one text.
    pub fn why(&self) -> Option<String> {
        let has_started = self.attempt > 0 || self.step > 1;
        Some(error_patterns::why(self.reason.as_deref()?, self.error.as_deref(), has_started))
    }

    /// The name of the signal for which the task is suspended.
    pub fn awaited_signal(&self) -> Option<&str> {
        self.waiting.as_ref()?.signal.as_deref()
    }

    pub(super) fn from_answer(answer: &Message) -> Result<Status> {
        parse_json::<StatusJson>(answer)?.into_status()
    }
}

#[derive(Deserialize)]
pub(super) struct StatusJson {
    id: String,
    capability: Option<String>,
    state: String,
    generation: Option<u64>,
    attempt: Option<u64>,
    worker: Option<String>,
    submitted: Option<String>,
    deadline: Option<String>,
    finished: Option<String>,
    result: Option<String>,
    reason: Option<String>,
    error: Option<String>,
    #[serde(default)]
    errors: Vec<ErrorJson>,
    #[serde(default)]
    attempts: Vec<Attempt>,
    tenant: Option<String>,
    parent: Option<String>,
    step: Option<u64>,
    children: Option<u64>,
    waiting: Option<Waiting>,
    #[serde(default)]
    signals: Vec<String>,
    blocked: Option<Blocked>,
    waits_for: Option<WaitsFor>,
    #[serde(default)]
    deleted: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorJson {
    generation: u64,
    step: Option<u64>,
    attempt: u64,
    worker: Option<String>,
    time: String,
    cause: String,
    error: String,
    detail: Option<String>,
}

impl StatusJson {
    pub fn into_status(self) -> Result<Status> {
        let result = self.result.map(|text| BASE64_STANDARD.decode(text)).transpose().map_err(malformed)?;
        Ok(Status {
            id: self.id,
            capability: self.capability,
            state: self.state.parse().map_err(malformed)?,
            generation: self.generation.unwrap_or(1),
            attempt: self.attempt.unwrap_or(0),
            worker: self.worker,
            submitted: self.submitted.as_deref().and_then(parse_time),
            deadline: self.deadline.as_deref().and_then(parse_time),
            finished: self.finished.as_deref().and_then(parse_time),
            result: result.map(Bytes::from),
            reason: self.reason,
            error: self.error.filter(|text| !text.is_empty()),
            errors: self.errors.into_iter().map(ErrorJson::into_error).collect(),
            attempts: self.attempts,
            tenant: self.tenant,
            parent: self.parent,
            step: self.step.unwrap_or(1),
            children: self.children.unwrap_or(0),
            waiting: self.waiting,
            signals: self.signals,
            blocked: self.blocked,
            waits_for: self.waits_for,
            deleted: self.deleted,
            witness: Witness::default(),
        })
    }
}

impl ErrorJson {
    fn into_error(self) -> AttemptError {
        let ErrorJson { generation, step, attempt, worker, time, cause, error, detail } = self;
        let step = step.unwrap_or(1);
        AttemptError { generation, step, attempt, worker, time: parse_time(&time), cause, error, detail }
    }
}

pub(super) fn parse_json<T: DeserializeOwned>(answer: &Message) -> Result<T> {
    serde_json::from_slice(&answer.payload).map_err(malformed)
}

/// The state in an answer to `submit`, `call` or `wait`.
pub(super) fn state_of(answer: &Message) -> Result<State> {
    answer.headers.get(names::STATE).unwrap_or_default().parse().map_err(malformed)
}

/// Like [`Status::outcome`], for an answer to `call` or `wait`.
pub(super) fn outcome_of(answer: &Message) -> Result<Option<Result<Bytes>>> {
    let text = |name| answer.headers.get(name).unwrap_or_default().to_owned();
    Ok(match state_of(answer)? {
        State::Submitted | State::Working => None,
        State::Completed => Some(Ok(answer.payload.clone())),
        State::Failed => Some(Err(Error::TaskFailed { reason: text(REASON), error: text(ERROR) })),
        State::Canceled => Some(Err(Error::TaskCanceled)),
    })
}

pub(super) fn from_rfc3339<'de, D: Deserializer<'de>>(input: D) -> Result<Option<SystemTime>, D::Error> {
    Ok(Option::<String>::deserialize(input)?.as_deref().and_then(parse_time))
}

pub(super) fn from_base64<'de, D: Deserializer<'de>>(input: D) -> Result<Bytes, D::Error> {
    from_optional_base64(input).map(Option::unwrap_or_default)
}

pub(super) fn from_optional_base64<'de, D: Deserializer<'de>>(input: D) -> Result<Option<Bytes>, D::Error> {
    let text = Option::<String>::deserialize(input)?;
    text.map(|text| BASE64_STANDARD.decode(text).map(Bytes::from))
        .transpose()
        .map_err(serde::de::Error::custom)
}

fn first() -> u64 {
    1
}

pub(super) fn malformed(error: impl fmt::Display) -> Error {
    Error::Protocol(format!("invalid answer about a task: {error}"))
}
