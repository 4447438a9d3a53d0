//! A refused submission creates no stream.

use super::fleet::{DAY, Fleet, QUEUE};
use super::steps::with_disputed_clocks;
use crate::simulation::cluster::world::{SECOND, World, publish};
use ringbolt_shard::cluster::LinkSettings;
use ringbolt_streams::AccountLimits;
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

/// Submits a first task once, and waits so long for its refusal.
#[track_caller]
fn check_no_queue(fleet: &mut Fleet, (header, input): (&str, &str), nanos: u64, status: u16) {
    let socket = fleet.connect_to(0);
    fleet.write(socket, &publish(&format!("$TASKAPI.submit.new inbox.{socket}.first"), header, input));
    fleet.pass(nanos);
    assert_eq!(Vec::from_iter(fleet.read(socket).iter().map(|it| it.task_status())), [status]);
    let names = streams(fleet).to_string();
    assert!(!names.contains("task-new"), "{names}");
}

#[test]
fn a_submission_that_gets_status_503_creates_no_queue() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("t", &[], "");
        let mut config = fleet.api("STREAM.INFO.TASKS", &json!({}))["config"].take();
        config["metadata"]["_ringbolt.restoring"] = "true".into();
        for stream in [QUEUE, "TASKS"] {
            fleet.api(&format!("STREAM.DELETE.{stream}"), &json!({}));
        }
        fleet.api("STREAM.CREATE.TASKS", &config);
        check_no_queue(&mut fleet, ("", ""), 12 * SECOND, 503);
    }
    for world in World::each(1) {
        let mut fleet = with_disputed_clocks(world, DAY as i64);
        fleet.submit("t", &[], "");
        check_no_queue(&mut fleet, ("Task-Delay: 1h", ""), SECOND, 503);
    }
}

#[test]
fn an_account_s_first_submission_creates_no_queue_if_it_does_not_fit() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 1);
        fleet
            .site
            .access
            .allow_streams(1, Some(AccountLimits { max_storage: 20_000, ..AccountLimits::NONE }));
        let access = fleet.site.access.clone();
        fleet.site.reload(0, &access, &LinkSettings::default());
        fleet.pass(SECOND);
        check_no_queue(&mut fleet, ("", &"x".repeat(30_000)), SECOND, 507);
    }
}
