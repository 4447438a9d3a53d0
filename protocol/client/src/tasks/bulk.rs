//! Changes many tasks. A retry or a cancellation is one request for each listed task, several at a time.

use super::changes::Changes;
use super::deletion::Deletion;
use super::list::Filter;
use super::names;
use super::request::PRECONDITION_FAILED;
use super::setup::Tasks;
use super::status::{State, Status};
use crate::client::{FutureSet, lock};
use crate::error::{Error, Result};
use ringbolt_protocol::tasks::Verb;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Mutex;
use std::task::Poll;
use std::time::Duration;

const REQUESTS_IN_FLIGHT: usize = 64;
/// An id that is used again can make a task its own ancestor.
const ANCESTORS_MAX: usize = 256;

#[derive(Clone)]
enum Change {
    Made,
    Overtaken,
    Skipped(String),
}

impl Change {
    fn made_if(is_made: bool) -> Change {
        if is_made { Change::Made } else { Change::Overtaken }
    }
}

impl Tasks {
    /// Retries the tasks that [`retryable`](Self::retryable) finds.
    pub async fn retry_all(&self, filter: &Filter) -> Result<Changes> {
        Ok(self.retry_each(&self.retryable(filter).await?, None).await)
    }

    /// Cancels the tasks that [`cancelable`](Self::cancelable) finds.
    pub async fn cancel_all(&self, filter: &Filter) -> Result<Changes> {
        Ok(self.cancel_each(&self.cancelable(filter).await?).await)
    }

    /// Deletes the tasks that [`deletable`](Self::deletable) finds. Unlike
    /// [`delete_tenant`](Self::delete_tenant), this leaves schedules and limits. If it should erase and
    /// cannot, it fails.
    pub async fn delete_all(&self, filter: &Filter, options: &Deletion) -> Result<Changes> {
        let tasks = self.deletable(filter).await?;
        let changes = self.delete_listed(&tasks, filter.capability.as_deref(), options).await?;
        changes.erasure_error.clone().map_or(Ok(changes), Err)
    }

    /// All tasks that match, in any state. An empty filter is refused.
    pub async fn deletable(&self, filter: &Filter) -> Result<Vec<Status>> {
        check_selects(filter)?;
        self.list_with(usize::MAX, filter).await
    }

    /// All failed tasks that match, or the canceled ones if the filter says so. An empty filter is refused.
    pub async fn retryable(&self, filter: &Filter) -> Result<Vec<Status>> {
        check_selects(filter)?;
        let state = filter.state.unwrap_or(State::Failed);
        if !matches!(state, State::Failed | State::Canceled) {
            return Err(Error::Invalid("only failed and canceled tasks can be retried".into()));
        }
        self.list_with(usize::MAX, &filter.clone().state(state)).await
    }

    /// All unfinished tasks that match. An empty filter is refused.
    pub async fn cancelable(&self, filter: &Filter) -> Result<Vec<Status>> {
        check_selects(filter)?;
        if let Some(state) = filter.state {
            if state.is_final() {
                return Err(Error::Invalid(format!("{state} tasks have ended, and cannot be canceled")));
            }
            return self.list_with(usize::MAX, filter).await;
        }
        // In this order, a task that starts meanwhile is in at least one list.
        let submitted = self.list_with(usize::MAX, &filter.clone().state(State::Submitted)).await?;
        let mut found = self.list_with(usize::MAX, &filter.clone().state(State::Working)).await?;
        let started = BTreeSet::from_iter(found.iter().map(|task| task.id.clone()));
        found.extend(submitted.into_iter().filter(|task| !started.contains(&task.id)));
        Ok(found)
    }

    /// Retries listed tasks in their order and parents first, unless they have been retried since. It skips
    /// a child for which its parent does not wait, because the parent may have had the work done otherwise.
    pub async fn retry_each(&self, tasks: &[Status], deadline: Option<Duration>) -> Changes {
        change_each(&rounds(tasks, tasks.iter()), |listed| self.retry_listed(listed, deadline)).await
    }

    /// Cancels listed tasks: parents before their children, whose end would wake them. Otherwise the last
    /// goes first, so that no freed slot starts another of them.
    pub async fn cancel_each(&self, tasks: &[Status]) -> Changes {
        change_each(&rounds(tasks, tasks.iter().rev()), |listed| self.cancel_listed(listed)).await
    }

