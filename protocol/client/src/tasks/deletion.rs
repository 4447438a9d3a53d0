//! Deletes a task or a tenant. The server works in slices, and each answer says where to go on.

use super::names;
use super::request::Request;
use super::setup::Tasks;
use super::status::parse_json;
use super::task::Task;
use crate::api::RETRY_DELAY;
use crate::error::{Error, Result};
use crate::options::after;
use crate::session::Session;
use ringbolt_protocol::tasks::Verb;
use serde::Deserialize;
use std::time::{Duration, Instant};

/// How long the server works on one request.
const SLICE_TIME: Duration = Duration::from_secs(2);
/// How long a deletion without a timeout may make no progress.
const STALL_TIME_MAX: Duration = Duration::from_secs(300);

/// The options of a deletion.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
#[must_use]
pub struct Deletion {
    /// Cancels unfinished tasks first. Otherwise they make the deletion fail with status 412.
    pub cancel: bool,
    /// After this time, the call fails with [`Error::Uncertain`], and can be repeated. By default it does so
    /// after five minutes without progress. The server may go on with the deletion.
    pub timeout: Option<Duration>,
    /// Then overwrites, on every node, all that the account has deleted so far. That takes seconds to
    /// minutes. A [report](Deleted) names the nodes that are down.
    pub erase: bool,
}

/// The report of a deletion.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Deleted {
    /// The number of tasks.
    pub count: u64,
    /// The nodes that were down during an [erasure](Deletion::erase). They erase when they return.
    pub unreachable: Vec<String>,
    /// For a tenant, the other regions that can have its tasks. Each needs a deletion of its own.
    pub other_regions: Vec<String>,
}

#[derive(Default, Deserialize)]
struct Slice {
    deleted: u64,
    cursor: Option<String>,
    waiting: Option<String>,
    #[serde(default)]
    unreachable: Vec<String>,
    #[serde(default)]
    other_regions: Vec<String>,
}

impl Deletion {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn cancel(self, cancel: bool) -> Self {
        Self { cancel, ..self }
    }

    pub fn erase(self, erase: bool) -> Self {
        Self { erase, ..self }
    }

    pub fn timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }
}

impl Task {
    /// Removes the task and its descendants for good, with their input, output and dead letters, and frees
    /// their ids. Returns how many tasks that were, which is 0 for an unknown id.
    pub async fn delete(&self, options: &Deletion) -> Result<u64> {
        Ok(self.delete_with_report(options).await?.count)
    }

    /// Like `delete`, and names the nodes that an erasure has not reached.
    pub async fn delete_with_report(&self, options: &Deletion) -> Result<Deleted> {
        self.delete_generation(None, options).await
    }

    pub(super) async fn delete_generation(
        &self,
        generation: Option<u64>,
        options: &Deletion,
    ) -> Result<Deleted> {
        let request = Request::write(Verb::Delete, self.known_capability().unwrap_or_default())
            .with(names::ID, &self.id.token)?
            .with_optional(names::GENERATION, generation)?;
        self.tasks.delete(request, options).await
    }
}

impl Tasks {
    /// [Deletes](Task::delete) all tasks of a tenant, and its schedules, its own limits and its pauses, in
    /// one capability or in all. Returns the number of tasks.
    pub async fn delete_tenant(
        &self,
        tenant: &str,
        capability: Option<&str>,
        options: &Deletion,
    ) -> Result<u64> {
        Ok(self.delete_tenant_with_report(tenant, capability, options).await?.count)
    }

    /// Like `delete_tenant`, and names the nodes and the regions that it has not reached.
    pub async fn delete_tenant_with_report(
        &self,
        tenant: &str,
        capability: Option<&str>,
        options: &Deletion,
    ) -> Result<Deleted> {
        let capability = capability.map(names::check_capability).transpose()?;
        let request = Request::write(Verb::Delete, capability.unwrap_or_default());
        self.delete(request.with_name(names::TENANT, "tenant", Some(tenant))?, options).await
    }

