//! What tasks gain from being operations of the server.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{Failure, Filter, QueueOptions, State, TaskOptions, WorkerOptions};
use ringbolt_client::*;
use std::thread::scope;

fn traced() -> TaskOptions {
    let mut options = TaskOptions::new();
    options.headers.append("traceparent", "00-1-2-01").unwrap();
    options
}

#[test]
fn call_is_one_request_and_its_headers_reach_the_job() {
    let (server, client, tasks) = bus();
    let (_, worker) = worker(&server, WorkerOptions { name: Some("; é".repeat(32)), ..slots(1) });
    scope(|scope| {
        let call = scope.spawn(|| tasks.call("work", "in", &traced().id("a")).done());
        let job = take(&worker);
        assert_eq!((job.headers(), job.timeout()), (&traced().headers, None));
        job.complete("out").done();
        assert_eq!(call.join().unwrap(), "out");
    });
    assert_eq!(client.statistics().published, 1);
    assert_eq!(tasks.get("a").done().status().done().worker, Some("; é".repeat(32)));
    let mut forged = TaskOptions::new();
    forged.headers.append("Task-Key", "k").unwrap();
    assert!(matches!(tasks.call("work", "", &forged).error(), Error::Invalid(_)));
}

#[test]
fn waiting_and_watching_do_not_poll() {
    let (_server, client, tasks) = bus();
    let task = submit(&tasks, "a");
    let watch = task.watch().done();
    watch.next().done();
    let before = client.statistics().published;
    scope(|scope| {
        scope.spawn(|| assert!(task.result().wait_timeout(3 * SECOND).is_none()));
        (0..30).for_each(|_| assert!(watch.next().wait_timeout(SECOND / 10).is_none()));
    });
    // The watch reads the status again if it has seen the event of the submission.
    assert!(client.statistics().published <= before + 3);
    assert_eq!(task.result_within(SECOND / 100).error(), Error::TimedOut);
    task.cancel().done();
    assert_eq!(watch.next().done().unwrap().state, State::Canceled);
}

#[derive(Debug)]
struct Outage(std::io::Error);

impl std::fmt::Display for Outage {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("the provider is down")
    }
}

impl std::error::Error for Outage {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&self.0)
    }
}

#[test]
fn failed_task_keeps_each_error_and_is_retried_under_its_id() {
    let (_server, _client, tasks) = bus();
    let hourly = QueueOptions::new().backoff(3600 * SECOND, 3600 * SECOND);
    let worker = tasks.worker_with("work", &slots(1), &hourly).done();
    let task = tasks.submit_with("work", "in", &traced().id("a")).done();
    let outage = Outage(std::io::Error::other("100%25 busy"));
    take(&worker).fail(Failure::from(outage).after(std::time::Duration::ZERO)).done();
    take(&worker).fail(Failure::reject("no").with_detail(format!("top{}end", "é\n".repeat(9000)))).done();
    assert_eq!(task.result().error(), failed("rejected", "no"));
    let errors = task.status().done().errors;
    let causes = Vec::from_iter(errors.iter().map(|own| (own.attempt, &*own.cause, &*own.error)));
    assert_eq!(causes, [(1, "failed", "the provider is down"), (2, "rejected", "no")]);
    let details = Vec::from_iter(errors.iter().flat_map(|own| &own.detail));
    assert!(details[0].contains("\nCaused by: 100%25 busy"), "{details:?}");
    assert!(details[1].starts_with("top") && details[1].ends_with("end"));

    tasks.submit("other", "", &with_id("b")).done();
    let ids = |filter| Vec::from_iter(tasks.list_with(9, &filter).done().into_iter().map(|own| own.id));
    assert_eq!(ids(Filter::new().state(State::Failed)), ["a"]);
    assert_eq!(ids(Filter::new().capability("other")), ["b"]);

    assert_eq!([task.retry().done().generation, task.retry().done().generation], [2, 2]);
    let job = take(&worker);
    assert_eq!((&job.data()[..], job.attempt(), job.headers()), (&b"in"[..], 1, &traced().headers));
    job.complete("out").done();
    assert_eq!(task.result().done(), "out");
    assert!(matches!(task.retry().error(), Error::Api { code: 412, .. }));
}

#[test]
fn attempt_after_a_timeout_runs_beside_the_hung_handler() {
    let (_server, _client, tasks) = bus();
    let options = WorkerOptions { attempts: Some(2), ..slots(2) };
    let worker = tasks.worker_with("work", &options, &quick_retries().timeout(SECOND)).done();
    let task = submit_keyed(&tasks, "a", "k");
    let (hung, next) = (take(&worker), take(&worker));
    assert_eq!((hung.is_canceled(), next.attempt(), next.timeout()), (true, 2, Some(SECOND)));
    assert!(matches!(task.result().error(), Error::TaskFailed { .. }));
    assert_eq!(Vec::from_iter(task.status().done().errors.iter().map(|own| &*own.cause)), ["timeout"; 2]);
    drop(hung);
    tasks.submit_with("work", "", &TaskOptions::new().timeout(99 * SECOND)).done();
    assert_eq!(take(&worker).timeout(), Some(99 * SECOND));
}

