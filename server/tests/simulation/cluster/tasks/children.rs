//! Parents and children: waiting, cancellation, retries, limits, and the removal of their records.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::SECOND;
use serde_json::json;

fn status_of_child(fleet: &mut Fleet, parent: &str, id: &str, header: &str) -> u16 {
    let ticket = fleet.send_child(parent, id, &[header], "hold");
    fleet.answer(ticket).task_status()
}

#[test]
fn more_parents_than_slots_finish() {
    for mut fleet in Fleet::each_with_worker(2) {
        let ids = Vec::from_iter((0..12).map(|number| format!("t{number}")));
        for id in &ids {
            fleet.submit(id, &[], "agent 0 fork fork");
        }
        for id in &ids {
            let status = fleet.ends(id, "completed");
            fleet.check_wakes(&status);
            assert_eq!(json!([status["step"], status["children"]]), json!([3, 4]));
        }
    }
}

#[test]
fn a_wait_covers_the_children_since_the_last_one_that_they_have_ended() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "hold");
        for (id, input) in [("a", "hold"), ("b", "reject"), ("c", "hold"), ("a", "repeated")] {
            fleet.add_child("t", id, input);
        }
        fleet.end_step("t", &[CHILDREN, "Task-Delay: 1s"], "x");
        assert_eq!(fleet.resumed("t"), "2 x time");
        assert_eq!(fleet.joined("t"), ["a working", "b failed", "c working"]);
        fleet.end_step("t", &[CHILDREN], "x");
        assert!(fleet.end_run("a", &[], "found"));
        fleet.send_verb("cancel", "c", &[], "");
        assert_eq!(fleet.joined("t"), ["a completed found", "b failed", "c canceled"]);
        fleet.add_child("t", "d", "reject");
        fleet.end_step("t", &[CHILDREN], "x");
        assert_eq!(fleet.joined("t"), ["d failed"]);
        fleet.end_step("t", &[CHILDREN], "x");
        assert!(fleet.joined("t").is_empty());
    }
}

#[test]
fn a_parent_gets_more_children_than_fit_a_page() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &[], "hold");
        fleet.running_job("t");
        fleet.add_worker(16);
        let ids = Vec::from_iter((0..150).map(|number| format!("{number:0>100}")));
        for ticket in Vec::from_iter(ids.iter().map(|id| fleet.send_child("t", id, &[], "echo"))) {
            fleet.succeed(ticket);
        }
        fleet.end_step("t", &[CHILDREN], "");
        let children = fleet.joined("t");
        assert!(children.iter().filter_map(|child| Some(child.split_once(" completed ")?.0)).eq(&ids));
    }
}

#[test]
fn a_child_does_not_overtake_the_sibling_that_it_names() {
    for mut fleet in Fleet::each_with_worker(8) {
        fleet.submit("t", &[], "hold");
        fleet.submit("other", &[], "hold");
        fleet.add_child("t", "a", "echo");
        fleet.add_child("other", "cousin", "echo");
        let chain = [("b", "a"), ("c", "b"), ("e", "d"), ("f", "e"), ("g", "cousin"), ("h", "other")];
        let tickets =
            chain.map(|(id, after)| fleet.send_child("t", id, &[&format!("Task-After: {after}")], "echo"));
        let is_refused = tickets.map(|ticket| fleet.answer(ticket).task_status() == 412);
        assert_eq!(is_refused, [false, false, true, true, true, true]);
        fleet.add_child("t", "d", "echo");
        assert_ne!(status_of_child(&mut fleet, "t", "e", "Task-After: d"), 412);
        let children = fleet.joined("t");
        assert_eq!(String::from_iter(children.iter().map(|child| &child[..1])), "abcde");
        let ticket = fleet.send_verb("submit", "alone", &["Task-After: a"], "echo");
        assert_eq!(fleet.answer(ticket).task_status(), 400);
    }
}

