//! A handle to one task: its status, its result, and signalling, cancelling or retrying it.

use super::causes::Witness;
use super::names::{self, Name};
use super::request::{Request, WAIT_TIME, pause_after};
use super::setup::Tasks;
use super::status::{State, Status, outcome_of};
use crate::error::{Error, Result};
use crate::session::Session;
use bytes::Bytes;
use ringbolt_protocol::tasks::Verb;
use std::sync::OnceLock;
use std::time::Duration;

/// No task is retried this often.
const NO_GENERATION: u64 = u32::MAX as u64;

#[derive(Clone, Debug)]
pub struct Task {
    pub(super) tasks: Tasks,
    pub(super) id: Name,
    /// The capability that the caller has named. Reads name it too, since permissions may require that.
    pub(super) scope: Option<String>,
    /// A read without that capability was refused.
    pub(super) needs_scope: OnceLock<()>,
    /// The capability that a status has shown.
    capability: OnceLock<String>,
    pub(super) existing_state: Option<State>,
    pub(super) witness: Witness,
}

impl Tasks {
    /// Finds a task by its id. Fails with status 404 if there is none, or if its records have aged out.
    pub async fn get(&self, id: &str) -> Result<Task> {
        let task = self.task(id, None)?;
        task.status().await?;
        Ok(task)
    }

    /// A handle to a task that may not exist, without a request. With a capability, the handle needs only
    /// the permissions for that capability, and finds no task of another.
    pub fn task(&self, id: &str, capability: Option<&str>) -> Result<Task> {
        Ok(Task {
            tasks: self.clone(),
            id: Name::new("id", id)?,
            scope: capability.map(names::check_capability).transpose()?.map(str::to_owned),
            needs_scope: OnceLock::new(),
            capability: OnceLock::new(),
            existing_state: None,
            witness: Witness::default(),
        })
    }
}

impl Task {
    pub fn id(&self) -> &str {
        &self.id.text
    }

    /// Whether `submit` found the caller's id in use, and so ignored the input and the options. That includes
    /// a submission that the client repeated because the first answer was lost.
    pub fn existed(&self) -> bool {
        self.existing_state.is_some()
    }

    /// The state in which `submit` found the task, if it [existed](Self::existed).
    pub fn existing_state(&self) -> Option<State> {
        self.existing_state
    }

    pub async fn status(&self) -> Result<Status> {
        let status = Status::from_answer(&self.tasks.ask(&self.read(Verb::Get)?).await?)?;
        if let Some(capability) = &status.capability {
            self.capability.get_or_init(|| capability.clone());
        }
        Ok(Status { witness: self.witness.clone(), ..status })
    }

    /// Waits for the final state, across reconnects and elections. Without a result, the error is
    /// [`Error::TaskFailed`] or [`Error::TaskCanceled`].
    pub async fn result(&self) -> Result<Bytes> {
        self.await_outcome(WAIT_TIME).await?
    }

    /// Like `result`, but fails with [`Error::TimedOut`] after this time, which does not affect the task.
    /// [`explain`](Self::explain) then says why the task does not run.
    pub async fn result_within(&self, time: Duration) -> Result<Bytes> {
        self.tasks.client.timeout(time, self.await_outcome(time.min(WAIT_TIME))).await??
    }

    /// Cancels the task unless it has a final state, and returns the status that it then has. A worker that
    /// is running the task is told to stop.
    pub async fn cancel(&self) -> Result<Status> {
        if self.known_capability().is_none() {
            let status = self.status().await?;
            if status.state.is_final() {
                return Ok(status);
            }
        }
        Status::from_answer(&self.tasks.ask(&self.write(Verb::Cancel)?).await?)
    }

    /// Starts a failed or canceled task again, with its id, its input and all its attempts, and returns its
    /// status. An unfinished task is unchanged. For a completed one, this fails with status 412.
    pub async fn retry(&self) -> Result<Status> {
        self.restart(None).await
    }

    /// Like `retry`, with a new deadline.
    pub async fn retry_with_deadline(&self, deadline: Duration) -> Result<Status> {
        self.restart(Some(deadline)).await
    }

