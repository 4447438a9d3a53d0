//! How a queue follows the records: order, capacity, purges, deletions, cuts and retention.

use super::callers::is_success;
use super::fleet::{Fleet, QUEUE};
use crate::simulation::cluster::world::{SECOND, World};
use serde_json::json;

fn order_of_starts(fleet: &Fleet) -> Vec<String> {
    fleet.starts.iter().map(|start| start.id.clone()).collect()
}

#[test]
fn tasks_of_one_priority_start_in_arrival_order_whatever_their_deadlines() {
    for mut fleet in Fleet::each(2) {
        let ids = Vec::from_iter((0..40).map(|number| format!("t{number}")));
        for (number, id) in ids.iter().enumerate() {
            let deadline = format!("Task-Deadline: {}m", 100 - number);
            fleet.submit(id, &[&*deadline][..usize::from(number != 5)], "echo");
        }
        fleet.add_worker(1);
        fleet.check_all_end();
        assert_eq!(order_of_starts(&fleet), ids);
    }
}

#[test]
fn old_and_new_tasks_of_one_key_keep_their_order() {
    for mut fleet in Fleet::each(2) {
        let ids = Vec::from_iter((0..20).map(|number| format!("t{number}")));
        fleet.configure(&[]);
        for id in &ids[..10] {
            fleet.store_old_task(id, &["Task-Key: k"], "echo 20");
        }
        for id in &ids[10..] {
            fleet.submit(id, &["Task-Key: k"], "echo 20");
        }
        fleet.add_worker(8);
        fleet.check_all_end();
        assert_eq!(order_of_starts(&fleet), ids);
    }
}

#[test]
fn cancelling_frees_the_place_in_a_full_queue() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.update(QUEUE, &[("max_msgs", 10)]);
        fleet.pass(SECOND);
        let tickets = Vec::from_iter(
            (0..14).map(|number| fleet.send_verb("submit", &format!("t{number}"), &[], "echo")),
        );
        let statuses = Vec::from_iter(tickets.into_iter().map(|ticket| fleet.answer(ticket).task_status()));
        assert_eq!(statuses.iter().filter(|&&status| status == 507).count(), 4, "{statuses:?}");
        let ids = fleet.check_jobs_match();
        assert_eq!(ids.len(), 10);
        for id in &ids {
            let ticket = fleet.send_verb("cancel", id, &[], "");
            fleet.succeed(ticket);
            fleet.submit(&format!("for-{id}"), &[], "echo");
        }
        assert_eq!(fleet.check_jobs_match().len(), 10);
    }
}

#[test]
fn the_job_of_a_submitter_that_died_between_its_writes_can_be_canceled() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        for id in ["kept", "canceled"] {
            fleet.store_old_task(id, &[], "echo");
        }
        fleet.pass(SECOND);
        assert_eq!(fleet.verb("cancel", "canceled", &[], "").task_json()["state"], "canceled");
        fleet.add_worker(2);
        fleet.ends("kept", "completed");
        fleet.check_all_end();
        assert_eq!(order_of_starts(&fleet), ["kept"]);
    }
}

#[test]
fn a_purge_of_a_queue_cancels_its_tasks() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("running", &[], "echo 60000");
        fleet.submit("waiting", &[], "echo");
        fleet.add_worker(1);
        fleet.await_starts("running", 1, 2 * SECOND);
        assert_eq!(fleet.api(&format!("STREAM.PURGE.{QUEUE}"), &json!({}))["purged"], 2);
        fleet.ends("running", "canceled");
        fleet.ends("waiting", "canceled");
        fleet.submit("later", &[], "echo");
        fleet.await_starts("later", 1, 2 * SECOND);
    }
}

#[test]
fn a_deleted_queue_is_filled_again_from_the_records() {
    for mut fleet in Fleet::each(2) {
        fleet.submit("new", &[], "echo");
        fleet.store_old_task("old", &[], "echo");
        fleet.api(&format!("STREAM.DELETE.{QUEUE}"), &json!({}));
        assert_eq!(fleet.ends("old", "failed")["reason"], "lost");
        assert_eq!(fleet.check_jobs_match(), ["new"]);
        fleet.add_worker(1);
        fleet.ends("new", "completed");
    }
}

#[test]
fn the_result_of_a_job_from_a_deleted_queue_ends_no_other_task() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        fleet.add_worker(4);
        fleet.verb("call", "done", &[], "echo");
        // The second of these gets the sequence that the first has had.
        fleet.submit("first", &[], "hang 8000");
        fleet.submit("second", &[], "hang 9000");
        fleet.await_starts("second", 1, SECOND);
        fleet.api(&format!("STREAM.DELETE.{QUEUE}"), &json!({}));
        for id in ["first", "second"] {
            fleet.ends(id, "completed");
            fleet.check_ended_once(id, None);
        }
    }
}

