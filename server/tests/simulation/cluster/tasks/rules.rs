//! The rules that keep one customer's task from paying, pausing or waiting for another.

use super::agents::{ANY_SIGNAL, CHILDREN};
use super::fleet::{Fleet, MINUTE};
use super::limits::{crash_leader, submit_many};
use super::output::{Viewer, Writer};
use crate::simulation::cluster::world::SECOND;
use serde_json::{Value, json};

const ONLY_AWAITED: &str = "Task-Only-Awaited: true";

#[test]
fn a_selection_retries_a_child_only_while_its_parent_waits_for_it() {
    for mut fleet in Fleet::each_with_worker(3) {
        let fleet = &mut fleet;
        let retry = |fleet: &mut Fleet| {
            fleet.ends("card", "failed");
            let answer = fleet.verb("retry", "card", &[ONLY_AWAITED], "");
            answer.task_json()["error"]["description"].as_str().unwrap_or_default().to_owned()
        };
        fleet.submit("order", &[], "hold");
        fleet.add_child("order", "card", "reject");
        fleet.add_child("order", "stock", "hold");
        assert!(retry(fleet).ends_with("does not wait for it"));
        fleet.end_step("order", &[CHILDREN], "");
        assert_eq!(retry(fleet), "");
        fleet.ends("card", "failed");
        fleet.end_run("stock", &[], "");
        fleet.running_job("order");
        fleet.add_child("order", "bank", "hold");
        fleet.end_step("order", &[CHILDREN], "");
        assert!(retry(fleet).ends_with("has moved on"));
        fleet.end_run("bank", &[], "");
        fleet.end_run("order", &[], "");
        assert!(retry(fleet).ends_with("has ended"));
        assert_eq!(fleet.starts_of("card").len(), 2);
        // An operator who names the child may know better, and a task without a parent is not affected.
        assert_eq!(fleet.verb("retry", "card", &[], "").task_json()["generation"], 3);
        fleet.submit("alone", &[], "reject");
        fleet.ends("alone", "failed");
        assert_eq!(fleet.verb("retry", "alone", &[ONLY_AWAITED], "").task_json()["generation"], 2);
    }
}

#[test]
fn a_retried_parent_that_has_dealt_with_a_failed_child_does_not_run_it_again() {
    for mut fleet in Fleet::each_with_worker(3) {
        let fleet = &mut fleet;
        for (order, card) in [("saves", "card-1"), ("spawns", "card-2"), ("gives-up", "card-3")] {
            fleet.submit(order, &[], "hold");
            fleet.add_child(order, card, "reject");
            fleet.end_step(order, &[CHILDREN], "");
            fleet.ends(card, "failed");
            let job = fleet.running_job(order);
            match order {
                "saves" => assert_eq!(fleet.ask_for_run("checkpoint", &job, "paid").task_status(), 200),
                "spawns" => _ = fleet.add_child(order, "bank", "echo"),
                _ => {}
            }
            fleet.end_step(order, &[], "an invalid suspension");
            fleet.ends(order, "failed");
            fleet.verb("retry", order, &[], "");
            assert_eq!(fleet.verb("retry", card, &[ONLY_AWAITED], "").task_status(), 412);
            assert!(fleet.end_run(order, &[], ""));
            assert_eq!(fleet.starts_of(card).len(), 1, "{order}");
        }
    }
}

#[test]
fn a_tenant_does_not_replace_the_schedule_of_another() {
    for mut fleet in Fleet::each_with_worker(1) {
        for (tenant, input, status) in [("acme", "a", 200), ("globex", "b", 422), ("acme", "c", 200)] {
            let headers = ["Task-Schedule: daily", "Task-Cron: @daily", &format!("Task-Tenant: {tenant}")];
            assert_eq!(fleet.request("$TASKAPI.schedule.c", &headers, input).task_status(), status);
        }
    }
}

#[test]
fn a_tenant_does_not_get_the_task_of_another_with_its_id() {
    for mut fleet in Fleet::each_with_worker(1) {
        fleet.submit("order-7", &["Task-Tenant: acme"], "hold");
        for has_ended in [false, true] {
            for verb in ["submit", "call"] {
                let answer = fleet.verb(verb, "order-7", &["Task-Tenant: globex"], "hold");
                assert!(answer.task_status() == 422 && !answer.body.contains("acme"), "{answer:?}");
            }
            for headers in [&["Task-Tenant: acme"][..], &[]] {
                assert_eq!(fleet.submit("order-7", headers, "hold").header("Task-Existed"), Some("true"));
            }
            assert!(has_ended || fleet.end_run("order-7", &[], "result"));
        }
    }
}

fn pause(fleet: &mut Fleet, id: &str, headers: &[&str]) {
    let job = fleet.running_job(id);
    fleet.request(&job.reply, headers, "-NAK HTTP 429");
    fleet.restart_worker(0);
}

