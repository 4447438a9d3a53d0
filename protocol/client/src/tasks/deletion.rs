//! Deletes tasks or a tenant. The server works in slices, and each answer says where to go on.

use super::changes::Changes;
use super::names::{self, Name};
use super::request::Request;
use super::setup::Tasks;
use super::status::{State, Status, parse_json};
use super::task::Task;
use crate::api::RETRY_DELAY;
use crate::error::{Error, Result};
use crate::options::after;
use crate::session::Session;
use ringbolt_protocol::tasks::Verb;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// How long the server works on one request.
const SLICE_TIME: Duration = Duration::from_secs(2);
/// How long a deletion without a timeout may make no progress.
const STALL_TIME_MAX: Duration = Duration::from_secs(300);
/// The tasks of one list, and the most bytes that each takes in it.
const LISTED_MAX: usize = 4096;
const LISTED_BYTES: usize = 256;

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
    /// For a tenant, the other regions and the leaf nodes that can have its tasks. Each needs a deletion of
    /// its own.
    pub other_regions: Vec<String>,
    /// The deletion names a capability of which the account has neither a queue nor a task.
    pub unknown_capability: bool,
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
    #[serde(default)]
    unknown_capability: bool,
    #[serde(default)]
    refused: Vec<Refused>,
}

#[derive(Serialize)]
struct Listed<'a> {
    id: &'a str,
    generation: Option<u64>,
}

#[derive(Deserialize)]
struct Refused {
    id: String,
    code: u16,
    description: String,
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
        let request = Request::write(Verb::Delete, self.known_capability().unwrap_or_default());
        self.tasks.delete(request.with(names::ID, &self.id.token)?, options).await.map(Slice::into_report)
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
        let request = request.with_name(names::TENANT, "tenant", Some(tenant))?;
        self.delete(request, options).await.map(Slice::into_report)
    }

    /// [Deletes](Task::delete) the tasks with these ids together, so that the end of one starts no other.
    /// With a capability, it spares the tasks of others. With `cancel`, the ids must fit one list.
    pub async fn delete_ids(
        &self,
        ids: &[impl AsRef<str>],
        capability: Option<&str>,
        options: &Deletion,
    ) -> Result<Changes> {
        let capability = capability.map(names::check_capability).transpose()?;
        ids.iter().try_for_each(|id| Name::new("id", id.as_ref()).map(drop))?;
        if options.cancel {
            self.check_one_list(ids.len(), "ids")?;
        }
        let listed = Vec::from_iter(ids.iter().map(|id| Listed { id: id.as_ref(), generation: None }));
        Ok(self.delete_lists(&listed, capability, options).await)
    }

    /// [Deletes](Task::delete) listed tasks together. A task that has been retried since is refused. An
    /// [erasure](Deletion::erase) follows also if the list is empty or tasks were refused.
    pub async fn delete_each(&self, tasks: &[Status], options: &Deletion) -> Changes {
        self.delete_listed(tasks, None, options).await.unwrap_or_else(|error| Changes {
            refused: tasks.iter().map(|task| (task.id.clone(), error.clone())).collect(),
            erasure_error: options.erase.then_some(error),
            ..Changes::default()
        })
    }

    pub(super) async fn delete_listed(
        &self,
        tasks: &[Status],
        capability: Option<&str>,
        options: &Deletion,
    ) -> Result<Changes> {
        // A child's deletion would wake a parent in a later list.
        let unfinished = || tasks.iter().filter(|task| !task.state.is_final());
        if options.cancel
            && unfinished().any(|task| task.children > 0)
            && unfinished().any(|task| task.parent.is_some())
        {
            self.check_one_list(unfinished().count(), "unfinished tasks, with parents and children,")?;
        }
        // A user's permission to delete may name a capability.
        let first = tasks.first().and_then(|task| task.capability.as_deref());
        let shared = first.filter(|_| tasks.iter().all(|task| task.capability.as_deref() == first));
        // If one list cannot take all, those that could start go before those whose end would start them.
        let mut tasks = Vec::from_iter(tasks.iter().rev());
        tasks.sort_by_key(|task| (task.state.is_final(), task.state != State::Submitted));
        let listed = tasks.iter().map(|task| Listed { id: &task.id, generation: Some(task.generation) });
        Ok(self.delete_lists(&Vec::from_iter(listed), capability.or(shared), options).await)
    }

    fn list_length_max(&self) -> usize {
        let limit = self.client.session(|session| session.server_info().map(|it| it.payload_bytes_max));
        limit.map_or(LISTED_MAX, |bytes| (bytes / LISTED_BYTES).clamp(1, LISTED_MAX))
    }

    fn check_one_list(&self, count: usize, what: &str) -> Result<()> {
        let limit = self.list_length_max();
        if count > limit {
            return Err(Error::Invalid(format!(
                "{count} {what} are more than the {limit} that one deletion takes: cancel the selection \
                 first, or delete the tenant"
            )));
        }
        Ok(())
    }

    /// An erasure is slow, and covers all earlier deletions. So only the last list asks for one.
    async fn delete_lists(
        &self,
        tasks: &[Listed<'_>],
        capability: Option<&str>,
        options: &Deletion,
    ) -> Changes {
        let count = self.list_length_max();
        let mut changes = Changes::default();
        let mut rest = tasks;
        // An empty list still erases, and tells whether the capability exists.
        while !rest.is_empty() || options.erase || capability.is_some() {
            let (list, later) = rest.split_at(count.min(rest.len()));
            let payload = serde_json::to_vec(list).expect("a list is plain data");
            let request = Request::write(Verb::Delete, capability.unwrap_or_default()).payload(&payload);
            match self.delete(request, &options.clone().erase(options.erase && later.is_empty())).await {
                Ok(slice) => slice.add_to(list, &mut changes),
                Err(error) => {
                    changes.refused.extend(rest.iter().map(|task| (task.id.to_owned(), error.clone())));
                    changes.erasure_error = options.erase.then_some(error);
                    break;
                }
            }
            if later.is_empty() {
                break;
            }
            rest = later;
        }
        changes
    }

    async fn delete(&self, request: Request<'_>, options: &Deletion) -> Result<Slice> {
        let request = request
            .slow(SLICE_TIME)
            .with(names::DELETION, &self.client.session(Session::unique_name))?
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
                return Ok(total);
            } else if !has_progressed {
                self.client.sleep(RETRY_DELAY).await;
            } else if options.timeout.is_none() {
                deadline = after(Instant::now(), STALL_TIME_MAX);
            }
        }
    }
}

impl Slice {
    fn into_report(self) -> Deleted {
        let Slice { deleted: count, unreachable, other_regions, unknown_capability, .. } = self;
        Deleted { count, unreachable, other_regions, unknown_capability: unknown_capability && count == 0 }
    }

    fn add_to(self, list: &[Listed<'_>], changes: &mut Changes) {
        let mut refused =
            BTreeMap::from_iter(self.refused.into_iter().map(|Refused { id, code, description }| {
                (id, Error::Api { code, error_code: 0, description })
            }));
        for task in list {
            match refused.remove_entry(task.id) {
                Some(refusal) => changes.refused.push(refusal),
                None => changes.changed.push(task.id.to_owned()),
            }
        }
        changes.deleted += self.deleted;
        changes.unreachable = self.unreachable;
        changes.unknown_capability = self.unknown_capability && changes.deleted == 0;
    }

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
