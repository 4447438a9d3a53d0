//! Submits a task. Every submission has an id, which makes it safe to repeat.

use super::names;
use super::options::{Submission, TaskOptions};
use super::request::{Request, is_denied};
use super::setup::Tasks;
use super::status::{State, outcome_of, state_of};
use super::task::Task;
use super::trace::Span;
use crate::error::Result;
use crate::message::{Message, format_time};
use crate::session::Session;
use bytes::Bytes;
use ringbolt_protocol::tasks::Verb;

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
        let (mut task, request, span) = self.prepare(Verb::Submit, capability, data, options)?;
        let answer = span.record(self.ask(&request).await)?;
        task.adopt_id(&answer);
        // A random id can only exist because the request was repeated.
        task.existing_state = existing_state(&answer)?.filter(|_| options.id.is_some());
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
        let (mut task, request, span) = self.prepare(Verb::Call, capability, data, options)?;
        let request = request.waiting(self.longest_wait())?;
        span.record(self.await_call(&mut task, &request).await)
    }

    async fn await_call(&self, task: &mut Task, request: &Request<'_>) -> Result<Bytes> {
        let mut may_wait = true;
        loop {
            let answer = self.keep_asking(request).await?;
            if let Some(outcome) = outcome_of(&answer)? {
                return task.witness.see(task.id(), outcome);
            }
            task.adopt_id(&answer);
            // Only a user without the permission to wait has to send the input again.
            if may_wait {
                match Box::pin(task.result()).await {
                    Err(error) if is_denied(&error) => may_wait = false,
                    outcome => return outcome,
                }
            }
        }
    }

    pub(super) fn prepare<'a>(
        &self,
        verb: Verb,
        capability: &str,
        data: &'a [u8],
        options: &TaskOptions,
    ) -> Result<(Task, Request<'a>, Span)> {
        let id = options.id.clone().unwrap_or_else(|| self.client.session(Session::unique_name));
        let task = self.task(&id, Some(capability))?;
        let mut request = submission(verb, capability, data, options)?.with(names::ID, &task.id.token)?;
        let span = Span::submit(capability, &id, &mut request.headers);
        Ok((task, request, span))
    }
}

impl Task {
    /// The server gives a child another id if a task of another capability has the submitted one.
    pub(super) fn adopt_id(&mut self, answer: &Message) {
        let other = answer.headers.get(names::ID).filter(|&token| token != self.id.token);
        if let Some(id) = other.and_then(names::Name::from_token) {
            self.id = id;
        }
    }
}

/// A request with an input, and all options but the id.
pub fn submission<'a>(
    verb: Verb,
    capability: &str,
    data: &'a [u8],
    options: &TaskOptions,
) -> Result<Request<'a>> {
    options.check()?;
    // `Duration::MAX` asks for the longest deadline.
    let deadline = options.deadline.map(|deadline| deadline.min(names::CENTURY));
    let mut request = Request::write(verb, names::check_capability(capability)?)
        .payload(data)
        .with_name(names::KEY, "key", options.key.as_deref())?
        .with_name(names::TENANT, "tenant", options.tenant.as_deref())?
        .with_optional(names::DEADLINE, deadline.map(names::duration))?
        .with_optional(names::TIMEOUT, options.timeout.map(names::duration))?
        .with_optional(names::DELAY, options.delay.filter(|delay| !delay.is_zero()).map(names::duration))?
        .with_optional(names::START, options.start.map(format_time).transpose()?)?;
    if let Some((id, capability)) = &options.parent {
        request = request
            .with_name(names::PARENT, "id", Some(id))?
            .with(names::PARENT_CAPABILITY, names::check_capability(capability)?)?;
    }
    for (name, value) in options.headers.iter() {
        request.headers.append(name, value)?;
    }
    request.priority = options.priority;
    Ok(request)
}

/// The state in an answer to `submit`, if the task existed.
pub fn existing_state(answer: &Message) -> Result<Option<State>> {
    answer.headers.get(names::EXISTED).map(|_| state_of(answer)).transpose()
}
