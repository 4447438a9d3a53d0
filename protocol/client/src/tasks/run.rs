//! The requests that a worker makes for a running job, and what it learns about the job's earlier steps.

use super::crew::{Crew, until};
use super::failure::Failure;
use super::hold::{Delivery, Hold, Outcome, Stop};
use super::names;
use super::request::{GONE, Request, is_denied, pause_after};
use super::status::parse_json;
use crate::client::{lock, race};
use crate::error::{Error, Result};
use crate::message::Message;
use ringbolt_protocol::tasks::Verb;

impl Delivery {
    /// Fails unless the handler may still act for its task. `action` is for the error.
    pub fn check_running(&self, action: &str) -> Result<()> {
        let hold = lock(&self.hold);
        if hold.stop.is_some() {
            Err(Error::TaskCanceled)
        } else if hold.outcome.is_some() {
            Err(Error::Invalid(format!("{action} is not possible after the job has ended")))
        } else {
            Ok(())
        }
    }

    /// A request in the name of the run that `job` has started.
    pub fn request<'a>(&self, crew: &Crew, verb: Verb, job: &Message) -> Result<Request<'a>> {
        Request::write(verb, &crew.capability)
            .with(names::ID, &self.id.token)?
            .with_optional(names::RUN, job.headers.get(names::RUN))
    }

    /// Repeats a request until it has an answer or the job is over. `request` gets the latest delivery.
    pub async fn ask<'a>(
        &self,
        crew: &Crew,
        request: impl Fn(&Message) -> Result<Request<'a>>,
    ) -> Result<Message> {
        let over = async {
            let is_over =
                |hold: &mut Hold| (hold.tell_stop().is_some() || hold.verdict.is_some()).then_some(());
            until(&crew.tasks.client, &self.hold, is_over).await?;
            Err(Error::TaskCanceled)
        };
        race(over, Box::pin(self.keep_asking(crew, request))).await
    }

    async fn keep_asking<'a>(
        &self,
        crew: &Crew,
        request: impl Fn(&Message) -> Result<Request<'a>>,
    ) -> Result<Message> {
        loop {
            let latest = self.latest();
            match crew.tasks.ask_patiently(&request(&latest)?).await {
                Ok(answer) => return Ok(answer),
                // The job has returned to this worker meanwhile.
                Err(Error::Api { code: GONE, .. }) if self.latest().headers != latest.headers => {}
                Err(Error::Api { code: GONE, .. }) => {
                    self.stop(crew, Stop::Ended);
                    return Err(Error::TaskCanceled);
                }
                Err(error) => pause_after(&crew.tasks.client, error).await?,
            }
        }
    }

    /// Reads the task's checkpoint. Returns whether the handler should run.
    pub async fn resume(&self, crew: &Crew) -> bool {
        let answer = self.ask(crew, |latest| self.request(crew, Verb::Resume, latest)).await;
        let error = match answer.and_then(|answer| parse_json(&answer)) {
            Ok(resumed) => return self.resumed.set(resumed).is_ok(),
            Err(error) => error,
        };
        // A worker that cannot read checkpoints has not written one either.
        if is_denied(&error) && names::ordinal(&self.message, names::STEP) == 1 {
            return true;
        }
        self.conclude(crew, Outcome::Failure(Failure::retry(format!("cannot read the checkpoint: {error}"))));
        false
    }
}
