//! Tasks and the results of jobs, against a server with two shards.

use crate::support::*;
use ringbolt_client::streams::StreamConfig;
use ringbolt_client::tasks::{
    Config, Failure, Job, QueueOptions, State, Submission, Task, Tasks, Worker, WorkerOptions,
};
use ringbolt_client::*;
use std::time::Duration;

pub const SECOND: Duration = Duration::from_secs(1);

pub fn bus() -> (Server, Client, Tasks) {
    let server = start(&["--shards", "2"]);
    let client = client_of(&server.native);
    let tasks = client.tasks();
    (server, client, tasks)
}

pub fn with_id(id: &str) -> Submission {
    Submission { id: Some(id.into()), ..Submission::default() }
}

pub fn submit(tasks: &Tasks, id: &str) -> Task {
    tasks.submit("work", id, &with_id(id)).done()
}

pub fn submit_keyed(tasks: &Tasks, id: &str, key: &str) -> Task {
    tasks.submit("work", id, &Submission { key: Some(key.into()), ..with_id(id) }).done()
}

pub fn quick_retries() -> QueueOptions {
    QueueOptions::new().backoff(SECOND / 100, SECOND / 100)
}

/// A worker with a connection of its own.
pub fn worker(server: &Server, options: WorkerOptions) -> (Client, Worker) {
    let client = client_of(&server.native);
    let worker = client.tasks().worker_with("work", &options, &quick_retries()).done();
    (client, worker)
}

pub fn slots(concurrency: usize) -> WorkerOptions {
    WorkerOptions { concurrency, ..WorkerOptions::default() }
}

#[track_caller]
pub fn take(worker: &Worker) -> Job {
    worker.next().done().expect("the worker has stopped")
}

fn queued(client: &Client) -> u64 {
    client.streams().stream_info("GROUP_task-work").done().state.messages
}

pub fn failed(reason: &str, error: &str) -> Error {
    Error::TaskFailed { reason: reason.into(), error: error.into() }
}

#[test]
fn task_waits_for_a_worker_reports_progress_and_keeps_its_result() {
    let (mut server, _client, tasks) = bus();
    let task = submit(&tasks, "a");
    let watch = task.watch().done();
    let next = || watch.next().done().map(|update| (update.state, update.attempt, update.progress));
    assert_eq!(next(), Some((State::Submitted, 0, None)));
    let (_, worker) = worker(&server, WorkerOptions { name: Some("w1".into()), ..slots(1) });
    let job = take(&worker);
    assert_eq!((job.id(), &job.data()[..], job.attempt(), job.key()), ("a", &b"a"[..], 1, None));
    assert_eq!(next(), Some((State::Working, 1, None)));
    job.progress("half").unwrap();
    assert_eq!(next(), Some((State::Working, 1, Some("half".into()))));
    // This result looks like a verb.
    job.complete("-NAK").done();
    assert_eq!([next(), next()], [Some((State::Completed, 1, None)), None]);

    server.restart();
    let later = client_of(&server.native).tasks();
    assert_eq!(later.get("a").done().result().done(), "-NAK");
    let status = later.get("a").done().status().done();
    assert_eq!((status.capability.as_deref(), status.worker.as_deref()), (Some("work"), Some("w1")));
    assert!(status.submitted < status.finished && status.finished < status.deadline, "{status:?}");
    assert!(matches!(later.get("b").error(), Error::Api { code: 404, .. }));
}

#[test]
fn same_id_is_the_same_task() {
    let (server, client, tasks) = bus();
    std::thread::scope(|scope| (0..4).for_each(|_| drop(scope.spawn(|| submit(&client.tasks(), "a")))));
    eventually(|| queued(&client) == 1);
    let (_, worker) = worker(&server, slots(1));
    take(&worker).complete("").done();
    assert!(submit(&tasks, "a").existed());
    eventually(|| queued(&client) == 0);

    // The queue still remembers the id when the records are gone.
    client.streams().purge_stream("TASKS", None).done();
    let again = submit(&tasks, "a");
    assert!(!again.existed());
    take(&worker).complete("again").done();
    assert_eq!(again.result().done(), "again");
}