fn pauses(fleet: &mut Fleet) -> Value {
    let mut pauses = fleet.configure(&[])["pauses"].take();
    for pause in pauses.as_array_mut().into_iter().flatten() {
        assert!(pause.as_object_mut().and_then(|fields| fields.remove("until")).is_some());
    }
    pauses
}

#[test]
fn a_handler_pauses_only_its_tenant_and_each_pause_shows_its_cause() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        let for_tenant = ["Task-Pause: 30s", "Task-Pause-Scope: tenant"];
        fleet.submit("a", &["Task-Tenant: acme"], "hold");
        pause(fleet, "a", &for_tenant);
        let paused_at = fleet.now();
        fleet.submit("a2", &["Task-Tenant: acme"], "echo");
        fleet.pass(SECOND);
        crash_leader(fleet);
        fleet.submit("b", &["Task-Tenant: globex"], "echo");
        fleet.ends("b", "completed");
        let cause = json!({ "scope": "tenant", "tenant": "acme", "task": "a", "error": "HTTP 429" });
        assert_eq!(pauses(fleet), json!([cause]));
        assert!(fleet.starts_of("a2").is_empty() && fleet.now() < paused_at + 29 * SECOND);
        fleet.await_starts("a", 2, MINUTE);
        assert!((29..32).contains(&((fleet.now() - paused_at) / SECOND)));
        assert_eq!(pauses(fleet), Value::Null);

        pause(fleet, "a", &["Task-Pause: 1h"]);
        fleet.pass(SECOND);
        crash_leader(fleet);
        let cause = json!({ "scope": "capability", "tenant": "acme", "task": "a", "error": "HTTP 429" });
        assert_eq!(pauses(fleet), json!([cause]));
        fleet.configure(&["Task-Pause: 2h"]);
        assert_eq!(pauses(fleet), json!([{ "scope": "capability" }]));
        fleet.configure(&["Task-Pause: 0s"]);
        pause(fleet, "a", &["Task-Pause: 1h", "Task-Pause-Scope: tenant"]);
        fleet.pass(SECOND);
        assert_eq!(fleet.configure(&["Task-Pause: 0s"])["pauses"], Value::Null);
        assert_eq!(fleet.running_job("a").header("Ringbolt-Deliveries"), None);
        pause(fleet, "a", &["Task-Pause: 1h", "Task-Pause-Scope: world"]);
        assert_eq!(fleet.running_job("a").header("Ringbolt-Deliveries"), Some("2"));
    }
}

#[test]
fn a_job_that_is_handed_back_uses_no_attempt() {
    for mut fleet in Fleet::each(2) {
        fleet.configure(&["Task-Attempts: 1"]);
        fleet.submit("t", &[], "hold");
        for _ in 0..6 {
            let socket = fleet.connect().expect("a node");
            fleet.write(socket, "SUB $TASK.job.c task-c;ack;durable;task jobs\r\n");
            let mut jobs = Vec::new();
            fleet.eventually("the job", |fleet| {
                jobs = fleet.read(socket);
                !jobs.is_empty()
            });
            fleet.write(socket, "UNSUB jobs\r\n");
            fleet.pass(SECOND);
            fleet.request(&jobs[0].reply, &["Task-Hand-Back: true"], "-NAK");
            fleet.site.close(socket);
        }
        fleet.add_worker(1);
        fleet.end_run("t", &[], "");
        assert_eq!(fleet.ends("t", "completed")["errors"], Value::Null);
    }
}

#[test]
fn woken_and_new_tasks_alternate() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        for id in ["w0", "w1", "w2"] {
            fleet.submit(id, &[], "hold");
            fleet.end_step(id, &[ANY_SIGNAL], "");
        }
        fleet.configure(&["Task-Pause: 1h"]);
        submit_many(fleet, "n", 20, &[], "echo");
        for id in ["w0", "w1", "w2"] {
            fleet.give_signal(id, "go", "x");
        }
        fleet.pass(SECOND);
        fleet.configure(&["Task-Pause: 0s"]);
        for id in ["w0", "w1", "w2"] {
            fleet.end_run(id, &[], "");
        }
        assert_eq!(String::from_iter(fleet.starts[3..8].iter().map(|start| &start.id[..1])), "wnwnw");
    }
}

