//! What an outcome says beside its payload: its run, and the children that have caused a failure.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{Failure, Job, OutputEvent, State, Status, Task, TaskOptions, Wake, Worker};
use ringbolt_client::*;

#[derive(Debug)]
struct Unpaid(Error);

impl std::fmt::Display for Unpaid {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("the order is not paid")
    }
}

impl std::error::Error for Unpaid {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

/// Returns the next step of a parent whose two children have failed with the same words.
fn after_failed_children(worker: &Worker, job: Job) -> (Job, [Task; 2]) {
    let children =
        ["card", "stock"].map(|name| job.spawn_named(name, "work", "", &TaskOptions::new()).done());
    job.end_step("", &Wake::new().children()).done();
    for _ in &children {
        take(worker).fail(Failure::reject("HTTP 502")).done();
    }
    (take(worker), children)
}

#[test]
fn retry_repeats_only_the_children_that_have_ended_their_parent() {
    type Handler = fn(&[Status]) -> Failure;
    fn error(child: &Status) -> Error {
        child.result_json::<u8>().unwrap_err()
    }
    let cases: [(Handler, [bool; 2]); 5] = [
        (|own| Failure::reject(format!("the bank is down too ({})", error(&own[0]))), [false; 2]),
        (|own| error(&own[0]).into(), [true, false]),
        (|own| Unpaid([error(&own[1]), error(&own[1])][0].clone()).into(), [false, true]),
        (|own| [error(&own[0]), error(&own[1])][0].clone().into(), [false; 2]),
        (|own| Failure::reject("all failed").caused_by(own.iter().map(|child| &child.id)), [true; 2]),
    ];
    for (number, (handler, is_repeated)) in cases.into_iter().enumerate() {
        let (server, _client, tasks) = bus();
        let (_, worker) = worker(&server, tasks::WorkerOptions { attempts: Some(1), ..slots(1) });
        let parent = submit(&tasks, "order é");
        let (job, children) = after_failed_children(&worker, take(&worker));
        job.fail(handler(&job.children().done())).done();
        eventually(|| parent.status().done().state == State::Failed);
        parent.retry().done();
        while let job = take(&worker)
            && job.parent().is_some()
        {
            job.complete("").done();
        }
        assert_eq!(children.map(|child| child.status().done().generation == 2), is_repeated, "{number}");
    }
}

/// Fails the attempt, and returns the children that the worker has named.
fn named(client: &Client, job: &Job, failure: Failure) -> Option<String> {
    let outcomes = client.subscribe("$JS.ACK.>").done();
    job.fail(failure.after(SECOND / 1000)).done();
    let outcome = std::iter::repeat_with(|| next(&outcomes)).find(|own| own.payload.starts_with(b"-NAK"));
    outcome.unwrap().headers.get("Nats-Task-Cause").map(str::to_owned)
}

#[test]
fn fallback_that_fails_in_the_same_words_does_not_name_the_child_that_it_has_replaced() {
    let (server, client, tasks) = bus();
    let (_, worker) = worker(&server, tasks::WorkerOptions { attempts: Some(4), ..slots(2) });
    let parent = submit(&tasks, "é");
    let fail = |task: Task| {
        if task.status().done().state != State::Failed {
            take(&worker).fail(Failure::reject("no funds")).done();
        }
        task.result().error()
    };
    let job = take(&worker);
    let child = |job: &Job, name| fail(job.spawn_named(name, "work", "", &TaskOptions::new()).done());
    child(&job, "card");
    assert_eq!(named(&client, &job, Unpaid(child(&job, "bank")).into()), None);
    let job = take(&worker);
    assert!(parent.status().done().errors[0].detail.as_ref().unwrap().contains("Retry the child by its id"));
    assert_eq!(named(&client, &job, Unpaid(child(&job, "bank")).into()).as_deref(), Some("%C3%A9-1-bank"));
    let job = take(&worker);
    child(&job, "card");
    assert_eq!(named(&client, &job, fail(submit(&tasks, "no child")).into()), None);
}

#[test]
fn long_list_of_causes_stands_for_the_last_wait_only_if_it_has_all_of_its_failures() {
    let (server, client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    submit(&tasks, "a");
    let job = take(&worker);
    for number in 0..30 {
        job.spawn_named(&format!("{number:0150}"), "work", "", &TaskOptions::new()).done();
    }
    job.end_step("", &Wake::new().children()).done();
    (0..30).for_each(|_| take(&worker).fail(Failure::reject("no")).done());
    let [all, most] = [0, 1].map(|skipped| {
        let job = take(&worker);
        let ids = job.children().done().into_iter().skip(skipped).map(|child| child.id);
        named(&client, &job, Failure::retry("failed").caused_by(ids)).unwrap()
    });
    assert_eq!((&*all, most.split(' ').count()), ("*", 26));
}

#[test]
fn every_outcome_names_its_run() {
    let (server, client, tasks) = bus();
    let outcomes = client.subscribe("$JS.ACK.>").done();
    let (_, worker) = worker(&server, slots(1));
    let ends: [fn(Job); 5] = [
        |job| job.complete("").done(),
        |job| job.fail(Failure::reject("no")).done(),
        |job| job.fail(Failure::retry("later").after(3600 * SECOND)).done(),
        |job| job.end_step("", &Wake::new().signal("go")).done(),
        |job| job.hand_back().done(),
    ];
    for (number, end) in ends.into_iter().enumerate() {
        submit(&tasks, &number.to_string());
        end(take(&worker));
        // The server confirms a dead letter on the same subject.
        let outcome = std::iter::repeat_with(|| next(&outcomes)).find(|own| own.reply.is_some()).unwrap();
        assert!(outcome.headers.get("Nats-Task-Run").is_some(), "{outcome:?}");
    }
}

#[test]
fn viewer_gets_an_empty_start_if_the_winner_has_written_nothing() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "refund");
    let job = take(&worker);
    job.write("Your refund is appro").done();
    job.fail(Failure::retry("lost").after(SECOND / 1000)).done();
    take(&worker).complete("declined").done();
    let output = task.output(None).unwrap();
    let last = std::iter::from_fn(|| output.next().done()).last();
    assert!(matches!(last, Some(OutputEvent::Start { attempt: 2, .. })), "{last:?}");
}