#[test]
fn tasks_finish_while_only_the_link_between_the_two_leaders_is_cut() {
    for world in World::each(2) {
        let mut fleet = Fleet::new(world, 3);
        fleet.configure(&["Task-Ack-Wait: 5s"]);
        for _ in 0..6 {
            fleet.add_worker(1);
        }
        let [records, queue] = fleet.separate_leaders();
        fleet.submit("before", &[], "echo 1000");
        fleet.site.cut(records, queue);
        fleet.site.cut(queue, records);
        let cut_at = fleet.now();
        fleet.submit("after", &[], "echo");
        fleet.ends("before", "completed");
        fleet.ends("after", "completed");
        assert!(fleet.now() < cut_at + 60 * SECOND);
    }
}

#[test]
fn waiters_get_the_result_soon_after_the_leader_has_crashed_or_stepped_down() {
    for world in World::each(1) {
        let mut fleet = Fleet::new(world, 3);
        for round in 0..6 {
            let id = format!("t{round}");
            fleet.stop_workers();
            fleet.reconnect_callers();
            fleet.submit(&id, &[], "echo");
            let waiters =
                [("wait", ""), ("call", "echo")].map(|(verb, input)| fleet.send_verb(verb, &id, &[], input));
            let leader = fleet.leader("TASKS");
            match round % 2 {
                0 => fleet.crash(leader, 3 * SECOND),
                _ => fleet.order("STREAM.LEADER.STEPDOWN.TASKS"),
            }
            fleet.pass(2 * SECOND);
            fleet.add_worker(1);
            fleet.await_starts(&id, 1, 10 * SECOND);
            let started_at = fleet.now();
            for waiter in waiters {
                assert_eq!(fleet.answer(waiter).header("Task-State"), Some("completed"));
            }
            assert!(fleet.now() < started_at + 5 * SECOND, "round {round} has needed the client's timeout");
        }
    }
}

#[test]
fn retention_counts_from_the_final_state() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 2"]);
        fleet.update("TASKS", &[("max_age", 20 * SECOND), ("duplicate_window", SECOND)]);
        fleet.add_worker(2);
        fleet.submit("good", &[], "echo 8000");
        fleet.submit("bad", &[], "fail 3500");
        let before = [fleet.ends("good", "completed"), fleet.ends("bad", "failed")];
        fleet.pass(17 * SECOND);
        for (id, before) in ["good", "bad"].into_iter().zip(before) {
            let after = fleet.get(id);
            for member in ["state", "capability", "submitted", "result", "errors"] {
                assert_eq!(after[member], before[member], "{member} of {id}");
            }
        }
        assert_eq!(fleet.records("bad.input").len(), 1);
        fleet.pass(6 * SECOND);
        assert_eq!(Vec::from_iter(fleet.records(">")), [""; 0]);
        assert!(!is_success(&fleet.verb("get", "good", &[], "")));
        assert_eq!(fleet.submit("good", &[], "echo").header("Task-Existed"), None);
        fleet.await_starts("good", 2, SECOND);
    }
}

#[test]
fn a_queue_with_the_options_of_a_plain_group_gets_its_own_back() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 7"]);
        let ids = Vec::from_iter((0..20).map(|number| format!("t{number}")));
        for id in &ids {
            fleet.submit(id, &["Task-Key: k"], "echo 200");
        }
        let call = |verb| format!("CONSUMER.{verb}.{QUEUE}.members");
        let proper = fleet.api(&call("INFO"), &json!({}))["config"].take();
        let mut plain = proper.clone();
        plain["max_ack_pending"] = json!(64);
        let metadata = plain["metadata"].as_object_mut().expect("a map");
        metadata.retain(|key, _| !["ringbolt.ordered_by", "ringbolt.prefetch"].contains(&&**key));
        // Only a leader of version 0.6.0 accepts this as an update.
        fleet.update(QUEUE, &[("max_msgs", 65_536)]);
        fleet.api(&call("DELETE"), &json!({}));
        fleet.api(&call("CREATE"), &json!({ "stream_name": QUEUE, "config": plain }));
        fleet.pass(5 * SECOND);
        assert_eq!(fleet.api(&call("INFO"), &json!({}))["config"], proper);
        assert_eq!(fleet.api(&format!("STREAM.INFO.{QUEUE}"), &json!({}))["config"]["max_msgs"], 1 << 20);

        fleet.add_worker(8);
        fleet.pass(SECOND);
        plain["metadata"]["ringbolt.ordered_by"] = json!("subject");
        fleet.api(&call("CREATE"), &json!({ "stream_name": QUEUE, "config": plain }));
        fleet.check_all_end();
        assert_eq!(order_of_starts(&fleet), ids);
        assert_eq!(fleet.api(&call("INFO"), &json!({}))["config"], proper);
    }
}
