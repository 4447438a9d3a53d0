//! Plays the runs of a scenario's handler. An unmet expectation panics, which no worker takes for a failure.

use super::format::{End, HandlerOperation, Run};
use super::{CAPABILITY, millis};
use ringbolt_client::tasks::{Failure, Job, RateLimited, Status, TaskOptions, Wake};
use ringbolt_client::{Bytes, Client};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;

pub struct Handler {
    /// The runs that have not been played, by input.
    pub runs: Mutex<BTreeMap<String, VecDeque<Run>>>,
    marks: Mutex<BTreeSet<String>>,
}

/// A worker interrupts a handler by dropping it.
struct MarkOnDrop<'a>(&'a Handler, &'static str);

impl Drop for MarkOnDrop<'_> {
    fn drop(&mut self) {
        self.0.mark(self.1);
    }
}

impl Handler {
    pub fn new(runs: BTreeMap<String, Vec<Run>>) -> Handler {
        let runs = runs.into_iter().map(|(input, runs)| (input, runs.into())).collect();
        Handler { runs: Mutex::new(runs), marks: Mutex::default() }
    }

    pub fn mark(&self, name: &str) {
        self.marks.lock().unwrap().insert(name.to_owned());
    }

    pub fn has_mark(&self, name: &str) -> bool {
        self.marks.lock().unwrap().contains(name)
    }

    pub async fn handle(&self, job: Job, client: &Client) -> Result<Bytes, Failure> {
        let input = text_of(job.data());
        let run = self.runs.lock().unwrap().get_mut(&input).and_then(VecDeque::pop_front);
        let run = run.unwrap_or_else(|| panic!("no run is left for {job:?}"));
        assert_eq!((job.step(), job.attempt()), (run.step, run.attempt), "{job:?}");
        assert_eq!(job.state().map(text_of), run.state, "{job:?}");
        assert_eq!(job.woken().map(|woken| woken.to_string()), run.woken, "{job:?}");
        let signal = job.received().map(|signal| (signal.name.clone(), text_of(&signal.data)));
        assert_eq!(signal.unzip(), (run.signal, run.data), "{job:?}");
        for operation in run.operations {
            if let Some(result) = self.perform(operation, &job, client).await? {
                return Ok(result);
            }
        }
        panic!("the run of {job:?} has no outcome");
    }

    async fn perform(
        &self,
        operation: HandlerOperation,
        job: &Job,
        client: &Client,
    ) -> Result<Option<Bytes>, Failure> {
        match operation {
            HandlerOperation::Write { text } => job.write(text).await?,
            HandlerOperation::Checkpoint { text, bytes } => job.checkpoint(content(text, bytes)).await?,
            HandlerOperation::Spawn { input, name, id } => {
                let child = match name {
                    Some(name) => job.spawn_named(&name, CAPABILITY, input, &TaskOptions::new()).await?,
                    None => job.spawn(CAPABILITY, input, &TaskOptions::new()).await?,
                };
                assert!(id.is_none_or(|id| id == child.id()), "{}", child.id());
            }
            HandlerOperation::Children { ends } => {
                let children = job.children().await?;
                assert_eq!(children.len(), ends.len(), "{children:?}");
                children.iter().zip(&ends).for_each(|(child, end)| check_end(child, end));
            }
            HandlerOperation::Sleep { time } => client.sleep(millis(time)).await,
            HandlerOperation::Mark { name } => self.mark(&name),
            HandlerOperation::Await { name } => {
                while !self.has_mark(&name) {
                    client.sleep(millis(5)).await;
                }
            }
            HandlerOperation::Return { text, bytes } => return Ok(Some(content(text, bytes))),
            HandlerOperation::Fail { error, delay: None } => return Err(std::io::Error::other(error).into()),
            HandlerOperation::Fail { error, delay: Some(delay) } => {
                return Err(Failure::retry(error).after(millis(delay)));
            }
            HandlerOperation::Reject { error } => return Err(Failure::reject(error)),
            HandlerOperation::Decline {} => return Err(Failure::decline()),
            HandlerOperation::Pause { time, tenant_only } => {
                let limited = RateLimited(millis(time));
                return Err(if tenant_only { limited.tenant_only() } else { limited.into() });
            }
            HandlerOperation::Suspend { text, bytes, signal, children, timeout, note } => {
                let mut wake = Wake::new();
                wake.signal = signal;
                wake.children = children;
                wake.timeout = timeout.map(millis);
                wake.note = note;
                return job.suspend(content(text, bytes), &wake);
            }
            HandlerOperation::Hang {} => {
                let _stopped = MarkOnDrop(self, "stopped");
                self.mark("hanging");
                std::future::pending::<()>().await;
            }
        }
        Ok(None)
    }
}

pub fn check_end(status: &Status, end: &End) {
    let causes = Vec::from_iter(status.errors.iter().map(|error| error.cause.clone()));
    let is_met = status.state.to_string() == end.state
        && (end.result.is_none()
            || status.result.as_ref().map(text_of).or(Some(String::new())) == end.result)
        && (end.reason.is_none() || status.reason == end.reason)
        && end.error.as_ref().is_none_or(|part| status.error.as_ref().is_some_and(|all| all.contains(part)))
        && end.causes.as_ref().is_none_or(|expected| *expected == causes);
    assert!(is_met, "expected {end:?}, found {status:?}");
}

fn content(text: Option<String>, bytes: Option<usize>) -> Bytes {
    text.xor(bytes.map(|count| "x".repeat(count))).expect("either text or bytes").into()
}

fn text_of(bytes: &Bytes) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}
