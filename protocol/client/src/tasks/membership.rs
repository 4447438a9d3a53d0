//! Keeps a worker subscribed to its queue. It subscribes again when the number of slots that it can offer
//! changes.

use super::crew::{Crew, Roster};
use super::hold::Delivery;
use super::names;
use super::options::{QueueOptions, WorkerOptions};
use super::request::{Request, is_denied, pause_after};
use super::setup::NOT_ENABLED;
use crate::client::{Subscriber, Topic, lock, race};
use crate::error::{Error, Result};
use crate::message::Subscribe;
use ringbolt_protocol::tasks::Verb;
use std::sync::Arc;

pub struct Membership {
    jobs: Arc<Subscriber>,
    slots: usize,
}

impl Crew {
    /// Sets the options of the queue that are given, and subscribes.
    pub async fn join(&self, worker: &WorkerOptions, options: &QueueOptions) -> Result<Membership> {
        if self.tasks.check_streams().is_err() {
            let description =
                "workers need streams: start the server with --streams-directory, or connect to its hub";
            return Err(Error::Api { code: 503, error_code: NOT_ENABLED, description: description.into() });
        }
        self.configure(worker, options).await?;
        let slots = lock(&self.roster).slots().max(1);
        let jobs = Arc::new(self.tasks.client.subscribe(self.subscription(slots)).await?);
        lock(&self.roster).subscription = Some(jobs.clone());
        Ok(Membership { jobs, slots })
    }

    fn subscription(&self, slots: usize) -> Subscribe {
        let (group, name) = (names::group_of(&self.capability), names::encode(&self.name));
        Subscribe::new(names::job_subject(&self.capability))
            .queue_group(format!("{group};ack;durable;task={name};slots={slots}"))
    }

    /// Joins the queue and leaves it at once, because only a connection that has joined can claim jobs.
    fn visit(self: &Arc<Self>) -> Result<()> {
        let (crew, jobs) = (self.clone(), self.tasks.client.subscribe_briefly(self.subscription(1))?);
        self.tasks.client.spawn(async move {
            // After the worker's end, nobody would run a job, and it would be extended for ever.
            let ended = async { drop(crew.until(|roster| roster.has_ended().then_some(())).await) };
            race(ended, async { drop(crew.receive(&jobs).await) }).await;
        })
    }

    async fn configure(&self, worker: &WorkerOptions, options: &QueueOptions) -> Result<()> {
        let range = |(first, last)| format!("{}..{}", names::duration(first), names::duration(last));
        let request = Request::write(Verb::Configure, &self.capability)
            .with_optional(names::ATTEMPTS, worker.attempts)?
            .with_optional(names::ACK_WAIT, worker.wait.map(names::duration))?
            .with_optional(names::BACKOFF, options.backoff.map(range))?
            .with_optional(names::TIMEOUT, options.timeout.map(names::duration))?
            .with_optional(names::KEEP, options.keep)?;
        match self.tasks.ask(&request).await {
            // A worker that changes nothing needs only its subscription.
            Err(error) if is_denied(&error) && request.headers.is_empty() => Ok(()),
            answer => answer.map(drop),
        }
    }

    /// Takes each delivery and each change of the connection, until all deliveries have ended.
    pub async fn serve(self: Arc<Self>, first: Membership) {
        let receive = async {
            let ended = Box::pin(self.stay_subscribed(first)).await;
            self.unsubscribe();
            self.change(|roster| {
                if !roster.is_stopping || ended != Err(Error::Closed) {
                    roster.failure = roster.failure.take().or(ended.err());
                }
                roster.is_stopping = true;
                roster.is_drained = true;
            });
            self.until(|roster| roster.is_empty().then_some(())).await.ok();
        };
        race(receive, self.follow_connection()).await;
    }

    async fn stay_subscribed(self: &Arc<Self>, mut membership: Membership) -> Result<()> {
        loop {
            let leave = async {
                let has_changed = |roster: &mut Roster| {
                    (roster.should_end() || roster.slots() != membership.slots).then_some(())
                };
                self.until(has_changed).await.ok();
                self.unsubscribe();
                std::future::pending().await
            };
            let ended = race(self.receive(&membership.jobs), leave).await;
            self.deliveries().iter().for_each(|delivery| delivery.drain(self));
            let has_left = lock(&self.roster).subscription.take().is_none();
            if ended != Error::Closed || !has_left {
                return Err(ended);
            }
            let stopped = self.until(|roster| roster.should_end().then_some(None));
            let Some(next) = race(stopped, Box::pin(self.rejoin())).await? else { return Ok(()) };
            membership = next;
        }
    }

    /// Returns why the subscription has ended.
    async fn receive(self: &Arc<Self>, jobs: &Subscriber) -> Error {
        loop {
            let message = jobs.receive().await;
            match message.and_then(|message| Delivery::accept(self, message)) {
                // Dropped jobs return after the queue's wait.
                Ok(()) | Err(Error::SlowConsumer { .. }) => {}
                Err(error) => return error,
            }
        }
    }

    /// Leaves the queue's options as they are, since another worker may have changed them.
    async fn rejoin(&self) -> Result<Option<Membership>> {
        loop {
            self.until(|roster| (roster.slots() > 0).then_some(())).await?;
            match self.join(&WorkerOptions::default(), &QueueOptions::new()).await {
                Ok(membership) => return Ok(Some(membership)),
                Err(error) => pause_after(&self.tasks.client, error).await?,
            }
        }
    }

    async fn follow_connection(self: &Arc<Self>) {
        let client = &self.tasks.client;
        let mut seen = self.connection();
        while client.session(|session| session.check_open()).is_ok() {
            let change = client.shared().until(Topic::Status, |state| {
                let session = &state.link.session;
                (session.connection() != seen || session.is_closed()).then(|| session.connection())
            });
            seen = change.await;
            if seen.is_some() && lock(&self.roster).should_end() {
                // It fails only if the client has closed.
                self.visit().ok();
            }
            for delivery in self.deliveries() {
                delivery.leave_connection(self, seen);
                if delivery.is_left_over(seen) {
                    self.change(|roster| roster.mark_hung(&delivery));
                }
            }
        }
    }
}