    /// Fails unless the server can [erase](Deletion::erase), and changes nothing. The capability is for a
    /// user whose permission to delete names one.
    pub async fn check_erasure(&self, capability: Option<&str>) -> Result<()> {
        let request = self.delete_nothing(capability)?.with(names::ERASE, "false")?;
        self.ask(&request.slow(SLICE_TIME).harmless()).await.map(drop)
    }

    /// [Erases](Deletion::erase) what the account has deleted so far, and deletes nothing. Returns the nodes
    /// that are down. The capability is as for `check_erasure`.
    pub async fn erase_deleted(
        &self,
        capability: Option<&str>,
        timeout: Option<Duration>,
    ) -> Result<Vec<String>> {
        let options = Deletion { cancel: false, timeout, erase: true };
        Ok(self.delete(self.delete_nothing(capability)?, &options).await?.unreachable)
    }

    /// No task has a random id.
    fn delete_nothing(&self, capability: Option<&str>) -> Result<Request<'static>> {
        let capability = capability.map(names::check_capability).transpose()?;
        Request::write(Verb::Delete, capability.unwrap_or_default())
            .with(names::ID, &self.client.session(Session::unique_name))
    }

    async fn delete(&self, request: Request<'_>, options: &Deletion) -> Result<Deleted> {
        let request = request
            .slow(SLICE_TIME)
            .with_optional(names::CANCEL, options.cancel.then_some(true))?
            .with_optional(names::ERASE, options.erase.then_some(true))?;
        let mut deadline = after(Instant::now(), options.timeout.unwrap_or(STALL_TIME_MAX));
        let mut total = Slice::default();
        loop {
            let next = request.clone().with_optional(names::CURSOR, total.cursor.as_ref())?;
            let left = deadline.saturating_duration_since(Instant::now());
            // A missing server is reported as for any request, but a deletion that has begun outlasts it.
            let asking = async {
                if total.cursor.is_some() { self.keep_asking(&next).await } else { self.ask(&next).await }
            };
            let answer = match self.client.timeout(left, Box::pin(asking)).await {
                Err(Error::TimedOut) => return Err(total.unfinished()),
                answer => answer??,
            };
            let slice: Slice = parse_json(&answer)?;
            let has_progressed = slice.has_progressed();
            total = Slice { deleted: total.deleted + slice.deleted, ..slice };
            if total.cursor.is_none() {
                let Slice { deleted, unreachable, other_regions, .. } = total;
                return Ok(Deleted { count: deleted, unreachable, other_regions });
            } else if !has_progressed {
                self.client.sleep(RETRY_DELAY).await;
            } else if options.timeout.is_none() {
                deadline = after(Instant::now(), STALL_TIME_MAX);
            }
        }
    }
}

impl Slice {
    /// The cursor names the deletion, and so never changes. A server that waits for nothing is searching.
    fn has_progressed(&self) -> bool {
        self.deleted > 0 || self.waiting.is_none()
    }

    fn unfinished(&self) -> Error {
        let cause = self.waiting.as_ref().map(|text| format!("; waiting: {text}")).unwrap_or_default();
        Error::Uncertain(format!(
            "the deletion is not finished and may go on in the server, so repeat it ({} deleted{cause})",
            self.deleted
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_deletion_that_waits_and_removes_nothing_is_stalled() {
        for (answer, has_progressed) in [
            (r#"{"deleted": 0, "cursor": "1"}"#, true),
            (r#"{"deleted": 1, "cursor": "1", "waiting": "a handler"}"#, true),
            (r#"{"deleted": 0, "cursor": "1", "waiting": "a handler"}"#, false),
        ] {
            let slice: Slice = serde_json::from_str(answer).expect("a slice");
            assert_eq!(slice.has_progressed(), has_progressed, "{answer}");
        }
    }
}
