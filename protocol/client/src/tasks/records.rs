//! Writes and reads the records of a task: its submission, each run, and its final state.

use super::names::{self, Name};
use super::setup::{NO_STREAM, Tasks};
use crate::api::{Retry, parse_reply};
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::kv::WRONG_REVISION;
use crate::message::{Publish, parse_time};
use crate::streams::{DeliverPolicy, PublishAck, StoredMessage};
use bytes::Bytes;
use ringbolt_protocol::headers::{DELIVERIES, ERROR, REASON};
use std::collections::VecDeque;
use std::fmt;
use std::time::SystemTime;

pub(super) const STORE_FAILED: u32 = 10077;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum State {
    Submitted,
    /// A worker has started the task. It stays in this state between attempts.
    Working,
    Completed,
    Failed,
    Canceled,
}

impl State {
    pub fn is_final(self) -> bool {
        !matches!(self, State::Submitted | State::Working)
    }
}

impl fmt::Display for State {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            State::Submitted => "submitted",
            State::Working => "working",
            State::Completed => "completed",
            State::Failed => "failed",
            State::Canceled => "canceled",
        })
    }
}

/// What is known about a task.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Status {
    pub id: String,
    pub capability: Option<String>,
    pub state: State,
    /// The latest attempt, or 0 before the first.
    pub attempt: u64,
    /// The name of the worker that started last.
    pub worker: Option<String>,
    pub submitted: Option<SystemTime>,
    pub deadline: Option<SystemTime>,
    pub finished: Option<SystemTime>,
    /// Present if the task is completed.
    pub result: Option<Bytes>,
    /// Why the task failed: `exhausted`, `expired`, `rejected` or `poison`.
    pub reason: Option<String>,
    /// What the last worker of a failed task reported.
    pub error: Option<String>,
}

impl Status {
    /// The result or its error, or `None` while the task has no final state.
    pub fn outcome(&self) -> Option<Result<Bytes>> {
        let text = |field: &Option<String>| field.clone().unwrap_or_default();
        match self.state {
            State::Submitted | State::Working => None,
            State::Completed => Some(Ok(self.result.clone().unwrap_or_default())),
            State::Failed => {
                Some(Err(Error::TaskFailed { reason: text(&self.reason), error: text(&self.error) }))
            }
            State::Canceled => Some(Err(Error::TaskCanceled)),
        }
    }

    pub(super) fn new(
        id: &Name,
        submission: Option<&StoredMessage>,
        run: Option<&StoredMessage>,
        end: Option<&StoredMessage>,
    ) -> Status {
        let number = |record, name| header(record, name).and_then(|text| text.parse().ok()).unwrap_or(0);
        let reason = header(end, REASON);
        let state = match (run, end) {
            (None, None) => State::Submitted,
            (Some(_), None) => State::Working,
            _ if reason.is_some() => State::Failed,
            _ if header(end, names::CANCELED).is_some() => State::Canceled,
            _ => State::Completed,
        };
        Status {
            id: id.text.clone(),
            capability: header(submission, names::CAPABILITY).or(header(run, names::CAPABILITY)),
            state,
            attempt: u64::max(number(run, names::ATTEMPT), number(end, DELIVERIES)),
            worker: header(run, names::WORKER),
            submitted: submission.map(|record| record.time),
            deadline: header(submission, names::DEADLINE).and_then(|text| parse_time(&text)),
            finished: end.map(|record| record.time),
            result: end.filter(|_| state == State::Completed).map(|record| record.payload.clone()),
            reason,
            error: header(end, ERROR).filter(|text| !text.is_empty()),
        }
    }
}

fn header(record: Option<&StoredMessage>, name: &str) -> Option<String> {
    record?.headers.get(name).map(str::to_owned)
}

pub(super) fn headers(fields: &[(&str, &str)]) -> Result<Headers> {
    let mut headers = Headers::new();
    fields.iter().try_for_each(|(name, value)| headers.append(name, value))?;
    Ok(headers)
}

impl Tasks {
    /// The tasks that were submitted last, oldest first, without their results.
    pub async fn list(&self, limit: usize) -> Result<Vec<Status>> {
        self.check_streams()?;
        let streams = self.client.streams();
        let state = match streams.stream_info(names::STREAM).await {
            Err(Error::Api { error_code: NO_STREAM, .. }) => return Ok(Vec::new()),
            info => info?.state,
        };
        // A task usually has three or four records, so the search seldom has to go back further.
        let (mut span, mut ids) = ((limit as u64).saturating_mul(5).max(1), VecDeque::new());
        let mut opt_start_seq = u64::MAX;
        while ids.len() < limit && opt_start_seq > state.first_seq.max(1) {
            (opt_start_seq, span) = (state.last_seq.saturating_sub(span).max(1), span.saturating_mul(4));
            let start = DeliverPolicy::ByStartSequence { opt_start_seq };
            let mut reader = streams.reader(names::STREAM, Some(names::SUBMISSIONS), start, true).await?;
            ids.clear();
            while let Some(record) = reader.next_stored().await?.filter(|own| own.sequence <= state.last_seq)
            {
                ids.extend(record.subject.split('.').nth(2).and_then(Name::from_token));
                ids.drain(..ids.len().saturating_sub(limit));
            }
        }
        let mut found = Vec::new();
        for id in &ids {
            found.extend(self.status(id).await?.map(|status| Status { result: None, ..status }));
        }
        Ok(found)
    }

    /// `None` if the task has no record.
    pub(super) async fn status(&self, id: &Name) -> Result<Option<Status>> {
        // No run is recorded after the final state, so in this order the records agree.
        let (end, mut run) = (self.read(&id.end()).await?, None);
        for number in 1.. {
            let Some(next) = self.read(&id.run(number)).await? else { break };
            run = Some(next);
        }
        let submission = self.read(&id.submitted()).await?;
        let exists = submission.is_some() || run.is_some() || end.is_some();
        Ok(exists.then(|| Status::new(id, submission.as_ref(), run.as_ref(), end.as_ref())))
    }

    /// Records that a worker starts the task. Returns false, and records nothing, if it has a final state.
    pub(super) async fn record_run(&self, id: &Name, fields: &[(&str, &str)]) -> Result<bool> {
        let mut headers = headers(fields)?;
        headers.append("Nats-Expected-Last-Subject-Sequence", "0")?;
        headers.append("Nats-Expected-Last-Subject-Sequence-Subject", &id.end())?;
        let mut number = 1;
        loop {
            match self.write(&id.run(number), &headers).await {
                Ok(true) => return Ok(true),
                Ok(false) => number += 1,
                Err(Error::Api { error_code: WRONG_REVISION, .. }) => return Ok(false),
                Err(error) => return Err(error),
            }
        }
    }

    pub(super) async fn read(&self, subject: &str) -> Result<Option<StoredMessage>> {
        self.check_streams()?;
        match self.client.streams().last_message(names::STREAM, subject).await {
            Err(Error::Api { error_code: NO_STREAM, .. }) => Ok(None),
            result => result,
        }
    }

    /// Returns false if the subject has a record already, which may be from an earlier try of this call.
    pub(super) async fn write(&self, subject: &str, headers: &Headers) -> Result<bool> {
        let record = Publish::new(subject, b"").headers(headers);
        match self.client.call(record, Retry::Always, parse_reply::<PublishAck>).await {
            Err(Error::Api { error_code: STORE_FAILED, description, .. })
                if description.contains("per subject") =>
            {
                Ok(false)
            }
            result => result.map(|_| true),
        }
    }
}
