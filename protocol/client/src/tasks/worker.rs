//! A worker: joins the queue of a capability, and hands its jobs to the program.

use super::delivery::{Crew, Delivery, Stage};
use super::failure::Failure;
use super::job::Job;
use super::names::Queue;
use super::setup::Tasks;
use crate::client::{Subscriber, Topic, lock, race};
use crate::error::{Error, Result};
use crate::registry::{Agent, Registration};
use bytes::Bytes;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

const CONCURRENCY_MAX: usize = 4096;
const ATTEMPTS_MAX: u32 = 100;
const WAIT_MIN: Duration = Duration::from_secs(1);
const WAIT_MAX: Duration = Duration::from_secs(86_400);
const NAME_BYTES_MAX: usize = 128;
/// The shortest time between two reports of the load.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// For the registry of a hub, which accepts the agents of leaf nodes only with a TTL.
const LEAF_TTL: Duration = Duration::from_secs(30);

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
    fn check(&self) -> Result<()> {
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

/// Receives the jobs of one capability, across reconnects and elections. Dropping it fails the jobs that it
/// has not handed out; [`stop`](Self::stop) it instead.
pub struct Worker {
    crew: Arc<Crew>,
    jobs: Arc<Subscriber>,
}

impl Tasks {
    /// Joins the queue of a capability, and registers as an agent that has it.
    pub async fn worker(&self, capability: &str, options: &WorkerOptions) -> Result<Worker> {
        let queue = Queue::of(capability)?;
        options.check()?;
        let name = options.name.as_deref().unwrap_or(capability);
        let (wait, group) = Box::pin(self.configure(&queue, options.attempts, options.wait)).await?;
        let agent = Box::pin(self.register(name, capability)).await?;
        let group = format!("{group};slots={}", options.concurrency);
        let jobs = Arc::new(self.client.queue_subscribe(&queue.subject, group).await?);
        let crew = Arc::new(Crew::new(self, (name, capability), options.concurrency, wait));
        let worker = Worker { crew: crew.clone(), jobs: jobs.clone() };
        self.client.spawn(take_deliveries(crew.clone(), jobs))?;
        if let Some(agent) = agent {
            self.client.spawn(report_load(crew, agent))?;
        }
        Ok(worker)
    }

    /// `None` if the server has no registry.
    async fn register(&self, name: &str, capability: &str) -> Result<Option<Agent>> {
        let registry = self.client.registry();
        let registration =
            Registration { name: name.into(), caps: vec![capability.into()], ..Default::default() };
        let agent = match registry.register(registration.clone()).await {
            Err(Error::NoResponders) => return Ok(None),
            Err(Error::Api { code: 400, .. }) => {
                registry.register(Registration { ttl: Some(LEAF_TTL), ..registration }).await?
            }
            agent => agent?,
        };
        // A worker answers no calls, and the registry passes over an agent that does not listen for them.
        agent.calls().unsubscribe();
        Ok(Some(agent))
    }
}

impl Worker {
    /// The next job. It waits while `concurrency` jobs are running. After [`stop`](Self::stop), it returns
    /// `None` once every job has ended. Cancelling this future loses nothing.
    pub async fn next(&self) -> Result<Option<Job>> {
        loop {
            let next = self.crew.until(|roster| match roster.ready.pop_front() {
                Some(delivery) => Some(Ok(Some(delivery))),
                None if roster.is_drained && roster.deliveries.is_empty() => {
                    Some(roster.failure.clone().map_or(Ok(None), Err))
                }
                None => None,
            });
            let Some(delivery) = next.await?? else { return Ok(None) };
            let job = Job::new(self.crew.clone(), delivery);
            if !job.is_canceled() {
                return Ok(Some(job));
            }
        }
    }

    /// Runs the handler for each job, concurrently within this future, until the worker has stopped and every
    /// job has ended. The handler of a job that is canceled is dropped.
    pub async fn run<F>(&self, handler: impl Fn(Job) -> F) -> Result<()>
    where
        F: Future<Output = std::result::Result<Bytes, Failure>>,
    {
        let mut running = Vec::new();
        loop {
            let Some(job) = race(self.next(), poll_all(&mut running)).await? else { return Ok(()) };
            let handling = handler(job.clone());
            running.push(Box::pin(job.conclude(handling)));
        }
    }

    /// Leaves the queue and the registry. The jobs that are running or on their way still finish.
    pub fn stop(&self) {
        // The driver's thread takes the end of the subscription for a failure unless the flag is set first.
        self.crew.change(|roster| roster.is_stopping = true);
        self.jobs.unsubscribe();
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
        let ready = self.crew.change(|roster| {
            roster.is_abandoned = true;
            std::mem::take(&mut roster.ready)
        });
        ready.iter().for_each(|delivery| delivery.abandon(&self.crew));
    }
}

/// Runs the futures and removes those that have finished. It never returns.
async fn poll_all<T>(futures: &mut Vec<Pin<Box<impl Future>>>) -> T {
    let poll = |context: &mut Context<'_>| {
        futures.retain_mut(|future| future.as_mut().poll(context).is_pending());
        Poll::Pending
    };
    std::future::poll_fn(poll).await
}

/// Passes each delivery and each change of the connection to the crew, until all deliveries have ended.
async fn take_deliveries(crew: Arc<Crew>, jobs: Arc<Subscriber>) {
    let client = &crew.tasks.client;
    let follow_connection = async {
        let mut seen = client.session(|session| session.connection());
        while client.session(|session| session.check_open()).is_ok() {
            let change = client.shared().until(Topic::Status, |state| {
                let session = &state.link.session;
                (session.connection() != seen || session.is_closed()).then(|| session.connection())
            });
            seen = change.await;
            let deliveries = lock(&crew.roster).deliveries.clone();
            deliveries.iter().for_each(|delivery| delivery.leave_connection(&crew, seen));
        }
    };
    let receive = async {
        let failed = async { crew.until(|roster| roster.failure.clone()).await.and_then(Err) };
        let deliver = async {
            loop {
                match jobs.receive().await {
                    Ok(message) => Delivery::accept(&crew, message)?,
                    // The dropped jobs return after the queue's wait.
                    Err(Error::SlowConsumer { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
        };
        let ended: Result<()> = race(failed, deliver).await;
        jobs.unsubscribe();
        crew.change(|roster| {
            if !roster.is_stopping || ended != Err(Error::Closed) {
                roster.failure = ended.err();
            }
            (roster.is_stopping, roster.is_drained) = (true, true);
        });
        crew.until(|roster| roster.deliveries.is_empty().then_some(())).await.ok();
    };
    race(receive, follow_connection).await;
}

/// Reports the share of busy slots, until the worker stops.
async fn report_load(crew: Arc<Crew>, agent: Agent) {
    let report = async {
        let mut reported = 0;
        while let Ok(busy) =
            crew.until(|roster| Some(roster.count(Stage::Running)).filter(|&n| n != reported)).await
        {
            // The agent repeats a report that fails.
            agent.report(busy as f64 / crew.concurrency as f64, true).await.ok();
            reported = busy;
            crew.tasks.client.sleep(REPORT_INTERVAL).await;
        }
    };
    race(async { drop(crew.until(|roster| roster.is_stopping.then_some(())).await) }, report).await;
}