    /// Stores a signal, which wakes the task as soon as it is suspended for that name. Fails with status 412
    /// if the task has ended, or asks a question: a wait with a note takes only an [`answer`](Self::answer).
    pub async fn signal(&self, name: &str, data: impl AsRef<[u8]>) -> Result<Status> {
        self.signal_with_id(name, data, &self.tasks.client.session(Session::unique_name)).await
    }

    /// Like `signal`. A second signal with the same id has no effect, which makes a retry safe.
    pub async fn signal_with_id(&self, name: &str, data: impl AsRef<[u8]>, id: &str) -> Result<Status> {
        self.learn_capability().await?;
        let request = self
            .write(Verb::Signal)?
            .payload(data.as_ref())
            .with_name(names::SIGNAL, "signal", Some(name))?
            .with_name(names::SIGNAL_ID, "signal's id", Some(id))?;
        Status::from_answer(&self.tasks.ask(&request).await?)
    }

    /// Waits until the task is suspended for a signal or has ended, and returns its status.
    pub async fn wait_for_signal(&self) -> Result<Status> {
        let request =
            self.read(Verb::Wait)?.with(names::UNTIL, "signal")?.waiting(self.tasks.longest_wait())?;
        loop {
            self.tasks.keep_asking(&request).await?;
            match self.status().await {
                Ok(status) if status.state.is_final() || status.awaited_signal().is_some() => {
                    return Ok(status);
                }
                Ok(_) => {}
                Err(error) => pause_after(&self.tasks.client, error).await?,
            }
        }
    }

    async fn restart(&self, deadline: Option<Duration>) -> Result<Status> {
        let status = match self.scope {
            // A retry of another generation only returns the status, and needs no permission to read.
            Some(_) => self.send_retry(&self.retry_request(NO_GENERATION, None)?.harmless()).await?,
            None => self.status().await?,
        };
        self.send_retry(&self.retry_request(status.generation, deadline)?).await
    }

    async fn send_retry(&self, request: &Request<'_>) -> Result<Status> {
        Status::from_answer(&self.tasks.ask(request).await?)
    }

    /// With the generation, a repeated request cannot start the task twice.
    pub(super) fn retry_request(
        &self,
        generation: u64,
        deadline: Option<Duration>,
    ) -> Result<Request<'static>> {
        let deadline = deadline.map(|deadline| deadline.min(names::CENTURY));
        self.write(Verb::Retry)?
            .with(names::GENERATION, &generation.to_string())?
            .with_optional(names::DEADLINE, deadline.map(names::duration))
    }

    /// The outer error is that of waiting. Each request stays with the server for up to `wait`.
    pub(super) async fn await_outcome(&self, wait: Duration) -> Result<Result<Bytes>> {
        let request = self.read(Verb::Wait)?.waiting(wait.min(self.tasks.longest_wait()))?;
        loop {
            if let Some(outcome) = outcome_of(&self.tasks.keep_asking(&request).await?)? {
                return Ok(self.witness.see(self.id(), outcome));
            }
        }
    }

    /// Reads the status, unless the capability is known already.
    pub(super) async fn learn_capability(&self) -> Result<()> {
        if self.known_capability().is_none() {
            self.status().await?;
        }
        Ok(())
    }

    pub(super) fn known_capability(&self) -> Option<&str> {
        self.scope.as_ref().or(self.capability.get()).map(String::as_str)
    }

    pub(super) fn read(&self, verb: Verb) -> Result<Request<'static>> {
        Request::read(verb, self.scope.as_deref()).with(names::ID, &self.id.token)
    }

    pub(super) fn write<'a>(&self, verb: Verb) -> Result<Request<'a>> {
        let capability = self.known_capability().ok_or_else(|| Error::Api {
            code: 412,
            error_code: 0,
            description: format!("the submission of task {:?} has aged out", self.id.text),
        })?;
        Request::write(verb, capability).with(names::ID, &self.id.token)
    }
}
