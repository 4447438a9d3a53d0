//! One attempt at a task, as its handler sees it.

use super::causes::Witness;
use super::crew::Crew;
use super::failure::Failure;
use super::hold::{Delivery, Outcome, Stop};
use super::names::{self, headers};
use super::trace::Span;
use super::turns::Turns;
use crate::client::{lock, race};
use crate::error::Result;
use crate::headers::Headers;
use crate::message::Publish;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, SystemTime};

/// An attempt at a task. The client keeps the job from timing out until it has an outcome. Dropping the last
/// clone without one fails the attempt.
#[derive(Clone)]
pub struct Job(pub(super) Arc<Handle>);

pub(super) struct Handle {
    pub crew: Arc<Crew>,
    pub delivery: Arc<Delivery>,
    pub span: Span,
    pub turns: Turns,
    pub spawned: Mutex<Spawned>,
    /// The last error that a later attempt would get too. A handler may catch it and go on.
    pub incurable: Mutex<Option<String>>,
    pub witness: OnceLock<Witness>,
    headers: OnceLock<Headers>,
    tenant: OnceLock<Option<String>>,
    parent: OnceLock<Option<String>>,
}

/// The hashes of this run's unnamed children.
#[derive(Default)]
pub(super) struct Spawned {
    before_checkpoint: BTreeSet<String>,
    counts: BTreeMap<String, u64>,
}

impl Spawned {
    /// Numbers equal children from 1. `None` if an attempt from the checkpoint would get another number.
    pub fn next_number(&mut self, hash: &str) -> Option<u64> {
        if self.before_checkpoint.contains(hash) {
            return None;
        }
        let count = self.counts.entry(hash.to_owned()).or_default();
        *count += 1;
        Some(*count)
    }

    pub fn on_checkpoint(&mut self) {
        self.before_checkpoint.extend(std::mem::take(&mut self.counts).into_keys());
    }
}

impl Job {
    pub(super) fn new(crew: Arc<Crew>, delivery: Arc<Delivery>) -> Job {
        let span = Span::run(&crew.capability, &delivery);
        Job(Arc::new(Handle {
            crew,
            delivery,
            span,
            turns: Turns::default(),
            spawned: Mutex::default(),
            incurable: Mutex::default(),
            witness: OnceLock::new(),
            headers: OnceLock::new(),
            tenant: OnceLock::new(),
            parent: OnceLock::new(),
        }))
    }

    /// The id of the task.
    pub fn id(&self) -> &str {
        &self.0.delivery.id.text
    }

    pub fn key(&self) -> Option<&str> {
        self.0.delivery.key.as_deref()
    }

    pub fn capability(&self) -> &str {
        &self.0.crew.capability
    }

    pub fn tenant(&self) -> Option<&str> {
        self.0.tenant.get_or_init(|| self.decoded(names::TENANT)).as_deref()
    }

    /// The id of the task that this one is a child of.
    pub fn parent(&self) -> Option<&str> {
        self.0.parent.get_or_init(|| self.decoded(names::PARENT)).as_deref()
    }

    /// Counts from 1, and rises each time that the task is [retried](super::Task::retry).
    pub fn generation(&self) -> u64 {
        names::ordinal(&self.0.delivery.message, names::GENERATION)
    }

    pub fn data(&self) -> &Bytes {
        &self.0.delivery.message.payload
    }

    /// Counts from 1 in each step. An earlier attempt may have done some or all of the work.
    pub fn attempt(&self) -> u64 {
        self.0.delivery.message.deliveries()
    }

    pub fn deadline(&self) -> Option<SystemTime> {
        self.0.delivery.message.deadline()
    }

    /// How long this attempt may run.
    pub fn timeout(&self) -> Option<Duration> {
        names::millis(&self.0.delivery.message, names::TIMEOUT)
    }

    /// The headers that the task was submitted with, such as `traceparent`.
    pub fn headers(&self) -> &Headers {
        self.0.headers.get_or_init(|| {
            let mut headers = Headers::new();
            let all = self.0.delivery.message.headers.iter();
            for (name, value) in all.filter(|(name, _)| !names::is_reserved(name)) {
                // A header that this client could not have sent is left out.
                headers.append(name, value).ok();
            }
            headers
        })
    }

    /// The context with this run's span. It is the current one in a handler of `Worker::run`.
    #[cfg(feature = "opentelemetry")]
    pub fn trace_context(&self) -> opentelemetry::Context {
        self.0.span.0.clone()
    }

