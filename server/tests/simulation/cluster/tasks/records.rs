//! Tasks whose records or queues an administrator changes, and requests that meet each other.

use serde_json::json;

use super::backups::replacing;
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::SECOND;

#[test]
fn removing_a_final_record_removes_its_task_instead_of_running_it() {
    for mut fleet in Fleet::each(2) {
        for id in ["purged", "erased"] {
            fleet.submit(id, &[], "echo");
            fleet.verb("cancel", id, &[], "");
        }
        let end = fleet.api("STREAM.MSG.GET.TASKS", &json!({ "last_by_subj": "$TASK.state.erased.final" }));
        fleet.api("STREAM.MSG.DELETE.TASKS", &json!({ "seq": end["message"]["seq"] }));
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.*.final" }));
        assert!(fleet.records(">").is_empty());
        assert!(fleet.check_jobs_match().is_empty());
    }
}

#[test]
fn removing_a_finished_task_does_not_disturb_those_who_wait_for_another() {
    for mut fleet in Fleet::each(1) {
        fleet.submit("open", &[], "echo");
        fleet.submit("over", &[], "echo");
        fleet.verb("cancel", "over", &[], "");
        let socket = fleet.connect().unwrap();
        let headers = "NATS/1.0\r\nTask-Id: open\r\n\r\n";
        let bytes = headers.len();
        fleet.write(socket, &format!("SUB end 7\r\nHPUB $TASKAPI.wait end {bytes} {bytes}\r\n{headers}\r\n"));
        fleet.pass(SECOND);
        fleet.api("STREAM.PURGE.TASKS", &json!({ "filter": "$TASK.state.over.>" }));
        fleet.verb("cancel", "open", &[], "");
        fleet.pass(SECOND);
        assert_eq!(fleet.read(socket)[0].task_status(), 200);
    }
}

#[test]
fn a_result_whose_capability_is_unknown_needs_the_right_to_read_all_tasks() {
    for mut fleet in Fleet::each(1) {
        fleet.add_worker(1);
        fleet.verb("call", "secret", &[], "echo");
        fleet.api("STREAM.PURGE.TASKS", &json!({ "keep": 1 }));
        for (tokens, status) in [("get.other", 404), ("wait.other", 404), ("call.other", 404), ("get", 200)] {
            let answer = fleet.request(&format!("$TASKAPI.{tokens}"), &["Task-Id: secret"], "");
            assert_eq!(answer.task_status(), status, "{tokens}");
        }
    }
}

#[test]
fn subscribers_do_not_receive_requests() {
    for mut fleet in Fleet::each(2) {
        let sockets: Vec<_> = (0..8).filter_map(|_| fleet.connect()).collect();
        for &socket in &sockets {
            fleet.write(socket, "SUB $TASKAPI.> 7\r\nSUB $TASKAPI.submit.c group 8\r\n");
        }
        fleet.pass(SECOND);
        fleet.submit("secret", &[], "echo");
        assert!(!sockets.is_empty() && sockets.iter().all(|&socket| fleet.read(socket).is_empty()));
    }
}

#[test]
fn a_queue_refuses_limits_that_would_discard_jobs() {
    for mut fleet in Fleet::each(1) {
        fleet.submit("kept", &[], "echo");
        for (name, value) in [("discard", json!("old")), ("max_age", json!(600 * SECOND))] {
            let mut config = fleet.api(&format!("STREAM.INFO.{QUEUE}"), &json!({}))["config"].take();
            config[name] = value;
            let answer = fleet.request(&format!("$JS.API.STREAM.UPDATE.{QUEUE}"), &[], &config.to_string());
            assert_eq!(answer.task_json()["error"]["err_code"], 10052, "{name}");
        }
    }
}

#[test]
fn a_cancellation_does_not_overtake_the_first_submission() {
    for mut fleet in Fleet::each(1) {
        let submitted = fleet.send_verb("submit", "first", &[], "echo");
        let canceled = fleet.send_verb("cancel", "first", &[], "");
        fleet.succeed(submitted);
        assert_eq!(fleet.answer(canceled).task_json()["state"], "canceled");
        let repeat = fleet.verb("submit", "first", &["Ringbolt-Deadline: 2001-01-01T00:00:00Z"], "echo");
        assert_eq!(repeat.task_status(), 200);
    }
}

#[test]
fn a_job_from_before_a_restore_holds_up_no_job_with_its_sequence() {
    for mut fleet in Fleet::each(2) {
        fleet.add_worker(4);
        fleet.verb("call", "done", &[], "echo");
        let file = fleet.save(&mut |_| ()).unwrap();
        fleet.submit("forgotten", &[], "hang 60000");
        fleet.await_starts("forgotten", 1, 2 * SECOND);
        fleet.restore(&file, &[], &replacing()).unwrap();
        fleet.pass(3 * SECOND);
        fleet.submit("new", &[], "echo");
        fleet.await_starts("new", 1, 2 * SECOND);
    }
}
