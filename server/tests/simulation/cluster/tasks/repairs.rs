//! Retries of tasks that have children or signals, and what must not damage tasks.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::answers::{answer, question};
use super::fleet::{Fleet, QUEUE};
use super::steps::restart_all;
use crate::simulation::cluster::world::SECOND;
use serde_json::json;

#[test]
fn a_retry_reaches_the_descendants_that_ended_with_their_parent() {
    for mut fleet in Fleet::each_with_worker(8) {
        fleet.submit("t", &[], "hold");
        for id in ["done", "failed", "unwanted", "middle"] {
            fleet.add_child("t", id, "hold");
        }
        fleet.add_child("middle", "leaf", "hold");
        for id in ["t", "middle"] {
            fleet.end_step(id, &[CHILDREN], "state");
        }
        assert!(fleet.end_run("done", &[], "first"));
        fleet.end_step("failed", &[], "an invalid suspension");
        for id in ["unwanted", "t"] {
            fleet.verb("cancel", id, &[], "");
        }
        fleet.ends("leaf", "canceled");
        fleet.stop_workers();

        // The queue has room only for the parent, and the leader changes before that is mended.
        fleet.update(QUEUE, &[("max_msgs", 1)]);
        fleet.pass(SECOND);
        fleet.verb("retry", "t", &[], "");
        fleet.crash_ledger();
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.get("t")["waiting"]["children"], true);
        fleet.update(QUEUE, &[("max_msgs", 100)]);
        fleet.add_worker(8);
        for id in ["leaf", "middle"] {
            assert!(fleet.end_run(id, &[], "second"), "{id}");
        }
        assert_eq!(
            fleet.joined("t"),
            ["done completed first", "failed failed", "unwanted canceled", "middle completed second"]
        );
    }
}

#[test]
fn a_retry_waits_for_another_signal_only_if_the_task_has_rejected_its_own() {
    for mut fleet in Fleet::each_with_worker(2) {
        fleet.submit("t", &[], "hold");
        fleet.end_step("t", &[ANY_SIGNAL, "Task-Note: Ready"], "asked");
        let token = &question(&mut fleet, "t");
        answer(&mut fleet, "t", token, "typo");
        fleet.end_step("t", &[], "an invalid suspension");
        assert_eq!(fleet.verb("retry", "t", &[], "").task_json()["waiting"]["note"], "Ready");
        assert_eq!(fleet.give_signal("t", "go", "plain").task_status(), 412);
        let token = &question(&mut fleet, "t");
        answer(&mut fleet, "t", token, "yes");
        assert_eq!(fleet.resumed("t"), "2 asked signal yes");

        let job = fleet.running_job("t");
        fleet.ask_for_run("checkpoint", &job, "approved");
        fleet.end_step("t", &[], "an invalid suspension");
        fleet.verb("retry", "t", &[], "");
        assert_eq!(fleet.resumed("t"), "2 approved signal yes");
    }
}

#[test]
fn the_children_of_one_tenant_leave_room_for_another() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("t", &["Task-Tenant: large"], "hold");
        fleet.update(QUEUE, &[("max_msgs", 20)]);
        fleet.pass(SECOND);
        let tickets =
            Vec::from_iter((0..20).map(|number| fleet.send_child("t", &format!("c{number}"), &[], "hold")));
        let accepted = tickets.into_iter().filter(|&ticket| fleet.answer(ticket).task_status() == 200);
        assert_eq!(accepted.count(), 17);
        fleet.submit("other", &["Task-Tenant: small"], "echo");
    }
}

#[test]
fn records_that_a_client_has_made_their_own_ancestors_end_like_others() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("first", &[], "echo");
        for (id, parent) in [("own", "own"), ("a", "b"), ("b", "a")] {
            let headers = ["Task-Capability: absent", &format!("Task-Parent: {parent}"), "Task-Child: 1"];
            fleet.request(&format!("$TASK.state.{id}.submitted"), &headers, "");
        }
        for id in ["own", "a", "b"] {
            let status = fleet.request("$TASKAPI.cancel.absent", &[&format!("Task-Id: {id}")], "");
            assert_eq!(status.task_json()["state"], "canceled");
        }
        fleet.ends("first", "completed");
    }
}

#[test]
fn an_update_that_would_discard_schedules_is_refused() {
    for mut fleet in Fleet::each(2) {
        fleet.request("$TASKAPI.schedule.c", &["Task-Schedule: kept", "Task-Cron: @daily"], "echo");
        let mut config = fleet.api("STREAM.INFO.TASK_SCHEDULES", &json!({}))["config"].take();
        config["max_bytes"] = 10.into();
        let answer = fleet.request("$JS.API.STREAM.UPDATE.TASK_SCHEDULES", &[], &config.to_string());
        assert_eq!(answer.task_json()["error"]["err_code"], 10052);
        assert_eq!(fleet.request("$TASKAPI.schedules", &[], "").task_json()["schedules"][0]["name"], "kept");
    }
}

#[test]
fn a_child_that_no_longer_fits_fails_with_the_cause_and_its_retried_parent_goes_on() {
    for mut fleet in Fleet::each_with_worker(4) {
        fleet.submit("t", &[], "hold");
        fleet.add_child("t", "large", &format!("hold 0 {}", "x".repeat(20_000)));
        fleet.add_child("t", "small", "hold");
        fleet.end_step("large", &["Task-Delay: 0s"], "kept");
        fleet.end_step("t", &[CHILDREN], "state");
        fleet.verb("cancel", "t", &[], "");
        fleet.check_all_end();
        fleet.site.payload_bytes_max = 16 << 10;
        restart_all(&mut fleet);
        fleet.verb("retry", "t", &[], "");
        assert!(fleet.end_run("small", &[], "found"));
        assert_eq!(fleet.joined("t"), ["large failed", "small completed found"]);
        let status = fleet.check_ended_once("large", None);
        assert!(status["error"].to_string().contains("16384 bytes"), "{status}");

        fleet.site.payload_bytes_max = 32 << 10;
        restart_all(&mut fleet);
        fleet.verb("retry", "large", &[], "");
        assert_eq!(fleet.resumed("large"), "2 kept time");
    }
}
