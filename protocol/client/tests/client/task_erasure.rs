//! Erasure, selection by the start of an id, and the repeat of a submission that a deletion has overtaken.

use crate::support::*;
use crate::task_customers::scripted;
use crate::tasks::*;
use ringbolt_client::tasks::{Deletion, Filter, TaskOptions};
use ringbolt_client::*;
use std::thread::scope;

/// A page of a server that ignores the prefix.
const PAGE: &str = r#"{"tasks": [
    {"id": "é:2", "capability": "work", "state": "failed"},
    {"id": "other", "capability": "work", "state": "failed"},
    {"id": "é:1", "capability": "work", "state": "failed", "generation": 3}
]}"#;

fn erasing() -> Deletion {
    Deletion::new().erase(true)
}

#[test]
fn one_person_of_a_tenant_is_found_and_erased() {
    let (_server, _client, tasks) = bus();
    for id in ["å b:1", "å b:2", "å bo:1", "x å b:1"] {
        tasks.submit_with("work", "", &TaskOptions::new().id(id).tenant("t")).done();
    }
    let ids = |filter| Vec::from_iter(tasks.list_with(9, filter).done().into_iter().map(|own| own.id));
    let (person, all, options) = (Filter::new().id_prefix("å b:"), Filter::new(), erasing().cancel(true));
    assert_eq!(ids(&person), ["å b:1", "å b:2"]);
    assert!(matches!(tasks.delete_all(&Filter::new().id_prefix(""), &options).error(), Error::Invalid(_)));
    assert_eq!(tasks.delete_all(&person, &erasing()).done().refused.len(), 2);
    for count in [2, 0] {
        let changes = tasks.delete_all(&person, &options).done();
        assert_eq!((changes.changed.len(), changes.unreachable.len()), (count, 0));
    }
    assert_eq!(ids(&all), ["å bo:1", "x å b:1"]);
    assert_eq!(tasks.task("å bo:1", None).unwrap().delete(&options).done(), 1);
    assert_eq!(tasks.delete_tenant_with_report("t", None, &options).done().count, 1);
}

#[test]
fn selection_is_erased_once_and_also_after_a_refusal_or_without_tasks() {
    let (_server, tasks, answer) = scripted();
    let filter = Filter::new().capability("work").id_prefix("é:");
    scope(|scope| {
        scope.spawn(|| {
            for counts in [(2, 0), (1, 1), (0, 0)] {
                let changes = tasks.delete_all(&filter, &erasing()).done();
                assert_eq!((changes.changed.len(), changes.refused.len()), counts);
                assert_eq!(changes.unreachable, ["n2"]);
            }
        });
        let erased = r#"{"deleted": 0, "unreachable": ["n2"]}"#;
        for (page, is_refused) in [(PAGE, false), (PAGE, true), ("{}", false)] {
            assert_eq!(answer("", page).headers.get("Nats-Task-Id-Prefix"), Some("%C3%A9%3A"));
            let refused = r#"{"deleted": 0, "unreachable": ["n2"],
                "refused": [{"id": "é:1", "code": 412, "description": "unfinished"}]}"#;
            let request = answer("", if is_refused { refused } else { erased });
            assert_eq!(request.subject, "$TASKAPI.delete.work");
            assert_eq!(request.headers.get("Task-Erase"), Some("true"));
            let list: serde_json::Value = serde_json::from_slice(&request.payload).unwrap();
            let ids =
                Vec::from_iter(list.as_array().unwrap().iter().map(|task| task["id"].as_str().unwrap()));
            assert_eq!(ids, if page == PAGE { &["é:2", "é:1"][..] } else { &[] });
            assert!(page != PAGE || list[1]["generation"] == 3);
        }
    });
}

#[test]
fn selection_fails_if_the_server_refuses_to_erase() {
    let (_server, tasks, answer) = scripted();
    scope(|scope| {
        scope.spawn(|| {
            let error = tasks.delete_all(&Filter::new().tenant("t"), &erasing()).error();
            assert!(matches!(error, Error::Api { code: 501, .. }), "{error}");
        });
        answer("", PAGE);
        assert_eq!(answer(" 501", "").headers.get("Task-Erase"), Some("true"));
    });
}

#[test]
fn submission_is_repeated_under_its_id_after_status_503() {
    let (_server, tasks, answer) = scripted();
    scope(|scope| {
        scope.spawn(|| {
            tasks.submit_with("work", "", &TaskOptions::new().id("a")).done();
            assert_eq!(tasks.call("work", "", &TaskOptions::new()).done(), "out");
        });
        for _ in 0..2 {
            let first = answer(" 503 Repeat", r#"{"error": {"code": 503, "description": "too old"}}"#);
            let second = answer("\r\nTask-State: completed", "out");
            assert_eq!(first.headers.get("Task-Id").unwrap(), second.headers.get("Task-Id").unwrap());
        }
    });
}

#[test]
fn ids_that_exceed_one_list_are_not_canceled_in_parts() {
    let server = start(&["--payload-bytes-max", "4KiB"]);
    let tasks = client_of(&server.native).tasks();
    let ids = Vec::from_iter((0..17).map(|number| submit(&tasks, &number.to_string()).id().to_owned()));
    let error = tasks.delete_ids(&ids, None, &Deletion::new().cancel(true)).error();
    assert!(matches!(&error, Error::Invalid(text) if text.contains("cancel the selection first")), "{error}");
    assert_eq!(tasks.cancel_all(&Filter::new().capability("work")).done().changed.len(), 17);
    assert_eq!(tasks.delete_ids(&ids, None, &Deletion::new()).done().deleted, 17);
}

#[test]
fn selection_that_would_split_a_waiting_family_is_refused() {
    let server = start(&["--payload-bytes-max", "4KiB"]);
    let tasks = client_of(&server.native).tasks();
    let (_client, worker) = worker(&server, slots(1));
    tasks.submit_with("work", "", &TaskOptions::new().tenant("t")).done();
    let job = take(&worker);
    for _ in 0..16 {
        job.spawn("part", "", &TaskOptions::new()).done();
    }
    let (all, options) = (Filter::new().tenant("t"), Deletion::new().cancel(true));
    let error = tasks.delete_all(&all, &options).error();
    assert!(matches!(&error, Error::Invalid(text) if text.starts_with("17 unfinished tasks")), "{error}");
    let changes = async { Ok(tasks.delete_each(&tasks.deletable(&all).await?, &options).await) }.done();
    assert_eq!((changes.changed.len(), changes.refused.len()), (0, 17));
    assert_eq!(tasks.cancelable(&all).done().len(), 17);
}