#[test]
fn task_that_is_submitted_again_after_a_purge_has_one_job() {
    let (_server, client, tasks) = bus();
    submit(&tasks, "a");
    client.streams().purge_stream("TASKS", None).done();
    assert_eq!(submit(&tasks, "a").status().done().state, State::Submitted);
    eventually(|| queued(&client) == 1);
}

#[test]
fn urgent_tasks_start_first_and_a_busy_worker_takes_no_more() {
    let (server, _client, tasks) = bus();
    submit(&tasks, "normal");
    tasks.submit("work", "", &Submission { priority: Priority::Critical, ..with_id("urgent") }).done();
    let (_, busy) = worker(&server, slots(1));
    let held = take(&busy);
    assert_eq!(held.id(), "urgent");
    let (_, free) = worker(&server, slots(1));
    take(&free).complete("").done();
    for id in ["a", "b", "c"] {
        submit(&tasks, id);
        take(&free).complete("").done();
    }
    let listed = tasks.list(2).done();
    assert_eq!(Vec::from_iter(listed.iter().map(|status| &*status.id)), ["b", "c"]);
    eventually(|| tasks.list(100).done()[1].state == State::Working);
}

#[test]
fn oversized_result_fails_the_task_after_one_run() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    assert!(matches!(take(&worker).complete(vec![0; 2 << 20]).error(), Error::Invalid(_)));
    assert!(task.result().error().to_string().contains("exceeds the server's limit"));
    let task = submit(&tasks, "b");
    take(&worker).complete(vec![7; 1_000_000]).done();
    assert_eq!(task.result().done().len(), 1_000_000);
    assert_eq!(task.status().done().result.unwrap().len(), 1_000_000);
}

#[test]
fn task_expires_without_any_worker() {
    let (_server, _client, tasks) = bus();
    let task = tasks.submit("work", "", &Submission { deadline: Some(SECOND / 10), ..with_id("a") }).done();
    assert_eq!(task.result().error(), failed("expired", ""));
}

#[test]
fn tasks_of_a_key_run_one_at_a_time_in_order() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(8));
    submit_keyed(&tasks, "a1", "key a");
    submit_keyed(&tasks, "a2", "key a");
    let first = take(&worker);
    assert_eq!((first.id(), first.key()), ("a1", Some("key a")));
    let _others = [submit_keyed(&tasks, "b1", "b"), submit(&tasks, "x"), submit(&tasks, "y")];
    let others = [take(&worker), take(&worker), take(&worker)];
    assert!(others.iter().all(|job| job.id() != "a2"), "{others:?}");
    first.fail(Failure::retry("again")).done();
    let retry = take(&worker);
    assert_eq!(retry.id(), "a1");
    retry.complete("").done();
    assert_eq!(take(&worker).id(), "a2");
}

#[test]
fn running_job_outlasts_the_wait_and_a_lost_workers_job_returns() {
    let (server, _client, tasks) = bus();
    let options = WorkerOptions { wait: Some(2 * SECOND), ..slots(1) };
    let (client, first) = worker(&server, options.clone());
    let task = submit(&tasks, "a");
    let job = take(&first);
    let (_, second) = worker(&server, options);
    assert!(second.next().wait_timeout(5 * SECOND).is_none(), "the job was delivered again");
    client.close().wait().ok();
    assert!(job.is_canceled() && first.next().error() == Error::Closed);
    let again = take(&second);
    assert_eq!(again.attempt(), 2);
    again.complete("done").done();
    assert_eq!(task.result().done(), "done");
}

#[test]
fn worker_is_an_agent_with_a_load_and_finishes_its_jobs_when_it_stops() {
    let (server, client, tasks) = bus();
    let (_, worker) = worker(&server, slots(2));
    let task = submit(&tasks, "a");
    let job = take(&worker);
    eventually(|| client.registry().list().done().first().is_some_and(|agent| agent.load == 0.5));
    assert_eq!(client.registry().list().done()[0].caps, ["work"]);
    assert_eq!(client.registry().list().done()[0].meta["task_worker"], true);
    let error = client.registry().call("work", "").error();
    assert!(matches!(error, Error::Api { code: 501, .. }) && error.to_string().contains("submit a task"));
    worker.stop();
    eventually(|| client.registry().list().done().is_empty());
    let later = submit(&tasks, "b");
    assert!(!job.is_canceled());
    job.complete("done").done();
    assert!(worker.next().done().is_none());
    assert_eq!((task.result().done(), later.status().done().state), ("done".into(), State::Submitted));
    assert_eq!(task.status().done().attempt, 1);
}