    /// Sends a report to those who are watching the task now. It is dropped if the client is disconnected
    /// or its send buffer is full.
    pub fn progress(&self, report: impl AsRef<[u8]>) -> Result<()> {
        let subject = self.0.delivery.id.event(names::PROGRESS);
        let headers = headers(&[
            (names::ATTEMPT, &self.attempt().to_string()),
            (names::CAPABILITY, self.capability()),
        ])?;
        let client = &self.0.crew.tasks.client;
        if !client.is_connected() {
            return client.session(|session| session.check_open());
        }
        let report = Publish { is_best_effort: true, ..Publish::new(&subject, report.as_ref()) };
        match client.try_send(report.headers(&headers)) {
            Err(error) if !error.is_transient() => Err(error),
            _ => Ok(()),
        }
    }

    /// Whether the handler should stop, because its outcome no longer counts: the task was canceled, has
    /// expired or was finished elsewhere, the attempt has timed out, the client has closed, the worker's
    /// [time to close](super::Worker::close) is over, or the job has a key and may have passed to another
    /// worker. The job keeps its slot until it is ended or dropped.
    pub fn is_canceled(&self) -> bool {
        self.0.delivery.is_canceled(&self.0.crew)
    }

    /// Waits until the job [is canceled](Self::is_canceled).
    pub async fn canceled(&self) {
        self.0.delivery.canceled(&self.0.crew).await;
    }

    /// Ends the attempt with a result, and waits for the server's confirmation. The client goes on trying if
    /// this future is dropped. Only the first outcome of a job counts, and none once it is canceled.
    /// If a job has lost its key without the handler noticing, its result counts until another run starts.
    /// A result that is too large for the server fails the task without another attempt.
    pub async fn complete(&self, result: impl Into<Bytes>) -> Result<()> {
        self.finish(Outcome::Result(result.into())).await
    }

    /// Like `complete`, for an attempt without a result.
    pub async fn fail(&self, failure: Failure) -> Result<()> {
        self.finish(Outcome::Failure(failure)).await
    }

    /// Returns the job to its queue without using an attempt. Call it only once the handler has stopped,
    /// because another worker may start the task at once.
    pub async fn hand_back(&self) -> Result<()> {
        self.0.delivery.stop(&self.0.crew, Stop::Interrupted);
        self.fail(Failure::retry("the job was handed back")).await
    }

    /// Ends the job with the outcome of its handler. If that cannot be sent, the job is delivered again.
    pub(super) async fn conclude(self, handling: impl Future<Output = Result<Bytes, Failure>>) {
        let canceled = async {
            self.canceled().await;
            Err(Failure::retry("the job was canceled"))
        };
        let outcome = race(canceled, self.0.span.around(handling)).await;
        self.end(outcome.map_or_else(Outcome::Failure, Outcome::Result));
    }

    pub(super) async fn finish(&self, outcome: Outcome) -> Result<()> {
        self.end(outcome);
        self.0.delivery.verdict(&self.0.crew).await
    }

    pub(super) fn end(&self, outcome: Outcome) {
        let Handle { crew, delivery, span, .. } = &*self.0;
        let mut failure = match outcome {
            Outcome::Failure(failure) if !failure.is_declined() => failure,
            outcome => {
                span.end(None);
                return delivery.conclude(crew, outcome);
            }
        };
        failure = failure.resolve(&self.0.witness.get().cloned().unwrap_or_default());
        let undecoded = self.received().and_then(|signal| lock(&signal.decode_error.0).clone());
        for error in lock(&self.0.incurable).iter().chain(&undecoded) {
            failure = failure.final_if_caused_by(error);
        }
        span.end(Some(failure.reason()));
        delivery.conclude(crew, Outcome::Failure(failure));
    }

    /// The parts of a job that may still act for its task. `action` is for the error.
    pub(super) fn running(&self, action: &str) -> Result<(&Arc<Crew>, &Arc<Delivery>)> {
        self.0.delivery.check_running(action)?;
        Ok((&self.0.crew, &self.0.delivery))
    }

    fn decoded(&self, header: &str) -> Option<String> {
        self.0.delivery.message.headers.get(header).map(names::decode)
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.delivery.abandon(&self.crew);
    }
}

impl fmt::Debug for Job {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Job")
            .field("id", &self.id())
            .field("attempt", &self.attempt())
            .finish_non_exhaustive()
    }
}
