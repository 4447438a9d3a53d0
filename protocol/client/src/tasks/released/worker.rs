//! A worker records each of its runs, and looks for the final record of each task that it runs.

use super::{POLL_INTERVAL, RECHECK_TIME};
use crate::client::race;
use crate::error::{Error, Result};
use crate::tasks::crew::Crew;
use crate::tasks::hold::{Delivery, Outcome, Stop};
use crate::tasks::{Failure, QueueOptions, WorkerOptions, names};
use std::time::{Duration, Instant};

/// A job that ends sooner needs no subscription to the end of its task.
const WATCH_DELAY: Duration = Duration::from_millis(100);

impl Crew {
    /// Waits until no server is older than 0.4.0, and then until the worker has no job.
    pub async fn await_upgrade(&self) -> Result<()> {
        loop {
            self.tasks.client.sleep(RECHECK_TIME).await;
            self.tasks.client.connected().await?;
            if self.configure(&WorkerOptions::default(), &QueueOptions::new()).await == Ok(true) {
                return self.until(|roster| roster.is_empty().then_some(())).await;
            }
        }
    }
}

impl Delivery {
    /// Returns whether the task should run.
    pub async fn record_run(&self, crew: &Crew) -> Result<bool> {
        let canceled = async {
            self.canceled(crew).await;
            Ok(false)
        };
        race(canceled, self.write_run(crew)).await
    }

    async fn write_run(&self, crew: &Crew) -> Result<bool> {
        let attempt = self.message.deliveries().to_string();
        let fields =
            [(names::CAPABILITY, &*crew.capability), (names::ATTEMPT, &attempt), (names::WORKER, &crew.name)];
        let start = Instant::now();
        loop {
            match crew.tasks.record_run(&self.id, &fields).await {
                Ok(true) => return Ok(true),
                Ok(false) => {
                    self.stop(crew, Stop::Ended);
                    return Ok(false);
                }
                Err(error @ Error::Refused { .. }) if !error.is_transient() => return Err(error),
                Err(error) if start.elapsed() > self.terms.wait => {
                    self.conclude(
                        crew,
                        Outcome::Failure(Failure::retry(format!("cannot record the run: {error}"))),
                    );
                    return Ok(false);
                }
                // The stream may have been deleted.
                Err(Error::NoResponders) => drop(crew.tasks.settings().await),
                Err(_) => {}
            }
            crew.pause().await?;
        }
    }

    /// Cancels the job when its task has a final state. It returns only when the client closes.
    pub async fn watch_final_record(&self, crew: &Crew) {
        let client = &crew.tasks.client;
        client.sleep(WATCH_DELAY).await;
        // Without the events, the end is only noticed later.
        let events = client.subscribe(self.id.event("final")).await.ok();
        while !matches!(crew.tasks.read(&self.id.end()).await, Ok(Some(_))) {
            let event = async {
                match &events {
                    Some(events) if events.receive().await.is_ok() => {}
                    _ => std::future::pending().await,
                }
            };
            if client.timeout(POLL_INTERVAL, event).await.is_err_and(|error| error != Error::TimedOut) {
                return;
            }
        }
        self.stop(crew, Stop::Ended);
        drop(events);
        std::future::pending::<()>().await;
    }
}
