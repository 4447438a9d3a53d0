//! What a product with customers needs: answers, inspection, deletion, and retries that pay nobody twice.

use crate::support::*;
use crate::tasks::*;
use ringbolt_client::tasks::{
    Deletion, Failure, Filter, Limits, Overlap, Recurrence, State, TaskOptions, Tasks, Wake,
};
use ringbolt_client::*;
use std::thread::scope;

fn ask(note: &str) -> Wake {
    Wake::new().signal("ja, så").note(note)
}

#[test]
fn inbox_lists_the_questions_and_a_repeated_answer_counts_once() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    submit(&tasks, "sleeps");
    take(&worker).end_step("", &Wake::new().timeout(3600 * SECOND)).done();
    let task = submit(&tasks, "asks");
    assert_eq!(task.question_within(SECOND / 100).error(), Error::TimedOut);
    take(&worker).end_step("", &ask("Send 100%?")).done();
    let question = task.question().done().unwrap();
    assert_eq!((&*question.signal, question.note.as_deref()), ("ja, så", Some("Send 100%?")));
    let inbox = tasks.list_with(9, &Filter::new().asking()).done();
    assert_eq!(Vec::from_iter(inbox.iter().map(|own| own.question())), [Some(question.clone())]);
    assert!(matches!(task.answer("", "yes").error(), Error::Invalid(_)));
    for _ in 0..2 {
        tasks.task("asks", None).unwrap().answer_with_id(&question.token, "yes", "click").done();
    }
    assert!(matches!(task.answer(&question, "no").error(), Error::StaleAnswer(_)));
    take(&worker).complete("").done();
    assert_eq!(task.question().done(), None);
}

#[test]
fn inspection_shows_what_a_task_was_given_and_completion_removes_it_unless_it_is_kept() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    for keep in [false, true] {
        assert_eq!(tasks.configure("work", &Limits::new().keep(keep)).done().keep, keep);
        let mut options = TaskOptions::new().key("k 1");
        options.headers.append("Authorization", "Bearer secret").unwrap();
        let task = tasks.submit_with("work", b"\xff", &options).done();
        take(&worker).end_step("draft", &ask("Send?")).done();
        task.answer(task.question().done().unwrap(), "yes").done();
        let job = take(&worker);
        let seen = tasks.task(task.id(), None).unwrap().inspect().done();
        assert_eq!((seen.input.as_deref(), seen.key.as_deref()), (Some(&b"\xff"[..]), Some("k 1")));
        assert_eq!((seen.checkpoint, &*seen.headers["Authorization"]), (Some("draft".into()), "***"));
        let signal = &seen.taken[0];
        assert_eq!((&*signal.name, signal.step, &signal.data), ("ja, så", 2, &Some("yes".into())));
        job.complete("").done();
        task.result().done();
        assert_eq!(task.inspect().done().input.is_some(), keep);
    }
}

#[test]
fn status_names_the_suspended_task_that_has_the_key() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    submit_keyed(&tasks, "first", "k");
    take(&worker).end_step("", &ask("Send?")).done();
    let second = submit_keyed(&tasks, "second", "k");
    eventually(|| second.status().done().blocked.is_some());
    let blocked = second.status().done().blocked.unwrap();
    assert_eq!((blocked.key.as_deref(), &*blocked.holder, blocked.deadlock), (Some("k"), "first", false));
}

#[test]
fn selection_retries_no_child_that_its_parent_has_replaced() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let parent = submit(&tasks, "order");
    let job = take(&worker);
    let card = job.spawn_named("card", "work", "", &TaskOptions::new()).done();
    job.end_step("", &Wake::new().children()).done();
    take(&worker).fail(Failure::reject("HTTP 502")).done();
    take(&worker).complete("paid by bank").done();
    parent.result().done();
    let changes = tasks.retry_all(&Filter::new().error("HTTP 502")).done();
    assert_eq!((changes.changed.len(), changes.refused.len()), (0, 0));
    assert_eq!(Vec::from_iter(changes.skipped.iter().map(|(id, _)| id)), [card.id()]);
    assert_eq!(card.status().done().state, State::Failed);
    assert_eq!(card.retry().done().generation, 2);
}

