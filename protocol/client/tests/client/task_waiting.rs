//! Declining a job, and asking why a task does not run.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::Error;
use ringbolt_client::tasks::{Failure, WorkerOptions};
use std::thread::scope;

#[test]
fn declined_job_goes_to_another_worker_without_an_attempt_or_an_error() {
    let (server, _client, tasks) = bus();
    let (_, old) = worker(&server, WorkerOptions { attempts: Some(1), ..slots(1) });
    let task = submit(&tasks, "a");
    take(&old).fail(Failure::decline()).done();
    // The job returns to the only worker after each backoff.
    scope(|scope| {
        scope.spawn(|| old.run(|_| async { Err(Failure::decline()) }).done());
        eventually(|| task.status().done().waits_for.is_some_and(|own| own.cause == "declined"));
        let (_, new) = worker(&server, slots(1));
        let job = take(&new);
        assert_eq!((job.attempt(), job.headers().iter().count()), (1, 0));
        job.complete("done").done();
        old.stop();
    });
    assert_eq!(task.result().done(), "done");
    assert_eq!(task.status().done().errors, []);
}

#[test]
fn timeout_keeps_its_error_and_is_explained_with_the_nearest_name() {
    let (server, _client, tasks) = bus();
    let (_, _worker) = worker(&server, slots(1));
    let task = tasks.submit("wrok", "", &with_id("a")).done();
    let error = task.result_within(SECOND / 100).error();
    assert_eq!(error, Error::TimedOut);
    let explain = |error: &Error| async { Ok(task.explain(error).await) }.done();
    let expected = "timed out: task a is not running: no worker serves its capability, but one serves work";
    eventually(|| explain(&error) == expected);
    assert_eq!(task.waits_for().done().unwrap().similar.as_deref(), Some("work"));
    assert_eq!(explain(&Error::Closed), Error::Closed.to_string());
    task.cancel().done();
    assert_eq!(explain(&error), "timed out");
}