#[test]
fn full_queue_refuses_a_task_and_leaves_no_record() {
    let (_server, client, tasks) = bus();
    submit(&tasks, "a");
    let config = client.streams().stream_info("GROUP_task-work").done().config;
    client.streams().update_stream(&StreamConfig { max_msgs: 1, ..config }).done();
    assert!(tasks.submit("work", "", &with_id("b")).error().to_string().contains("queue of work refused"));
    assert!(matches!(tasks.get("b").error(), Error::Api { code: 404, .. }));
    assert_eq!(submit(&tasks, "a").id(), "a");

    client.streams().delete_stream("GROUP_task-work").done();
    // The queue is created again with its task and the default limit.
    eventually(|| {
        client.streams().stream_info("GROUP_task-work").wait().is_ok_and(|own| own.state.messages == 1)
    });
    submit(&tasks, "b");
    eventually(|| queued(&client) == 2);
}

#[test]
fn odd_names_work_or_are_refused() {
    let (_server, _client, tasks) = bus();
    let capability = format!("lang.fr.{}", "x".repeat(39));
    let worker = tasks.worker(&capability, &slots(1)).done();
    for id in ["a.b", "a%2Eb", "*", ">", " é;$ ", &"/".repeat(66)] {
        let task = tasks.submit(&capability, "", &Submission { key: Some(id.into()), ..with_id(id) }).done();
        let job = take(&worker);
        assert_eq!((job.id(), job.key()), (id, Some(id)));
        job.complete(id.to_owned()).done();
        assert_eq!((task.result().done(), &*tasks.list(1).done()[0].id), (id.to_owned().into(), id));
    }
    for id in ["", "a\r\nb", &"/".repeat(67)] {
        assert!(matches!(tasks.submit("work", "", &with_id(id)).error(), Error::Invalid(_)), "{id}");
    }
    for bad in ["", "a b", "a;ack", "a~b", "a..b", "*", "a/b", &format!("{capability}x")] {
        assert!(matches!(tasks.submit(bad, "", &with_id("z")).error(), Error::Invalid(_)), "{bad}");
    }
    assert!(matches!(tasks.worker("work", &slots(0)).error(), Error::Invalid(_)));
}

#[test]
fn max_age_limits_only_the_default_deadline() {
    let (_server, _client, tasks) = bus();
    let config = Config { replicas: None, max_age: Some(100 * SECOND) };
    assert_eq!(tasks.setup(&Config::default()).done().max_age, Some(14 * 86_400 * SECOND));
    assert_eq!(tasks.setup(&config).done(), Config { replicas: Some(1), ..config });
    let status = submit(&tasks, "a").status().done();
    assert!(status.deadline.unwrap() <= status.submitted.unwrap() + 50 * SECOND, "{status:?}");
    let late = Submission { deadline: Some(500 * SECOND), ..with_id("b") };
    let status = tasks.submit("work", "", &late).done().status().done();
    assert!(status.deadline.unwrap() > status.submitted.unwrap() + 499 * SECOND, "{status:?}");
    assert!(matches!(tasks.setup(&Config { replicas: Some(3), max_age: None }).error(), Error::Api { .. }));
}

#[test]
fn missing_streams_and_a_foreign_stream_are_explained() {
    let server = start(&["--streams-directory", ""]);
    let tasks = client_of(&server.native).tasks();
    let errors = [
        tasks.submit("a", "", &with_id("a")).error(),
        tasks.get("a").error(),
        tasks.worker("a", &slots(1)).error(),
    ];
    assert!(errors.iter().all(|error| error.to_string().contains("--streams-directory")), "{errors:?}");

    let (_server, client, tasks) = bus();
    client.streams().create_stream(&StreamConfig { name: "TASKS".into(), ..Default::default() }).done();
    assert!(tasks.submit("a", "", &with_id("a")).error().to_string().contains("stream TASKS exists"));
}

