//! The answers to each request, with good and bad input.

use super::agents::ANY_SIGNAL;
use super::fleet::Fleet;
use crate::simulation::cluster::world::SECOND;
use serde_json::json;

/// The subject after `$TASKAPI.`, the headers, and the status. The task `done` of `c` is completed.
const REFUSALS: &[(&str, &[&str], u16)] = &[
    ("submit", &["Task-Id: t"], 400),
    ("submit.c~d", &[], 400),
    ("submit.a.b.c.d.e.f.g.h.i", &[], 400),
    ("submit.c", &["Task-Id: a.b"], 400),
    ("submit.c", &["Task-Id: *"], 400),
    ("submit.c", &["Task-Id: %2e"], 400),
    ("submit.c", &["Task-Id: %00"], 400),
    ("submit.c", &["Task-Id: "], 400),
    ("submit.c", &["Task-Key: a b"], 400),
    ("submit.c", &["Task-Deadline: soon"], 400),
    ("submit.c", &["Task-Deadline: 0s"], 400),
    ("submit.c", &["Task-Deadline: -1s"], 400),
    ("submit.c", &["Task-Deadline: 876001h"], 400),
    ("submit.c", &["Task-Delay: 1h", "Task-Deadline: 1m"], 400),
    ("submit.c", &["Task-Delay: 1h", "Task-Start: 2030-01-01T00:00:00Z"], 400),
    ("submit.c", &["Task-Delay: -1s"], 400),
    ("submit.c", &["Task-Start: 9000-01-01T00:00:00Z"], 400),
    ("submit.c", &["Task-Tenant: a b"], 400),
    ("submit.c", &["Task-Parent: done"], 400),
    ("submit.c", &["Task-Parent-Capability: c"], 400),
    ("submit.c", &["Task-Parent: none", "Task-Parent-Capability: c"], 404),
    ("submit.c", &["Task-Parent: done", "Task-Parent-Capability: other"], 404),
    ("submit.c", &["Task-Parent: done", "Task-Parent-Capability: c"], 412),
    ("submit.c", &["Task-Id: done", "Task-Parent: done", "Task-Parent-Capability: c"], 422),
    ("submit.c", &["Task-Timeout: 5"], 400),
    ("submit.c", &["Task-Wait: 1s"], 400),
    ("submit.c", &["Task-Canceled: true"], 400),
    ("submit.c", &["Task-Ticket: 1"], 400),
    ("submit.other", &["Task-Id: done"], 422),
    ("call", &[], 400),
    ("call.c", &["Task-Wait: long"], 400),
    ("call.other", &["Task-Id: done"], 422),
    ("wait.c", &[], 400),
    ("wait.c", &["Task-Id: none"], 404),
    ("wait.other", &["Task-Id: done"], 404),
    ("get", &["Task-Id: >"], 400),
    ("get", &["Task-Id: done", "Task-Key: k"], 400),
    ("get", &["Task-Id: none"], 404),
    ("get.other", &["Task-Id: done"], 404),
    ("cancel", &["Task-Id: done"], 400),
    ("cancel.c", &[], 400),
    ("cancel.c", &["Task-Id: none"], 404),
    ("retry", &["Task-Id: done"], 400),
    ("retry.c", &["Task-Id: done", "Task-Generation: first"], 400),
    ("retry.c", &["Task-Id: none", "Task-Input-Headers: 0"], 400),
    ("retry.c", &["Task-Id: none"], 404),
    ("retry.c", &["Task-Id: done"], 412),
    ("list", &["Task-State: asleep"], 400),
    ("list", &["Task-Limit: 0"], 400),
    ("list", &["Task-Limit: 1001"], 400),
    ("list", &["Task-Cursor: ?"], 400),
    ("configure", &[], 400),
    ("configure.c", &["Task-Attempts: 0"], 400),
    ("configure.c", &["Task-Ack-Wait: 0s"], 400),
    ("configure.c", &["Task-Backoff: 5s..1s"], 400),
    ("configure.c", &["Task-Id: t"], 400),
    ("wait", &["Task-Id: done", "Task-Until: later"], 400),
    ("signal", &["Task-Id: done"], 400),
    ("signal.c", &["Task-Id: done", "Task-Signal: *"], 400),
    ("signal.c", &["Task-Id: none"], 404),
    ("signal.other", &["Task-Id: done"], 404),
    ("signal.c", &["Task-Id: done"], 412),
    ("resume.c", &["Task-Id: done"], 400),
    ("resume.c", &["Task-Id: done", "Task-Run: 1"], 400),
    ("resume.other", &["Task-Id: done", "Task-Run: 1.1.1"], 404),
    ("checkpoint.c", &["Task-Id: none", "Task-Run: 1.1.1"], 404),
    ("checkpoint.c", &["Task-Id: done", "Task-Run: 1.1.1"], 410),
    ("children", &["Task-Id: done", "Task-Run: 1.1.1"], 400),
    ("children.c", &["Task-Id: done", "Task-Run: 1.1.1"], 410),
    ("finish.c", &["Task-Id: done"], 400),
];

