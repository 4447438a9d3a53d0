//! A refused submission creates no stream.

use super::fleet::Fleet;
use crate::simulation::cluster::world::SECOND;
use serde_json::{Value, json};

fn streams(fleet: &mut Fleet) -> Value {
    fleet.pass(2 * SECOND);
    fleet.api("STREAM.NAMES", &json!({}))["streams"].take()
}

#[track_caller]
fn check_refusal(fleet: &mut Fleet, headers: &[&str], input: &str, status: u16) {
    let before = streams(fleet);
    for verb in ["submit", "call"] {
        let answer = fleet.request(&format!("$TASKAPI.{verb}.new"), headers, input);
        assert_eq!(answer.task_status(), status, "{headers:?}: {answer:?}");
        assert!(answer.task_json()["error"]["description"].is_string(), "{answer:?}");
    }
    assert_eq!(streams(fleet), before, "{headers:?}");
}

fn check_invalid_requests(fleet: &mut Fleet) {
    for headers in [
        &["Task-Id: a b"][..],
        &["Task-Colour: blue"],
        &["Task-Series: s"],
        &["Task-Delay: 1h", "Task-Deadline: 1m"],
        &["Ringbolt-Deadline: 2020-01-01T00:00:00Z"],
    ] {
        check_refusal(fleet, headers, "", 400);
    }
    let input = "x".repeat(fleet.site.payload_bytes_max - 32);
    check_refusal(fleet, &["Task-Id: big"], &input, 400);
    let child = ["Task-Id: child", "Task-Parent: absent", "Task-Parent-Capability: c"];
    check_refusal(fleet, &child, "", 404);
}

#[test]
fn a_refusal_creates_nothing_with_or_without_the_stream_of_records() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        check_invalid_requests(fleet);
        fleet.submit("t", &[], "");
        check_invalid_requests(fleet);
        check_refusal(fleet, &["Task-Id: t"], "", 422);
        fleet.verb("cancel", "t", &[], "");
        check_refusal(fleet, &["Task-Id: t"], "", 422);
        check_refusal(fleet, &["Task-Id: child", "Task-Parent: t", "Task-Parent-Capability: c"], "", 412);
        fleet.update("TASKS", &[("max_msgs", 3)]);
        check_refusal(fleet, &["Task-Id: full"], "", 507);
    }
}

#[test]
fn the_requests_behind_a_refused_submission_keep_their_order_and_each_task_is_stored_once() {
    for mut fleet in Fleet::each(2) {
        let fleet = &mut fleet;
        fleet.submit("taken", &[], "");
        let requests = [
            ("submit", &["Task-Id: taken"][..], 422),
            ("get", &["Task-Id: t"], 404),
            // Only the server can ask for a trial.
            ("submit", &["Task-Id: t", "Nats-Task-Trial: true"], 200),
            ("submit", &[], 200),
            ("get", &["Task-Id: t"], 200),
        ];
        let tickets =
            requests.map(|(verb, headers, _)| fleet.send(&format!("$TASKAPI.{verb}.new"), headers, ""));
        for (ticket, (verb, headers, status)) in tickets.into_iter().zip(requests) {
            let answer = fleet.answer(ticket);
            let outcome = (answer.task_status(), answer.header("Task-Existed"));
            assert_eq!(outcome, (status, None), "{verb} {headers:?}: {answer:?}");
        }
        fleet.request("$TASKAPI.submit.unnamed", &[], "");
        let page = fleet.request("$TASKAPI.list", &[], "").task_json();
        assert_eq!(page["tasks"].as_array().map(Vec::len), Some(4), "{page}");
    }
}
