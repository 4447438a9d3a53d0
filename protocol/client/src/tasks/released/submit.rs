//! Submits a task. The job is stored before the record, so a task that has a record always has a job.

use super::needs_upgrade;
use super::records::STORE_FAILED;
use crate::error::{Error, Result};
use crate::message::Publish;
use crate::streams::StoredMessage;
use crate::tasks::names::{self, CENTURY, Name, Queue, headers};
use crate::tasks::{State, TaskOptions, Tasks};
use ringbolt_protocol::headers::{DEADLINE, MESSAGE_ID, RESULT};
use std::time::{Duration, SystemTime};

/// A submission that has been checked.
struct Request<'a> {
    id: &'a Name,
    key: Option<Name>,
    capability: &'a str,
    queue: Queue,
    data: &'a [u8],
    options: &'a TaskOptions,
}

impl Request<'_> {
    fn check_capability(&self, record: &StoredMessage) -> Result<()> {
        match record.headers.get(names::CAPABILITY) {
            Some(other) if other != self.capability => {
                let description = format!("task {:?} exists with the capability {other:?}", self.id.text);
                Err(Error::Api { code: 409, error_code: 0, description })
            }
            _ => Ok(()),
        }
    }
}

impl Tasks {
    /// Returns the state of the task if it existed. Even a random id may exist, from a request whose answer
    /// was lost.
    pub(in crate::tasks) async fn submit_in_steps(
        &self,
        id: &Name,
        capability: &str,
        data: &[u8],
        options: &TaskOptions,
    ) -> Result<Option<State>> {
        if options.timeout.is_some() || !options.headers.is_empty() {
            return Err(needs_upgrade("a task with headers or a timeout"));
        }
        if options.tenant.is_some() || options.parent.is_some() || options.is_delayed() {
            return Err(needs_upgrade("a task with a tenant, a parent or a delay"));
        }
        let request = Request {
            id,
            key: options.key.as_deref().map(|key| Name::new("key", key)).transpose()?,
            capability,
            queue: Queue::of(capability)?,
            data,
            options,
        };
        let existed = match Box::pin(self.store(&request)).await {
            // A stream has been deleted since this handle saw it.
            Err(Error::NoResponders) => {
                self.forget();
                Box::pin(self.store(&request)).await?
            }
            result => result?,
        };
        if !existed {
            return Ok(None);
        }
        Ok(self.status(id).await?.map(|status| status.state))
    }

    /// Returns whether the task existed.
    async fn store(&self, request: &Request<'_>) -> Result<bool> {
        let settings = self.settings().await?;
        let deadline = deadline(request.options.deadline, settings.lifetime)?;
        if self.exists(request).await? {
            return Ok(true);
        }
        self.declare(&request.queue, settings).await?;
        if request.options.id.is_some() {
            self.claim(request).await?;
        }
        let mut message_id = request.id.token.clone();
        while let Some(earlier) = self.store_job(request, &message_id, &deadline).await? {
            // A job leaves its queue only after the final record is stored, so the order of checks matters.
            if self.client.streams().get_message(&request.queue.stream(), earlier).await?.is_some() {
                break;
            } else if self.exists(request).await? {
                return Ok(true);
            }
            // The queue remembers the id of a task whose records are gone.
            message_id = format!("{}.{earlier}", request.id.token);
        }
        let fields = [(names::CAPABILITY, request.capability), (names::DEADLINE, &deadline)];
        if !self.write(&request.id.submitted(), &headers(&fields)?).await? {
            // The record may be from an earlier try, or from a server that has adopted the job.
            self.exists(request).await?;
        }
        Ok(false)
    }

    /// Fails if the id belongs to a task of another capability.
    async fn exists(&self, request: &Request<'_>) -> Result<bool> {
        match self.read(&request.id.submitted()).await? {
            Some(record) => request.check_capability(&record).map(|()| true),
            None => Ok(self.read(&request.id.end()).await?.is_some()),
        }
    }

    /// Binds the id to its capability. A queue detects a concurrent submission only to itself.
    async fn claim(&self, request: &Request<'_>) -> Result<()> {
        let subject = request.id.claim();
        if self.write(&subject, &headers(&[(names::CAPABILITY, request.capability)])?).await? {
            return Ok(());
        }
        self.read(&subject).await?.map_or(Ok(()), |record| request.check_capability(&record))
    }

    /// Returns the sequence of an earlier job with this message id, if the queue remembers one.
    async fn store_job(
        &self,
        request: &Request<'_>,
        message_id: &str,
        deadline: &str,
    ) -> Result<Option<u64>> {
        let Request { id, key, capability, queue, data, options } = request;
        let end = id.end();
        let mut fields =
            vec![(names::ID, &*id.token), (MESSAGE_ID, message_id), (RESULT, &end), (DEADLINE, deadline)];
        fields.extend(key.as_ref().map(|key| (names::KEY, &*key.token)));
        let headers = headers(&fields)?;
        let job = Publish::new(&queue.subject, data).headers(&headers).priority(options.priority);
        match self.client.streams().send(job).await {
            Ok(ack) => Ok(ack.duplicate.then_some(ack.sequence)),
            Err(Error::Api { code, error_code: STORE_FAILED, description }) => {
                let description = format!("the queue of {capability} refused the task: {description}");
                Err(Error::Api { code, error_code: STORE_FAILED, description })
            }
            Err(error) => Err(error),
        }
    }
}

/// The deadline in the format of RFC 3339.
fn deadline(wanted: Option<Duration>, lifetime: Duration) -> Result<String> {
    let lifetime = lifetime.min(CENTURY);
    match wanted.unwrap_or(lifetime) {
        time if time.is_zero() || time > lifetime => Err(Error::Invalid(format!(
            "a task's deadline must be above 0 and at most {lifetime:?} away, half of the max_age of \
             stream {}, not {time:?}",
            names::STREAM
        ))),
        time => jiff::Timestamp::try_from(SystemTime::now() + time)
            .map(|deadline| deadline.to_string())
            .map_err(|error| Error::Invalid(format!("invalid deadline: {error}"))),
    }
}