    async fn retry_listed(&self, listed: &Status, deadline: Option<Duration>) -> Result<Change> {
        let task = self.task(&listed.id, listed.capability.as_deref())?;
        let is_child = listed.parent.is_some();
        let request = task
            .retry_request(listed.generation, deadline)?
            .with_optional(names::ONLY_AWAITED, is_child.then_some(true))?;
        let answer = match self.ask(&request).await {
            Err(Error::Api { code: PRECONDITION_FAILED, description, .. }) if is_child => {
                return Ok(Change::Skipped(description));
            }
            answer => answer?,
        };
        let is_next = Status::from_answer(&answer)?.generation == listed.generation + 1;
        Ok(Change::made_if(is_next || answer.headers.get(names::EXISTED).is_none()))
    }

    async fn cancel_listed(&self, listed: &Status) -> Result<Change> {
        let task = self.task(&listed.id, listed.capability.as_deref())?;
        let request = task.write(Verb::Cancel)?.with(names::GENERATION, &listed.generation.to_string())?;
        let answer = self.ask(&request).await?;
        Ok(Change::made_if(Status::from_answer(&answer)?.state == State::Canceled))
    }
}

fn check_selects(filter: &Filter) -> Result<()> {
    if *filter == Filter::new() {
        return Err(Error::Invalid(
            "select the tasks by state, capability, tenant, parent, id prefix, error or time".into(),
        ));
    }
    Ok(())
}

/// Groups tasks by the number of their known ancestors, each group in the given order. A first group has the
/// blocked tasks without a parent, which the end of their key's holder would start.
fn rounds<'a>(tasks: &[Status], order: impl Iterator<Item = &'a Status>) -> Vec<Vec<&'a Status>> {
    let parents =
        BTreeMap::from_iter(tasks.iter().filter_map(|task| Some((&task.id, task.parent.as_ref()?))));
    let mut rounds: BTreeMap<usize, Vec<&Status>> = BTreeMap::new();
    for task in order {
        let ancestors = std::iter::successors(task.parent.as_ref(), |id| parents.get(id).copied());
        let depth = ancestors.take(ANCESTORS_MAX).count();
        let round = if depth == 0 && task.blocked.is_some() { 0 } else { depth + 1 };
        rounds.entry(round).or_default().push(task);
    }
    rounds.into_values().collect()
}

/// A round starts when the one before it has all its answers, because requests can overtake each other.
async fn change_each<'a, F>(rounds: &[Vec<&'a Status>], change: impl Fn(&'a Status) -> F) -> Changes
where
    F: Future<Output = Result<Change>>,
{
    let mut changes = Changes::default();
    let mut outage: Option<Error> = None;
    for group in rounds.iter().flat_map(|round| round.chunks(REQUESTS_IN_FLIGHT)) {
        let answers = match &outage {
            // Each further group would wait for the same timeout.
            Some(error) => vec![Err(error.clone()); group.len()],
            None => join(group.iter().map(|task| change(task)).collect()).await,
        };
        if answers.iter().all(|answer| answer.as_ref().is_err_and(Error::is_transient)) {
            outage = answers[0].clone().err();
        }
        for (task, answer) in group.iter().zip(answers) {
            match answer {
                Ok(Change::Made) => changes.changed.push(task.id.clone()),
                Ok(Change::Overtaken) => changes.unchanged.push(task.id.clone()),
                Ok(Change::Skipped(reason)) => changes.skipped.push((task.id.clone(), reason)),
                Err(error) => changes.refused.push((task.id.clone(), error)),
            }
        }
    }
    changes
}

/// Starts the futures in order, and returns their outputs in that order.
async fn join<F: Future>(futures: Vec<F>) -> Vec<F::Output> {
    let count = futures.len();
    let outputs = &Mutex::new(Vec::new());
    let mut running = FutureSet::default();
    for (index, future) in futures.into_iter().enumerate() {
        running.push(Box::pin(async move {
            let output = future.await;
            lock(outputs).push((index, output));
        }));
    }
    let finished = poll_fn(|context| {
        running.poll(context.waker());
        if lock(outputs).len() == count { Poll::Ready(()) } else { Poll::Pending }
    });
    finished.await;
    let mut outputs = std::mem::take(&mut *lock(outputs));
    outputs.sort_by_key(|(index, _)| *index);
    outputs.into_iter().map(|(_, output)| output).collect()
}