#[test]
fn a_cancellation_or_a_failure_reaches_all_descendants_and_a_completion_none() {
    for mut fleet in Fleet::each_with_worker(8) {
        for end in ["canceled", "failed", "completed"] {
            let ids = ["suspended", "running", "delayed"].map(|kind| format!("{end}-{kind}"));
            let [suspended, running, delayed] = &ids;
            fleet.submit(end, &[], "hold");
            fleet.add_child(end, suspended, "hold");
            fleet.add_child(suspended, running, "hold");
            assert_eq!(status_of_child(&mut fleet, running, delayed, "Task-Delay: 1h"), 200);
            fleet.end_step(suspended, &[CHILDREN], "");
            fleet.running_job(running);
            match end {
                "canceled" => _ = fleet.send_verb("cancel", end, &[], ""),
                "failed" => fleet.end_step(end, &[], "an invalid suspension"),
                _ => assert!(fleet.end_run(end, &[], "")),
            }
            fleet.pass(SECOND);
            let is_stopped = end != "completed";
            assert_eq!(
                ids.each_ref().map(|id| fleet.get(id)["state"] == "canceled"),
                [is_stopped; 3],
                "{end}"
            );
            assert_eq!(fleet.starts_of(running)[0].stop.is_some(), is_stopped, "{end}");
            assert_eq!(fleet.starts_of(suspended).len(), 1);
        }
    }
}

#[test]
fn a_retried_parent_starts_only_its_unsuccessful_children_again() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "hold");
        for id in ["a", "b"] {
            fleet.add_child("t", id, "hold");
        }
        assert!(fleet.end_run("a", &[], "first"));
        fleet.verb("cancel", "t", &[], "");
        fleet.ends("b", "canceled");
        fleet.verb("retry", "t", &[], "");
        assert!(fleet.add_child("t", "a", "hold").header("Task-Existed").is_some());
        fleet.add_child("t", "b", "hold");
        assert_eq!(fleet.get("b")["generation"], 2);
        fleet.end_step("t", &[CHILDREN], "");
        assert!(fleet.end_run("b", &[], "second"));
        assert_eq!(fleet.joined("t"), ["a completed first", "b completed second"]);
    }
}

#[test]
fn a_parent_that_is_retried_after_its_child_waits_for_the_new_result() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "a", "hold");
        fleet.end_step("t", &[CHILDREN], "state");
        fleet.end_step("a", &[], "an invalid suspension");
        assert_eq!(fleet.joined("t"), ["a failed"]);
        fleet.end_step("t", &[], "an invalid suspension");
        fleet.stop_workers();
        for id in ["a", "t"] {
            fleet.verb("retry", id, &[], "");
            fleet.crash_ledger();
        }
        assert_eq!(fleet.check_jobs_match(), ["a"]);
        fleet.add_worker(4);
        assert!(fleet.end_run("a", &[], "found"));
        assert_eq!(fleet.resumed("t"), "2 state children");
        assert_eq!(fleet.joined("t"), ["a completed found"]);
    }
}

#[test]
fn a_child_cannot_wait_for_the_key_of_an_ancestor() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &["Task-Key: k"], "hold");
        assert_eq!(status_of_child(&mut fleet, "t", "a", "Task-Key: other"), 200);
        fleet.store_old_task("old", &["Task-Key: own"], "hold");
        fleet.running_job("old");
        for (parent, key) in [("t", "Task-Key: k"), ("a", "Task-Key: k"), ("old", "Task-Key: own")] {
            assert_eq!(status_of_child(&mut fleet, parent, "b", key), 400, "{parent}");
        }
        let headers = ["Task-Parent: t", "Task-Parent-Capability: c", "Task-Key: k"];
        assert_eq!(fleet.request("$TASKAPI.submit.other", &headers, "").task_status(), 200);
    }
}

#[test]
fn a_tenants_limit_counts_waiting_tasks_and_admits_children() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.configure(&["Task-Tenant-Tasks: 2"]);
        let blue = "Task-Tenant: blue";
        fleet.submit("t", &[blue], "hold");
        fleet.end_step("t", &[ANY_SIGNAL], "");
        fleet.crash_ledger();
        fleet.get("t");
        let tickets = ["a", "b"].map(|id| fleet.send_verb("submit", id, &[blue, "Task-Delay: 1h"], ""));
        let mut statuses = tickets.map(|ticket| fleet.answer(ticket).task_status());
        statuses.sort_unstable();
        assert_eq!(statuses, [200, 507]);
        fleet.submit("red", &["Task-Tenant: red"], "echo");
        fleet.add_child("t", "child", "hold");
        assert_eq!(fleet.running_job("child").header("Task-Tenant"), Some("blue"));
        fleet.verb("cancel", "t", &[], "");
        fleet.ends("child", "canceled");
        fleet.submit("later", &[blue], "hold");
        assert_eq!(fleet.verb("retry", "t", &[], "").task_status(), 507);
    }
}