#[test]
fn bad_requests_are_refused_with_a_reason_and_store_nothing() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("done", &[], "echo");
        fleet.add_worker(1);
        fleet.ends("done", "completed");
        let before = fleet.records(">");
        let mut wrong = Vec::new();
        for &(subject, headers, status) in REFUSALS {
            let answer = fleet.request(&format!("$TASKAPI.{subject}"), headers, "");
            if answer.task_status() != status || !answer.task_json()["error"]["description"].is_string() {
                wrong.push(format!("{subject} {headers:?}: {answer:?}"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
        assert_eq!(fleet.verb("submit", &"x".repeat(201), &[], "").task_status(), 400);
        assert_eq!(fleet.records(">"), before);
    }
}

#[test]
fn a_call_passes_headers_both_ways_except_those_that_control_the_server() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.add_worker(1);
        let headers = ["Tenant: blue", "Nats-Rollup: all", "Task-Key: a%20b"];
        let answer = fleet.request("$TASKAPI.call.c", &headers, "echo");
        assert_eq!((&*answer.body, answer.header("Kind")), ("0", Some("run")));
        let job = &fleet.starts[0].job;
        assert_eq!(job.header("Task-Id"), answer.header("Task-Id"));
        let passed = ["Tenant", "Nats-Rollup", "Task-Key", "Task-Lease"].map(|name| job.header(name));
        assert_eq!(passed, [Some("blue"), None, Some("a%20b"), Some("30000ms")]);
    }
}

#[test]
fn submitting_an_id_again_reports_that_it_exists_and_its_state() {
    for mut fleet in Fleet::each(2) {
        assert_eq!(fleet.submit("a%2Fb", &[], "echo 2000").header("Task-Existed"), None);
        for state in ["submitted", "working", "completed"] {
            fleet.eventually(state, |fleet| fleet.get("a%2Fb")["state"] == state);
            let again = fleet.submit("a%2Fb", &[], "echo 2000");
            assert_eq!(
                [again.header("Task-Existed"), again.header("Task-State")],
                [Some("true"), Some(state)]
            );
            fleet.add_worker(1);
        }
        let status = fleet.get("a%2Fb");
        assert_eq!(json!([status["id"], status["attempt"], status["worker"]]), json!(["a/b", 1, "w0"]));
        assert_eq!(fleet.starts.len(), 1);
    }
}

#[test]
fn a_wait_with_a_limit_returns_the_present_state() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "echo");
        for seconds in [0, 3] {
            let asked_at = fleet.now();
            let answer = fleet.verb("wait", "t", &[&format!("Task-Wait: {seconds}s")], "");
            assert_eq!(answer.header("Task-State"), Some("submitted"));
            assert_eq!((fleet.now() - asked_at) / SECOND, seconds);
        }
    }
}

#[test]
fn cancel_and_retry_are_safe_to_repeat() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "echo");
        let steps: [(&str, &[&str], &str, u64); 8] = [
            ("retry", &[], "submitted", 1),
            ("cancel", &[], "canceled", 1),
            ("cancel", &[], "canceled", 1),
            ("retry", &["Task-Generation: 1"], "submitted", 2),
            ("cancel", &["Task-Generation: 1"], "submitted", 2),
            ("cancel", &["Task-Generation: 2"], "canceled", 2),
            ("retry", &["Task-Generation: 1"], "canceled", 2),
            ("retry", &[], "submitted", 3),
        ];
        for (verb, headers, state, generation) in steps {
            let status = fleet.verb(verb, "t", headers, "").task_json();
            assert_eq!(json!([status["state"], status["generation"]]), json!([state, generation]), "{verb}");
        }
        assert_ne!(fleet.request("$TASKAPI.cancel.other", &["Task-Id: t"], "").task_status(), 200);
        fleet.add_worker(4);
        fleet.ends("t", "completed");
        assert_eq!(fleet.verb("cancel", "t", &[], "").task_json()["state"], "completed");
        assert_eq!(fleet.starts.len(), 1);
    }
}

