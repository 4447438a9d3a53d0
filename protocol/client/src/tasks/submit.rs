//! Submits a task. Every submission has an id, which makes it safe to repeat.

use super::names::{self, Name};
use super::options::{Submission, TaskOptions};
use super::request::{Request, is_denied, pause_after};
use super::setup::Tasks;
use super::status::{outcome_of, state_of};
use super::task::Task;
use crate::error::Result;
use crate::session::Session;
use bytes::Bytes;

impl Tasks {
    /// Returns once the task is stored, whether or not the capability has a worker. After a timeout or an
    /// uncertain outcome the task may exist: submit the same id again.
    pub async fn submit(
        &self,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &Submission,
    ) -> Result<Task> {
        self.submit_with(capability, data, &options.clone().into()).await
    }

    /// Like `submit`, with all options.
    pub async fn submit_with(
        &self,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &TaskOptions,
    ) -> Result<Task> {
        let data = data.as_ref();
        let (mut task, request) = self.prepare("submit", capability, data, options)?;
        let existing_state = match self.ask(&request).await? {
            Some(answer) => answer.headers.get(names::EXISTED).map(|_| state_of(&answer)).transpose()?,
            None => Box::pin(self.submit_in_steps(&task.id, capability, data, options)).await?,
        };
        // A random id can only exist because the request was repeated.
        task.existing_state = existing_state.filter(|_| options.id.is_some());
        Ok(task)
    }

    /// Submits a task and waits for its [result](Task::result) with one request, across reconnects and
    /// elections. Dropping the future does not cancel the task.
    pub async fn call(
        &self,
        capability: &str,
        data: impl AsRef<[u8]>,
        options: &TaskOptions,
    ) -> Result<Bytes> {
        let data = data.as_ref();
        let (task, request) = self.prepare("call", capability, data, options)?;
        let request = request.waiting(self.longest_wait())?;
        let mut may_wait = true;
        loop {
            let Some(answer) = self.keep_asking(&request).await? else {
                match Box::pin(self.submit_in_steps(&task.id, capability, data, options)).await {
                    Ok(_) => return Box::pin(task.result()).await,
                    Err(error) => pause_after(&self.client, error).await?,
                }
                continue;
            };
            if let Some(outcome) = outcome_of(&answer)? {
                return outcome;
            }
            // Only a user without the permission to wait has to send the input again.
            if may_wait {
                match Box::pin(task.result()).await {
                    Err(error) if is_denied(&error) => may_wait = false,
                    outcome => return outcome,
                }
            }
        }
    }

    fn prepare<'a>(
        &self,
        verb: &str,
        capability: &str,
        data: &'a [u8],
        options: &TaskOptions,
    ) -> Result<(Task, Request<'a>)> {
        options.check()?;
        let id = options.id.clone().unwrap_or_else(|| self.client.session(Session::unique_name));
        let task = self.task(&id, Some(capability))?;
        let key = options.key.as_deref().map(|key| Name::new("key", key)).transpose()?;
        let mut request = Request::write(verb, capability)
            .with(names::ID, &task.id.token)?
            .with_optional(names::KEY, key.map(|key| key.token))?
            .with_optional(names::DEADLINE, options.deadline.map(names::duration))?
            .with_optional(names::TIMEOUT, options.timeout.map(names::duration))?;
        for (name, value) in options.headers.iter() {
            request.headers.append(name, value)?;
        }
        request.payload = data;
        request.priority = options.priority;
        Ok((task, request))
    }
}
