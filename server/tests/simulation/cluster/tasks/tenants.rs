//! The shares and the limits of tenants.

use super::fleet::{Fleet, MINUTE, QUEUE};
use super::limits::{check_rate, crash_leader, peak, step_down, submit_many};
use crate::simulation::cluster::world::SECOND;
use serde_json::json;

const A: &str = "Task-Tenant: a";
const B: &str = "Task-Tenant: b";

#[test]
fn tenants_take_turns_within_a_priority_also_after_a_crash() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&[]);
        submit_many(&mut fleet, "a", 4, &[A], "echo");
        submit_many(&mut fleet, "n", 2, &[], "echo");
        submit_many(&mut fleet, "b", 2, &[B], "echo");
        submit_many(&mut fleet, "u", 2, &[A, "Ringbolt-Priority: critical"], "echo");
        crash_leader(&mut fleet);
        fleet.pass(10 * SECOND);
        fleet.add_worker(1);
        fleet.check_all_end();
        let order = Vec::from_iter(fleet.starts.iter().map(|start| &*start.id));
        assert_eq!(order.join(" "), "u0 u1 a0 n0 b0 a1 n1 b1 a2 a3");
    }
}

#[test]
fn a_new_tenant_gets_one_of_the_next_slots_behind_a_backlog_and_its_retries() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Backoff: 1ms..1ms", "Task-Attempts: 100"]);
        submit_many(&mut fleet, "a", 200, &[A], "fail 500");
        fleet.add_worker(1);
        fleet.pass(3 * SECOND);
        fleet.submit("b", &[B], "echo");
        fleet.await_starts("b", 1, 3 * SECOND / 2);
    }
}

#[test]
fn a_tenant_at_its_rate_blocks_no_other_and_stays_within_it_through_a_crash() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Tenant-Rate: 3/15s"]);
        fleet.configure(&[B, "Task-Tenant-Rate: 10/15s"]);
        submit_many(&mut fleet, "a", 3, &[A], "flaky");
        submit_many(&mut fleet, "b", 12, &[B], "echo");
        submit_many(&mut fleet, "n", 20, &[], "echo");
        fleet.add_worker(2);
        fleet.pass(3 * SECOND);
        assert_eq!(fleet.starts.len(), 33);
        crash_leader(&mut fleet);
        fleet.check_all_end();
        check_rate(&fleet, "a", 3, 15 * SECOND);
        check_rate(&fleet, "b", 10, 15 * SECOND);
        assert_eq!(fleet.starts.len(), 38);
    }
}

#[test]
fn each_tenant_keeps_its_concurrency_through_leader_changes() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Tenant-Concurrency: 2"]);
        submit_many(&mut fleet, "a", 30, &[A], "hang 7000");
        submit_many(&mut fleet, "b", 30, &[B], "flaky 1500");
        for _ in 0..3 {
            fleet.add_worker(4);
        }
        assert_eq!(peak(&mut fleet, 2), 4);
        fleet.verb("cancel", "a0", &[], "");
        for fault in [step_down, crash_leader] {
            fault(&mut fleet);
            assert_eq!(peak(&mut fleet, 15), 4);
        }
        fleet.configure(&[A, "Task-Tenant-Concurrency: 5"]);
        assert_eq!(peak(&mut fleet, 1), 7);
    }
}

#[test]
fn the_backoffs_of_one_tenant_leave_room_for_the_others() {
    for mut fleet in Fleet::each(1) {
        fleet.configure(&["Task-Backoff: 5s..5s", "Task-Attempts: 2"]);
        let mut config = fleet.api(&format!("CONSUMER.INFO.{QUEUE}.members"), &json!({}))["config"].take();
        config["max_ack_pending"] = 8.into();
        fleet.api(
            &format!("CONSUMER.CREATE.{QUEUE}.members"),
            &json!({ "stream_name": QUEUE, "config": config }),
        );
        submit_many(&mut fleet, "a", 12, &[A], "fail");
        fleet.add_worker(1);
        fleet.pass(SECOND);
        fleet.submit("b", &[B], "echo");
        fleet.await_starts("b", 1, SECOND);
        fleet.await_starts("a11", 2, MINUTE);
    }
}

#[test]
fn a_changed_limit_on_unfinished_tasks_reaches_the_records() {
    for mut fleet in Fleet::each(2) {
        submit_many(&mut fleet, "a", 2, &[A], "");
        fleet.configure(&["Task-Tenant-Tasks: 2"]);
        fleet.pass(SECOND);
        assert_eq!(fleet.verb("submit", "more", &[A], "").task_status(), 507);
        fleet.submit("b", &[B], "");
        fleet.configure(&[A, "Task-Tenant-Tasks: 3"]);
        fleet.pass(SECOND);
        fleet.submit("more", &[A], "");
    }
}