#[test]
fn tasks_are_deleted_by_id_by_selection_and_by_tenant() {
    let (server, _client, tasks) = bus();
    let (_, worker) = worker(&server, slots(1));
    let parent = submit(&tasks, "parent");
    let job = take(&worker);
    let child = job.spawn("work", "", &TaskOptions::new()).done();
    job.spawn("idle", "", &TaskOptions::new()).done().cancel().done();
    job.end_step("", &Wake::new().children()).done();
    take(&worker).complete("secret").done();
    let job = take(&worker);
    let (plain, canceling) = (Deletion::new(), Deletion::new().cancel(true));
    assert!(matches!(parent.delete(&plain).error(), Error::Api { code: 412, .. }));
    assert_eq!(child.delete(&canceling).done(), 1);
    let link = job.children().done().remove(0);
    assert!(link.deleted && matches!(link.outcome(), Some(Err(Error::Api { code: 404, .. }))), "{link:?}");
    job.complete("").done();
    assert_eq!([(); 2].map(|()| parent.delete(&plain).done()), [2, 0]);

    for tenant in ["a b", "other"] {
        let options = TaskOptions::new().tenant(tenant);
        let recurrence = Recurrence::new(tenant, "@yearly").overlap(Overlap::Skip);
        assert_eq!(tasks.schedule("idle", &recurrence, "", &options).done().overlap, Overlap::Skip);
        for _ in 0..3 {
            tasks.submit_with("idle", "", &options).done();
        }
    }
    assert!(matches!(tasks.delete_all(&Filter::new(), &canceling).error(), Error::Invalid(_)));
    assert!(matches!(tasks.delete_tenant("", None, &canceling).error(), Error::Invalid(_)));
    assert_eq!(tasks.delete_tenant("a b", Some("work"), &canceling).done(), 0);
    assert_eq!(tasks.delete_tenant("a b", None, &canceling).done(), 3);
    let others = Filter::new().tenant("other");
    assert_eq!(tasks.delete_all(&others, &plain).done().refused.len(), 3);
    assert_eq!(tasks.delete_all(&others, &canceling).done().changed.len(), 3);
    assert_eq!(tasks.list(9).done(), []);
    assert_eq!(Vec::from_iter(tasks.schedules(None).done().into_iter().map(|own| own.name)), ["other"]);
}

/// A client whose requests about tasks get the answers of a test, and a function that gives the next answer.
pub fn scripted() -> (Server, Tasks, impl Fn(&str, &str) -> Message) {
    let server = start(&["--streams-directory", ""]);
    let (hub, tasks) = (client_of(&server.native), client_of(&server.native).tasks());
    let requests = hub.subscribe("$TASKAPI.>").done();
    let answer = move |head: &str, body: &str| {
        let request = next(&requests);
        let headers = Headers::from_bytes(format!("NATS/1.0{head}\r\n\r\n").as_bytes());
        hub.publish_with_headers(request.reply.as_ref().unwrap(), &headers, body).done();
        request
    };
    (server, tasks, answer)
}

#[test]
fn deletion_follows_its_cursor_and_says_what_it_waits_for() {
    let (_server, tasks, answer) = scripted();
    scope(|scope| {
        scope.spawn(|| {
            assert_eq!(tasks.delete_tenant("t", None, &Deletion::new()).done(), 5);
            let error = tasks.delete_tenant("t", None, &Deletion::new().timeout(3 * SECOND)).error();
            assert!(error.to_string().contains("1 deleted; waiting: a handler"), "{error}");
        });
        answer("", r#"{"deleted": 2, "cursor": "next"}"#);
        answer(" 409", "");
        assert_eq!(answer("", r#"{"deleted": 3}"#).headers.get("Task-Cursor"), Some("next"));
        answer("", r#"{"deleted": 1, "cursor": "next", "waiting": "a handler"}"#);
    });
}