#[test]
fn expiry_leaves_no_record_of_a_family() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "agent 0 fork signal signal");
        fleet.submit("failed", &[], "agent 0 signal signal nest");
        fleet.store_old_task("old", &[], "agent 0 fork signal signal");
        for id in ["t", "failed", "old"] {
            for data in ["a", "b", "c"] {
                fleet.give_signal(id, "go", data);
            }
        }
        fleet.check_all_end();
        fleet.update("TASKS", &[("max_age", 5 * SECOND), ("duplicate_window", SECOND)]);
        fleet.pass(10 * SECOND);
        assert_eq!(Vec::from_iter(fleet.records(">")), [""; 0]);
    }
}

#[test]
fn purging_a_child_wakes_its_parent_and_purging_a_parent_leaves_no_record() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "hold");
        assert_eq!(status_of_child(&mut fleet, "t", "a", "Task-Delay: 1h"), 200);
        fleet.end_step("t", &[CHILDREN], "");
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.a.>" }));
        assert_eq!(fleet.joined("t"), ["a canceled"]);
        fleet.end_step("t", &[ANY_SIGNAL], "");
        fleet.check_jobs_match();
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.t.>" }));
        assert_eq!(Vec::from_iter(fleet.records(">")), [""; 0]);
    }
}

#[test]
fn waiting_tasks_outlast_the_deletion_of_their_queue_and_end_with_its_purge() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("delayed", &["Task-Delay: 1h"], "echo");
        fleet.submit("t", &["Task-Key: k"], "hold");
        fleet.end_step("t", &[ANY_SIGNAL], "state");
        fleet.api(&format!("STREAM.DELETE.{QUEUE}"), &json!({}));
        fleet.give_signal("t", "go", "yes");
        assert_eq!(fleet.resumed("t"), "2 state signal yes");
        fleet.end_step("t", &[ANY_SIGNAL], "state");
        fleet.api(&format!("STREAM.PURGE.{QUEUE}"), &json!({}));
        fleet.ends("t", "canceled");
        fleet.ends("delayed", "canceled");
        fleet.submit("later", &["Task-Key: k"], "echo");
        fleet.ends("later", "completed");
    }
}

/// Lets the task `t` expire while its children `old` and `ended` run, and submits its id again.
fn reuse_parent_id(fleet: &mut Fleet) {
    fleet.submit("t", &[], "hold");
    for id in ["ended", "old"] {
        fleet.add_child("t", id, "hold");
    }
    assert!(fleet.end_run("t", &[], ""));
    fleet.update("TASKS", &[("max_age", 2 * SECOND), ("duplicate_window", SECOND)]);
    fleet.eventually("the parent's expiry", |fleet| fleet.records("t.>").is_empty());
    fleet.update("TASKS", &[("max_age", 1000 * SECOND)]);
    fleet.submit("t", &[], "hold");
    fleet.add_child("t", "new", "hold");
    fleet.verb("cancel", "ended", &[], "");
}

#[test]
fn a_parent_with_a_reused_id_cannot_spawn_the_children_of_the_earlier_one() {
    for mut fleet in Fleet::each_with_worker(4) {
        reuse_parent_id(&mut fleet);
        let statuses = ["old", "ended", "new"].map(|id| status_of_child(&mut fleet, "t", id, "Own: header"));
        assert_eq!(statuses, [422, 422, 200]);
    }
}

#[test]
fn a_parent_with_a_reused_id_neither_joins_nor_cancels_the_children_of_the_earlier_one() {
    for mut fleet in Fleet::each_with_worker(4) {
        reuse_parent_id(&mut fleet);
        fleet.verb("retry", "ended", &[], "");
        fleet.eventually("the child's start", |fleet| fleet.get("new")["state"] == "working");
        assert_eq!(fleet.joined("t"), ["new working"]);
        fleet.end_step("t", &[CHILDREN], "");
        fleet.verb("cancel", "t", &[], "");
        fleet.pass(SECOND);
        fleet.verb("retry", "t", &[], "");
        assert!(fleet.end_run("new", &[], "found"));
        assert_eq!(fleet.joined("t"), ["new completed found"]);
        fleet.verb("cancel", "t", &[], "");
        fleet.crash_ledger();
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.unfinished(), ["ended", "old"]);
    }
}