/// The ids on all pages of a list.
fn list(fleet: &mut Fleet, subject: &str, headers: &[&str]) -> String {
    let mut ids = String::new();
    let mut page = fleet.request(subject, headers, "").task_json();
    loop {
        ids.extend(page["tasks"].as_array().expect("tasks").iter().filter_map(|task| task["id"].as_str()));
        let Some(cursor) = page["cursor"].as_str() else { return ids };
        let cursor = format!("Task-Cursor: {cursor}");
        page = fleet.request(subject, &[headers, &[&cursor]].concat(), "").task_json();
    }
}

#[test]
fn lists_have_the_newest_task_first_and_filter_by_capability_and_state() {
    for mut fleet in Fleet::each(2) {
        assert_eq!(list(&mut fleet, "$TASKAPI.list", &[]), "");
        for id in ["a", "b", "c", "d", "e"] {
            fleet.submit(id, &[], "echo");
        }
        fleet.request("$TASKAPI.submit.other.kind", &["Task-Id: f"], "");
        fleet.verb("cancel", "b", &[], "");
        assert_eq!(list(&mut fleet, "$TASKAPI.list", &["Task-Limit: 2"]), "fedcba");
        assert_eq!(list(&mut fleet, "$TASKAPI.list.other.kind", &[]), "f");
        assert_eq!(list(&mut fleet, "$TASKAPI.list.c", &["Task-State: submitted", "Task-Limit: 1"]), "edca");
        assert_eq!(list(&mut fleet, "$TASKAPI.list", &["Task-State: canceled"]), "b");
    }
}

#[test]
fn lists_filter_by_tenant_parent_and_what_a_task_waits_for() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("a", &["Task-Tenant: blue"], "hold");
        fleet.submit("b", &["Task-Tenant: red", "Task-Delay: 1h"], "hold");
        for id in ["c", "d", "e"] {
            fleet.add_child("a", id, "hold");
        }
        fleet.end_step("c", &[ANY_SIGNAL], "");
        fleet.verb("cancel", "d", &[], "");
        for (headers, ids) in [
            (&["Task-Tenant: blue"][..], "edca"),
            (&["Task-Tenant: red", "Task-State: submitted"], "b"),
            (&["Task-State: delayed"], "b"),
            (&["Task-State: suspended"], "c"),
            (&["Task-Parent: a", "Task-Limit: 1"], "edc"),
            (&["Task-Parent: a", "Task-State: canceled"], "d"),
            (&["Task-Parent: none"], ""),
        ] {
            assert_eq!(list(&mut fleet, "$TASKAPI.list", headers), ids, "{headers:?}");
        }
        assert_eq!(list(&mut fleet, "$TASKAPI.list.other", &["Task-Parent: a"]), "");
    }
}

#[test]
fn an_id_with_another_input_is_refused_unless_it_names_a_child() {
    for mut fleet in Fleet::each_with_worker(4) {
        let check = |fleet: &mut Fleet| {
            for (verb, input) in [("submit", "echo"), ("call", "echo"), ("call", "")] {
                let answer = fleet.verb(verb, "t", &[], input);
                assert!(answer.task_status() == 422 && answer.body.contains("another input"), "{answer:?}");
            }
            assert_eq!(fleet.submit("t", &[], "hold").header("Task-Existed"), Some("true"));
        };
        fleet.submit("t", &[], "hold");
        check(&mut fleet);
        fleet.add_child("t", "named", "echo 1");
        assert_eq!(fleet.add_child("t", "named", "echo 2").header("Task-Existed"), Some("true"));
        fleet.verb("cancel", "t", &[], "");
        check(&mut fleet);
        fleet.restart_worker(0);
        fleet.verb("retry", "t", &[], "");
        check(&mut fleet);
        assert!(fleet.end_run("t", &[], "first"));
        fleet.crash_ledger();
        check(&mut fleet);
    }
}