#[test]
fn the_start_of_an_attempt_says_how_much_output_its_checkpoint_covers() {
    for mut fleet in Fleet::each_with_worker(1) {
        let fleet = &mut fleet;
        fleet.submit("t", &[], "hold");
        let mut first = Writer::of_start(fleet, "t", 0);
        first.write(fleet, &["Plan."]);
        let job = fleet.running_job("t");
        let ticket = fleet.send_for_run("checkpoint", &job, &["Nats-Task-Kept: 1"], "planned");
        fleet.succeed(ticket);
        first.write(fleet, &["half"]);
        first.next_attempt(fleet);
        let job = fleet.running_job("t");
        assert_eq!(fleet.ask_for_run("resume", &job, "").task_json()["kept"], 1);
        let ticket = fleet.send_for_run("write", &job, &["Task-Chunk: 0", "Nats-Task-Kept: 1"], "answer");
        fleet.succeed(ticket);
        fleet.end_step("t", &["Task-Delay: 0s"], "");
        let job = fleet.running_job("t");
        assert_eq!(fleet.ask_for_run("resume", &job, "").task_json()["kept"], Value::Null);

        let mut viewer = Viewer::of("t");
        let kept = [0; 2].map(|_| {
            let ticket = viewer.send(fleet, "0s");
            let page = fleet.succeed(ticket);
            viewer.take(&page);
            page.header("Task-Kept").map(str::to_owned)
        });
        assert_eq!(kept, [None, Some("1".to_owned())]);
        assert_eq!(viewer.events.join(" "), "<1.1.1> Plan. half <1.1.2> answer");
    }
}

fn has_logged_deadlock(fleet: &Fleet) -> bool {
    fleet.site.log.iter().any(|line| line.contains("deadlock"))
}

#[test]
fn a_status_names_the_holder_of_its_key_and_a_circle_of_keys_is_reported() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        for (id, key) in [("left", "Task-Key: a"), ("right", "Task-Key: b")] {
            fleet.submit(id, &[key], "hold");
            fleet.running_job(id);
        }
        for (parent, id, key) in [("left", "needs-b", "Task-Key: b"), ("right", "needs-a", "Task-Key: a")] {
            let ticket = fleet.send_child(parent, id, &[key], "echo");
            fleet.succeed(ticket);
        }
        fleet.end_step("left", &[CHILDREN], "");
        assert_eq!(fleet.get("needs-a")["blocked"], json!({ "key": "a", "holder": "left" }));
        assert!(!has_logged_deadlock(fleet));
        fleet.end_step("right", &[CHILDREN], "");
        assert!(has_logged_deadlock(fleet));
        fleet.crash_ledger();
        assert_eq!(
            fleet.get("needs-b")["blocked"],
            json!({ "key": "b", "holder": "right", "deadlock": true })
        );
        fleet.verb("cancel", "right", &[], "");
        assert_eq!(fleet.ends("needs-b", "completed")["blocked"], Value::Null);
    }
}

#[test]
fn handlers_that_await_their_children_in_all_slots_are_reported() {
    for mut fleet in Fleet::each_with_worker(2) {
        let fleet = &mut fleet;
        for id in ["p0", "p1"] {
            fleet.submit(id, &[], "hold");
            fleet.running_job(id);
        }
        for (parent, child, is_stuck) in [("p0", "c0", false), ("p1", "c1", true)] {
            fleet.add_child(parent, child, "echo");
            fleet.send_verb("wait", child, &[], "");
            fleet.pass(11 * SECOND);
            let expected = is_stuck.then(|| json!({ "holder": "p0", "deadlock": true }));
            assert_eq!(fleet.get("c0").get("blocked"), expected.as_ref());
            assert_eq!(has_logged_deadlock(fleet), is_stuck);
        }
        fleet.add_worker(1);
        fleet.ends("c1", "completed");
    }
}

#[test]
fn a_schedule_can_skip_the_times_at_which_its_last_task_is_unfinished() {
    for mut fleet in Fleet::each_with_worker(8) {
        let headers = ["Task-Schedule: s", "Task-Cron: @every 1s", "Task-Overlap: skip"];
        assert_eq!(fleet.request("$TASKAPI.schedule.c", &headers, "hold").task_json()["overlap"], "skip");
        for round in 1..3 {
            fleet.pass(5 * SECOND);
            fleet.crash_ledger();
            fleet.pass(8 * SECOND);
            let unfinished = fleet.unfinished();
            assert_eq!((unfinished.len(), fleet.records("*.submitted").len()), (1, round));
            fleet.verb("cancel", &unfinished[0], &[], "");
        }
        assert_eq!(fleet.verb("submit", "t", &["Task-Series: s"], "").task_status(), 400);
    }
}

#[test]
fn a_pattern_of_another_dialect_is_refused_and_an_interval_may_have_days() {
    for mut fleet in Fleet::each(1) {
        let mut schedule = |cron: &str| {
            let headers = ["Task-Schedule: s", &format!("Task-Cron: {cron}")];
            fleet.request("$TASKAPI.schedule.c", &headers, "").body
        };
        for (cron, expected) in [
            ("0 12 * * ? *", "have no year"),
            ("0 12 ? * MON *", "have no year"),
            ("0 0 30 2 *", "a date that exists"),
            ("0 0 12 ? * *", r#""next":"2027-01-15T12:00:00Z""#),
            ("0 12 * * ?", r#""next":"2027-01-15T12:00:00Z""#),
            ("@every 1d", r#""next":"2027-01-16T08:00:"#),
            ("@every 1d12h", r#""next":"2027-01-16T20:00:"#),
        ] {
            let answer = schedule(cron);
            assert!(answer.contains(expected), "{cron}: {answer}");
        }
    }
}