#[test]
fn worker_with_a_hung_handler_takes_no_job_even_after_a_restart() {
    let (mut server, _client, tasks) = bus();
    let (client, full) = worker(&server, slots(1));
    let task = submit(&tasks, "hangs");
    let hung = take(&full);
    task.cancel().done();
    hung.canceled().wait_timeout(PATIENCE).unwrap();
    for id in ["before", "after"] {
        if id == "after" {
            server.restart();
            eventually(|| client.statistics().connects == 2);
        }
        submit(&tasks, id);
        let (_, idle) = worker(&server, slots(1));
        take(&idle).complete("").done();
        idle.stop();
        assert!(idle.next().done().is_none());
    }
    drop(hung);
    submit(&tasks, "last");
    assert_eq!(take(&full).id(), "last");
}

#[test]
fn permissions_for_one_capability_are_enough() {
    let users = r#"authorization { users: [
        { user: caller, password: p, permissions: { publish: "$TASKAPI.*.work", subscribe: "_INBOX.>" } }
        { user: plain, password: p, permissions: { publish: a, subscribe: ["$TASK.job.work", "_INBOX.>"] } }
        { user: bare, password: p, permissions: { publish: a, subscribe: "$TASK.job.work" } }
    ] }"#;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, users).unwrap();
    let server = start(&["--shards", "2", "--access-file", file.path().to_str().unwrap()]);
    let login = |user: &str| client_of(&format!("ringbolt://{user}:p@{}", server.native));
    let tasks = login("caller").tasks();
    for user in ["bare", "plain"] {
        let client = login(user);
        assert!(client.tasks().worker_with("work", &slots(1), &quick_retries()).wait().is_err());
        let worker = client.tasks().worker("work", &slots(1)).done();
        let task = submit(&tasks, user);
        take(&worker).fail(Failure::retry("again").after(SECOND / 100)).done();
        let job = take(&worker);
        job.progress("denied").unwrap();
        job.complete("done").done();
        assert_eq!(task.result().done(), "done");
        assert_eq!(tasks.task(user, Some("work")).unwrap().cancel().done().attempt, 2);
        worker.stop();
        assert!(worker.next().done().is_none());
        client.close().done();
    }
    assert!(matches!(tasks.submit("other", "", &with_id("x")).error(), Error::Refused { .. }));
}

#[test]
fn account_without_streams_is_explained() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "accounts { A { users: [{ user: a, password: p }] } }").unwrap();
    let server = start(&["--access-file", file.path().to_str().unwrap()]);
    let tasks = client_of(&format!("ringbolt://a:p@{}", server.native)).tasks();
    assert!(matches!(tasks.call("work", "", &traced()).error(), Error::Api { error_code: 10039, .. }));
}

#[test]
fn leaf_without_streams_uses_the_tasks_of_its_hub() {
    let [low, high, ..] = std::process::id().to_le_bytes();
    let link = format!("127.{}.{low}.42:23423", high % 60 + 192);
    let hub = start(&["--name", "hub", "--shards", "2", "--leaf", &link]);
    let leaf = start(&["--name", "edge", "--streams-directory", "", "--leaf-remote-urls", &link]);
    let tasks = client_of(&leaf.native).tasks();
    eventually(|| tasks.list(1).wait().is_ok());
    let (_, worker) = worker(&hub, slots(1));
    let task = submit(&tasks, "a");
    let watch = task.watch().done();
    assert!(!watch.next().done().unwrap().state.is_final());
    take(&worker).complete("done").done();
    assert_eq!(task.result().done(), "done");
    assert_eq!(std::iter::from_fn(|| watch.next().done()).last().unwrap().state, State::Completed);
    assert!(tasks.worker("work", &slots(1)).error().to_string().contains("connect to its hub"));
}

#[test]
fn concurrent_submissions_of_one_id_to_two_capabilities_store_one_job() {
    let (_server, client, tasks) = bus();
    let tasks = &tasks;
    let names = ["work", "other"];
    for name in names {
        tasks.submit(name, "", &with_id(name)).done();
    }
    for round in 0..10 {
        let options = &with_id(&round.to_string());
        let accepted = scope(|scope| {
            let threads = names.map(|name| scope.spawn(move || tasks.submit(name, "", options).wait()));
            threads.map(|thread| thread.join().unwrap().is_ok())
        });
        assert_ne!(accepted[0], accepted[1]);
    }
    let jobs = |name| client.streams().stream_info(&format!("GROUP_task-{name}")).done().state.messages;
    eventually(|| jobs("work") + jobs("other") == 12);
}

#[test]
fn requests_are_repeated_after_an_election_but_not_after_status_501() {
    let server = start(&["--streams-directory", ""]);
    let (hub, tasks) = (client_of(&server.native), client_of(&server.native).tasks());
    let requests = hub.subscribe("$TASKAPI.>").done();
    let answer = |verb: &str, head: &str| {
        let request = next(&requests);
        assert_eq!(request.subject, format!("$TASKAPI.{verb}.work"));
        let headers = Headers::from_bytes(format!("NATS/1.0{head}\r\n\r\n").as_bytes());
        hub.publish_with_headers(request.reply.unwrap(), &headers, "").done();
    };
    scope(|scope| {
        scope.spawn(|| {
            assert_eq!(tasks.call("work", "", &traced()).error(), Error::TaskCanceled);
            assert_eq!(tasks.call("work", "", &traced()).error().to_string(), "not implemented (status 501)");
        });
        for head in [" 409", " 503", " 429 busy", "\r\nTask-State: working"] {
            answer("call", head);
        }
        answer("wait", "\r\nTask-State: working");
        answer("wait", "\r\nTask-State: canceled");
        answer("call", " 501 not implemented");
    });
}
