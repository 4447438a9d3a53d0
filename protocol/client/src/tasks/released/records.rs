//! Writes and reads the records of a task: its submission, each run, and its final state.

use super::POLL_INTERVAL;
use crate::api::{Retry, parse_reply};
use crate::client::Subscriber;
use crate::error::{Error, Result};
use crate::headers::Headers;
use crate::kv::WRONG_REVISION;
use crate::message::{Publish, parse_time};
use crate::streams::{DeliverPolicy, PublishAck, StoredMessage};
use crate::tasks::names::{self, Name, headers};
use crate::tasks::setup::NO_STREAM;
use crate::tasks::{State, Status, Task, Tasks};
use bytes::Bytes;
use ringbolt_protocol::headers::{DELIVERIES, ERROR, REASON};
use std::collections::VecDeque;

pub(super) const STORE_FAILED: u32 = 10077;

impl Name {
    pub fn claim(&self) -> String {
        names::record_subject(&self.token, "claimed")
    }

    pub fn submitted(&self) -> String {
        names::record_subject(&self.token, names::SUBMITTED)
    }

    /// Runs are numbered from 1 without gaps, so that they can be found without a search of the stream.
    pub fn run(&self, number: u64) -> String {
        names::record_subject(&self.token, &format!("{}{number}", names::RUNS))
    }

    pub fn end(&self) -> String {
        names::record_subject(&self.token, names::FINAL)
    }
}

impl Status {
    fn from_records(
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
            generation: 1,
            attempt: u64::max(number(run, names::ATTEMPT), number(end, DELIVERIES)),
            worker: header(run, names::WORKER),
            submitted: submission.map(|record| record.time),
            deadline: header(submission, names::DEADLINE).and_then(|text| parse_time(&text)),
            finished: end.map(|record| record.time),
            result: end.filter(|_| state == State::Completed).map(|record| record.payload.clone()),
            reason,
            error: header(end, ERROR).filter(|text| !text.is_empty()),
            errors: Vec::new(),
            attempts: Vec::new(),
            tenant: None,
            parent: None,
            step: 1,
            children: 0,
            waiting: None,
            waits_for: None,
            signals: Vec::new(),
            blocked: None,
            deleted: false,
            witness: Default::default(),
        }
    }
}

fn header(record: Option<&StoredMessage>, name: &str) -> Option<String> {
    record?.headers.get(name).map(str::to_owned)
}

impl Tasks {
    /// The tasks that were submitted last, oldest first, without their results.
    pub(in crate::tasks) async fn list_records(&self, limit: usize) -> Result<Vec<Status>> {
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
            let mut reader =
                streams.reader(names::STREAM, Some(names::SUBMISSION_PATTERN), start, true).await?;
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
        Ok(exists.then(|| Status::from_records(id, submission.as_ref(), run.as_ref(), end.as_ref())))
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

impl Task {
    pub(in crate::tasks) async fn read_records(&self) -> Result<Status> {
        let is_in_scope = |status: &Status| {
            status.capability.as_deref().zip(self.known_capability()).is_none_or(|(own, named)| own == named)
        };
        self.tasks.status(&self.id).await?.filter(is_in_scope).ok_or_else(|| Error::Api {
            code: 404,
            error_code: 0,
            description: format!("there is no task {:?}", self.id.text),
        })
    }

    pub(in crate::tasks) async fn record_cancellation(&self) -> Result<Status> {
        let status = self.read_records().await?;
        if status.state.is_final() {
            return Ok(status);
        }
        self.tasks.write(&self.id.end(), &headers(&[(names::CANCELED, "true")])?).await?;
        self.read_records().await
    }

    /// Looks for the final record, and otherwise waits until it is time to look again.
    pub(in crate::tasks) async fn poll_final_record(
        &self,
        events: &mut Option<Subscriber>,
    ) -> Result<Option<Result<Bytes>>> {
        let client = &self.tasks.client;
        let events = match events {
            Some(events) => events,
            None => events.insert(client.subscribe(self.id.event("final")).await?),
        };
        if let Some(outcome) = self.read_records().await?.outcome() {
            return Ok(Some(outcome));
        }
        match client.timeout(POLL_INTERVAL, events.receive()).await {
            Err(Error::TimedOut) => return Ok(None),
            event => event??,
        };
        let end = self.tasks.read(&self.id.end()).await?;
        Ok(Status::from_records(&self.id, None, None, end.as_ref()).outcome())
    }
}
