//! A worker: joins the queue of a capability, and hands its jobs to the program.

use super::crew::Crew;
use super::failure::Failure;
use super::hold::Stop;
use super::job::Job;
use super::names;
use super::options::{QueueOptions, WorkerOptions};
use super::request::is_denied;
use super::setup::Tasks;
use crate::client::{FutureSet, race};
use crate::error::{Error, Result};
use crate::registry::{Agent, Registration};
use bytes::Bytes;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// The shortest time between two reports of the load.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);
/// For the registry of a hub, which accepts the agents of leaf nodes only with a TTL.
const LEAF_TTL: Duration = Duration::from_secs(30);

/// Receives the jobs of one capability, across reconnects and elections. Dropping it hands back the jobs
/// that it has not handed out. [`close`](Self::close) also waits for the others.
pub struct Worker {
    crew: Arc<Crew>,
}

impl Tasks {
    /// Joins the queue of a capability, and registers as an agent that has it.
    pub async fn worker(&self, capability: &str, options: &WorkerOptions) -> Result<Worker> {
        self.worker_with(capability, options, &QueueOptions::new()).await
    }

    /// Like `worker`, and sets further options of the queue.
    pub async fn worker_with(
        &self,
        capability: &str,
        options: &WorkerOptions,
        queue: &QueueOptions,
    ) -> Result<Worker> {
        names::check_capability(capability)?;
        options.check()?;
        let name = options.name.as_deref().unwrap_or(capability);
        let agent = Box::pin(self.register(name, capability)).await?;
        let crew = Arc::new(Crew::new(self, name, capability, options.concurrency));
        let membership = Box::pin(crew.join(options, queue)).await?;
        let worker = Worker { crew: crew.clone() };
        self.client.spawn(crew.clone().serve(membership))?;
        if let Some(agent) = agent {
            self.client.spawn(report_load(crew, agent))?;
        }
        Ok(worker)
    }

    /// `None` if the server has no registry, or the user may not use it.
    async fn register(&self, name: &str, capability: &str) -> Result<Option<Agent>> {
        let registry = self.client.registry();
        let meta = [("task_worker".to_owned(), true.into())].into_iter().collect();
        let registration =
            Registration { name: name.into(), caps: vec![capability.into()], meta, ..Default::default() };
        let agent = match registry.register(registration.clone()).await {
            Err(Error::NoResponders) => return Ok(None),
            Err(error) if is_denied(&error) => return Ok(None),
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
                None if roster.has_ended() => Some(roster.failure.clone().map_or(Ok(None), Err)),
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
        let mut running = FutureSet::default();
        loop {
            let handlers = std::future::poll_fn(|context| {
                running.poll(context.waker());
                Poll::Pending
            });
            let Some(job) = race(self.next(), handlers).await? else { return Ok(()) };
            let handling = handler(job.clone());
            running.push(Box::pin(job.conclude(handling)));
        }
    }

    /// Leaves the queue and the registry. The jobs that are running or on their way still finish.
    pub fn stop(&self) {
        // The driver's thread subscribes again unless the flag is set first.
        self.crew.change(|roster| roster.is_stopping = true);
        self.crew.unsubscribe();
    }

    /// Like `stop`, but starts no more handlers, and [cancels](Job::is_canceled) those that run for longer
    /// than `timeout`. Their jobs are [handed back](Job::hand_back) as each is ended or dropped, whatever its
    /// outcome. Another call can shorten the time.
    pub fn stop_within(&self, timeout: Duration) {
        self.stop();
        let crew = self.crew.clone();
        hand_back_unstarted(&crew);
        let interrupt = async move {
            let ended = crew.until(|roster| roster.has_ended().then_some(()));
            if crew.tasks.client.timeout(timeout, ended).await.is_err() {
                crew.deliveries().iter().for_each(|delivery| delivery.stop(&crew, Stop::Interrupted));
            }
        };
        // A client that has closed has canceled its jobs already.
        self.crew.tasks.client.spawn(interrupt).ok();
    }

    /// Calls [`stop_within`](Self::stop_within), and waits until every job has ended. The future of
    /// [`run`](Self::run) must be polled meanwhile.
    pub async fn close(&self, timeout: Duration) -> Result<()> {
        self.stop_within(timeout);
        self.crew.until(|roster| roster.has_ended().then_some(())).await
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.stop();
        hand_back_unstarted(&self.crew);
    }
}

/// Hands back the jobs that the program has not taken, and those that still arrive.
fn hand_back_unstarted(crew: &Crew) {
    let ready = crew.change(|roster| {
        roster.is_abandoned = true;
        std::mem::take(&mut roster.ready)
    });
    ready.iter().for_each(|delivery| delivery.hand_back(crew));
}

/// Reports the share of busy slots, until the worker stops.
async fn report_load(crew: Arc<Crew>, agent: Agent) {
    let report = async {
        let mut reported = 0.0;
        while let Ok(load) = crew.until(|roster| Some(roster.load()).filter(|&load| load != reported)).await {
            // The agent repeats a report that fails.
            agent.report(load, true).await.ok();
            reported = load;
            crew.tasks.client.sleep(REPORT_INTERVAL).await;
        }
    };
    race(async { drop(crew.until(|roster| roster.is_stopping.then_some(())).await) }, report).await;
}
