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
const NOTHING: &str = r#"{"deleted": 0}"#;

fn erasing() -> Deletion {
    Deletion::new().erase(true)
}

fn id_and_erase(request: &Message) -> (&str, Option<&str>) {
    assert_eq!(request.subject, "$TASKAPI.delete.work");
    (request.headers.get("Task-Id").unwrap(), request.headers.get("Task-Erase"))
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
        for (page, is_refused) in [(PAGE, false), (PAGE, true), ("{}", true)] {
            assert_eq!(answer("", page).headers.get("Nats-Task-Id-Prefix"), Some("%C3%A9%3A"));
            assert!(matches!(id_and_erase(&answer("", NOTHING)), (id, Some("false")) if id.len() == 22));
            if page == PAGE {
                assert_eq!(id_and_erase(&answer("", NOTHING)), ("%C3%A9%3A2", None));
                let last = if is_refused { answer(" 412 unfinished", "") } else { answer("", erased) };
                assert_eq!(id_and_erase(&last), ("%C3%A9%3A1", Some("true")));
                assert_eq!(last.headers.get("Task-Generation"), Some("3"));
            }
            if is_refused {
                assert!(matches!(id_and_erase(&answer("", erased)), (id, Some("true")) if id.len() == 22));
            }
        }
    });
}

#[test]
fn server_that_refuses_to_erase_is_asked_to_delete_nothing() {
    let (_server, tasks, answer) = scripted();
    scope(|scope| {
        scope.spawn(|| {
            let error = tasks.delete_all(&Filter::new().tenant("t"), &erasing()).error();
            assert!(matches!(error, Error::Api { code: 501, .. }), "{error}");
        });
        answer("", PAGE);
        assert_eq!(answer(" 501", "").headers.get("Task-Erase"), Some("false"));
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