#[test]
fn jobs_in_memory_have_counts_results_and_reasons() {
    check_jobs("w;ack;max=2;prefetch=1");
}

#[test]
fn durable_jobs_have_counts_results_and_reasons() {
    check_jobs("w;ack;durable;max=2;prefetch=1");
}

fn check_jobs(group: &str) {
    let (_server, client, _) = bus();
    let (results, letters) = (client.subscribe("results").done(), client.subscribe("$DLQ.>").done());
    let mut headers = Headers::new();
    headers.insert("Ringbolt-Result", "results").unwrap();
    let jobs = client.queue_subscribe("jobs", group).done();
    client.publish_with_headers("jobs", &headers, "").done();
    let job = next(&jobs);
    client.nak(&job, None, "1h").done();
    let again = next(&jobs);
    assert_eq!((job.deliveries(), again.deliveries()), (1, 2));
    client.respond(&again, "+TERM").done();
    assert_eq!(next(&results).payload, "+TERM");

    client.publish("jobs", "").done();
    client.term(&next(&jobs), "bad\r\ninput").done();
    assert_eq!(next(&letters).headers.get("Ringbolt-Error"), Some("bad  input"));
    client.publish("jobs", "").done();
    for _ in 0..2 {
        client.nak(&next(&jobs), Some(Duration::from_millis(1)), "\"busy\"").done();
    }
    assert_eq!(next(&letters).headers.get("Ringbolt-Error"), Some("\"busy\""));
}

#[test]
fn lost_progress_reports_do_not_fail_the_closing_of_the_client() {
    let (mut server, _client, tasks) = bus();
    let (client, worker) = worker(&server, slots(1));
    submit(&tasks, "a");
    let job = take(&worker);
    job.progress("unconfirmed").unwrap();
    server.kill();
    eventually(|| !client.is_connected());
    job.progress("unsent").unwrap();
    client.close().done();
}

#[test]
fn dropped_job_fails_its_attempt_and_a_late_outcome_does_not_count() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let task = submit(&tasks, "a");
    drop(take(&worker));
    let job = take(&worker);
    assert_eq!(job.attempt(), 2);
    task.cancel().done();
    assert_eq!(job.checkpoint("late").error(), Error::TaskCanceled);
    job.complete("too late").done();
    assert_eq!(task.result().error(), Error::TaskCanceled);
}

#[test]
fn closing_worker_hands_back_an_unstarted_job_at_once_and_a_running_one_when_it_has_stopped() {
    let (server, _client, tasks) = bus();
    let (_, closing) = worker(&server, slots(2));
    let (running, job) = (submit(&tasks, "running"), take(&closing));
    let unstarted = submit(&tasks, "unstarted");
    eventually(|| unstarted.status().done().attempt == 1);
    closing.stop_within(Duration::MAX);
    let (_, other) = worker(&server, slots(2));
    let again = take(&other);
    assert_eq!((again.id(), again.attempt(), job.is_canceled()), ("unstarted", 1, false));
    closing.stop_within(Duration::ZERO);
    job.canceled().wait_timeout(PATIENCE).unwrap();
    assert!(other.next().wait_timeout(SECOND / 4).is_none(), "the task runs twice at once");
    job.complete("cut short").done();
    assert!(closing.next().done().is_none());
    take(&other).hand_back().done();
    take(&other).complete("done").done();
    assert_eq!((running.result().done(), running.status().done().errors), ("done".into(), Vec::new()));
}

#[test]
fn late_result_of_a_job_with_a_key_counts_if_no_other_run_has_started() {
    let (mut server, _client, tasks) = bus();
    let (client, worker) = worker(&server, slots(1));
    let task = submit_keyed(&tasks, "a", "k");
    let job = take(&worker);
    server.kill();
    eventually(|| !client.is_connected());
    let mut completion = std::pin::pin!(job.complete("paid once"));
    assert!(completion.as_mut().wait_timeout(SECOND / 10).is_none(), "the result was discarded");
    server.restart();
    completion.done();
    assert_eq!(task.result().done(), "paid once");
}
