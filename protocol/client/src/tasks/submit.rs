//! Submits a task. The job is stored before the record, so a task that has a record always has a job.

use super::names::{self, Name, Queue};
use super::records::{STORE_FAILED, headers};
use super::setup::Tasks;
use super::task::Task;
use crate::error::{Error, Result};
use crate::message::Publish;
use crate::session::Session;
use crate::streams::StoredMessage;
use ringbolt_protocol::command::Priority;
use ringbolt_protocol::headers::{DEADLINE, MESSAGE_ID, RESULT};
use std::time::{Duration, SystemTime};

/// The options of one task.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Submission {
    /// Submitting an id again returns the same task, which makes a retry safe. The default is random.
    pub id: Option<String>,
    /// Tasks of one capability with the same key run one at a time, in the order of submission.
    pub key: Option<String>,
    pub priority: Priority,
    /// The task fails unless it ends within this time. The default and limit is half of the `max_age`.
    pub deadline: Option<Duration>,
}

impl Default for Submission {
    fn default() -> Submission {
        Submission { id: None, key: None, priority: Priority::Normal, deadline: None }
    }
}

/// A submission that has been checked.
struct Request<'a> {
    id: Name,
    key: Option<Name>,
    capability: &'a str,
    queue: Queue,
    data: &'a [u8],
    options: &'a Submission,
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
    /// Returns once the task is stored, whether or not the capability has a worker. After a timeout or an
    /// uncertain outcome the task may exist: submit the same id again.
    pub async fn submit(
        &self,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &Submission,
    ) -> Result<Task> {
        let id = options.id.clone().unwrap_or_else(|| self.client.session(Session::unique_name));
        let request = Request {
            id: Name::new("id", &id)?,
            key: options.key.as_deref().map(|key| Name::new("key", key)).transpose()?,
            capability,
            queue: Queue::of(capability)?,
            data: data.as_ref(),
            options,
        };
        match Box::pin(self.store(&request)).await {
            // A stream has been deleted since this handle saw it.
            Err(Error::NoResponders) => {
                self.forget();
                Box::pin(self.store(&request)).await?;
            }
            result => result?,
        }
        Ok(Task::new(self, request.id))
    }

    async fn store(&self, request: &Request<'_>) -> Result<()> {
        let settings = self.settings().await?;
        let deadline = deadline(request.options.deadline, settings.lifetime)?;
        if request.options.id.is_some() && self.exists(request).await? {
            return Ok(());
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
                return Ok(());
            }
            // The queue remembers the id of a task whose records are gone.
            message_id = format!("{}.{earlier}", request.id.token);
        }
        let fields = [(names::CAPABILITY, request.capability), (names::DEADLINE, &deadline)];
        if !self.write(&request.id.submitted(), &headers(&fields)?).await? {
            self.exists(request).await?;
        }
        Ok(())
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
    const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);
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
