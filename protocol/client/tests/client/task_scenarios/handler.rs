//! Plays the runs of a scenario's handler. An unmet expectation panics, which no worker takes for a failure.

use super::CAPABILITY;
use super::answers::{check_end, text};
use super::format::{Members, Object};
use ringbolt_client::tasks::{Failure, Job, RateLimited, TaskOptions, Wake};
use ringbolt_client::{Bytes, Client};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Mutex;
use std::time::Duration;

pub struct Handler {
    /// The runs that have not been played, by input.
    pub runs: Mutex<BTreeMap<String, VecDeque<Vec<Object>>>>,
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
    pub fn new(runs: BTreeMap<String, VecDeque<Vec<Object>>>) -> Handler {
        Handler { runs: Mutex::new(runs), marks: Mutex::default() }
    }

    pub fn mark(&self, name: &str) {
        self.marks.lock().unwrap().insert(name.to_owned());
    }

    pub fn has_mark(&self, name: &str) -> bool {
        self.marks.lock().unwrap().contains(name)
    }

    pub async fn handle(&self, job: Job, client: &Client) -> Result<Bytes, Failure> {
        let run = self.runs.lock().unwrap().get_mut(&text(job.data())).and_then(VecDeque::pop_front);
        let mut run = run.unwrap_or_else(|| panic!("no run is left for {job:?}")).into_iter().peekable();
        check_job(&job, &mut Members::new(run.next_if(|first| first["op"] == "job").unwrap_or_default()));
        for operation in run {
            if let Some(result) = self.perform(&mut Members::new(operation), &job, client).await? {
                return Ok(result);
            }
        }
        panic!("the run of {job:?} has no outcome");
    }

    async fn perform(&self, op: &mut Members, job: &Job, client: &Client) -> Result<Option<Bytes>, Failure> {
        match &*op.text("op") {
            "write" => job.write(op.text("text")).await?,
            "checkpoint" => job.checkpoint(content(op)).await?,
            "spawn" => spawn(op, job).await?,
            "children" => {
                let ends: Vec<Object> = op.take("ends");
                let children = job.children().await?;
                assert_eq!(children.len(), ends.len(), "{children:?}");
                children.iter().zip(ends).for_each(|(child, end)| check_end(child, end));
            }
            "sleep" => client.sleep(op.time("time").unwrap()).await,
            "mark" => self.mark(&op.text("name")),
            "await" => {
                let name = op.text("name");
                while !self.has_mark(&name) {
                    client.sleep(Duration::from_millis(5)).await;
                }
            }
            "return" => return Ok(Some(content(op))),
            "fail" => match op.time("delay") {
                Some(delay) => return Err(Failure::retry(op.text("error")).after(delay)),
                None => return Err(std::io::Error::other(op.text("error")).into()),
            },
            "reject" => return Err(Failure::reject(op.text("error"))),
            "decline" => return Err(Failure::decline()),
            "pause" => {
                let limited = RateLimited(op.time("time").unwrap());
                return Err(if op.flag("tenant_only") { limited.tenant_only() } else { limited.into() });
            }
            "suspend" => {
                let mut wake = Wake::new();
                wake.signal = op.take("signal");
                wake.children = op.flag("children");
                wake.timeout = op.time("timeout");
                wake.note = op.take("note");
                return job.suspend(content(op), &wake);
            }
            "hang" => {
                let _stopped = MarkOnDrop(self, "stopped");
                self.mark("hanging");
                std::future::pending::<()>().await;
            }
            other => panic!("unknown operation {other}"),
        }
        Ok(None)
    }
}

fn check_job(job: &Job, expected: &mut Members) {
    expected.optional("op");
    let numbers = ["step", "attempt"].map(|name| expected.take::<Option<u64>>(name).unwrap_or(1));
    assert_eq!([job.step(), job.attempt()], numbers, "{job:?}");
    assert_eq!(job.state().map(text), expected.optional("state"), "{job:?}");
    assert_eq!(job.woken().map(|woken| woken.to_string()), expected.optional("woken"), "{job:?}");
    let signal = job.received().map(|signal| (signal.name.clone(), text(&signal.data)));
    assert_eq!(signal.unzip(), (expected.take("signal"), expected.take("data")), "{job:?}");
}

async fn spawn(op: &mut Members, job: &Job) -> Result<(), Failure> {
    let (input, name, id) = (op.text("input"), op.optional("name"), op.optional("id"));
    let capability = op.optional("capability").unwrap_or(CAPABILITY.into());
    let existed: Option<bool> = op.take("existed");
    for _ in 0..op.take::<Option<u32>>("count").unwrap_or(1) {
        let child = match &name {
            Some(name) => job.spawn_named(name, &capability, &input, &TaskOptions::new()).await?,
            None => job.spawn(&capability, &input, &TaskOptions::new()).await?,
        };
        assert!(id.as_ref().is_none_or(|id| id == child.id()), "{}", child.id());
        assert_ne!(existed, Some(!child.existed()), "{}", child.id());
    }
    Ok(())
}

fn content(op: &mut Members) -> Bytes {
    let filler = op.take::<Option<usize>>("bytes").map(|count| "x".repeat(count));
    op.optional("text").xor(filler).expect("either text or bytes").into()
}
